"""Connect to the members through the proxy Lambda function, even if the stored state is missing."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import Any

from etcd_resize.aws.queries import SECRET_KEY_SEPARATOR, extract_password, list_stack_resources
from etcd_resize.cloudformation.stored_settings import parse_setting
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyClient, ProxyGateway
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.rules import choose_snapshot_source
from etcd_resize_cli.access import bundles, connection
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template, get_stack
from etcd_resize_cli.cloud.functions.invocations import invoke_function, retry_read
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state.state_bucket import FUNCTION_CERTIFICATE_OBJECT_NAME, StateBucket
from etcd_resize_cli.templates import TemplateEvaluator
from etcd_resize_cli.terminal.output import print_text


def create_etcd_proxy_client(account: Account, stack: Stack) -> ProxyClient:
    """Return a client that reaches the etcd members through the stack's proxy Lambda function in the VPC."""

    def invoke(event: Mapping[str, Any], _timeout: float) -> Mapping[str, Any]:
        send = partial(invoke_function, account, stack, "inside", to_dict(event))
        return send() if "not_after" in event else retry_read(send)  # Each change has a deadline.

    return ProxyClient(invoke, time)


class ClusterConnection:
    """The access to a cluster, with the members and the settings that its stack declares."""

    def __init__(self, account: Account, stack: Stack, objects: StateBucket | None = None) -> None:
        self._account = account
        self._stack = stack
        self._objects = objects or StateBucket(account, stack)

    @cached_property
    def desired_members(self) -> tuple[DesiredMember, ...]:
        """Return the members that the cluster should have, read from the outputs of the members' nested stacks."""
        client = self._account.client("cloudformation")
        nested = {
            resource["LogicalResourceId"]: resource["PhysicalResourceId"]
            for resource in list_stack_resources(client, self._stack.id)
            if resource["LogicalResourceId"].startswith("Member")
            and resource["ResourceType"] == STACK_RESOURCE_TYPE
            and resource.get("PhysicalResourceId")  # a nested stack that was never created has none
        }

        member_stacks = (get_stack(self._account, nested[name]) for name in sorted(nested))
        # A member that is only unknown must not be left out, unless its stack is half deleted.
        texts = (
            stack.get_output("Listed")
            if stack.lacks_outputs and stack.status != StackStatus.DELETE_FAILED
            else stack.outputs.get("Listed", "")
            for stack in member_stacks
        )

        members = filter(None, map(DesiredMember.parse, texts))
        tls = self._stack.parameters.has_tls
        return tuple(desired.with_cluster(self._stack.cluster_name, tls=tls) for desired in members)

    @cached_property
    def _members_client(self) -> ProxyClient:
        return create_etcd_proxy_client(self._account, self._stack)

    @cached_property
    def instance_statuses(self) -> Mapping[Any, InstanceStatus]:
        """Return the status that the agent of each member reports."""
        return self._members_client.get_instance_statuses(
            desired.identity for desired in self.desired_members
        )

    def connect_to_cluster(self) -> ProxyGateway:
        """Return a ``ProxyGateway`` that calls etcd's API through the proxy Lambda function.

        The gateway has the client certificate and the etcd login that the cluster requires.
        """
        properties = self.settings_properties
        endpoints = [desired.identity.client_url for desired in self.desired_members]

        user = None
        if name := parse_setting(properties, "EtcdUser"):
            user = User(name, self._read_password(properties["EtcdPasswordSecret"]))
        credentials = self._find_client_credentials() if properties["Tls"] == "on" else None

        addresses = [desired.identity.address for desired in self.desired_members]
        # A former member that has started again without its data has the same cluster ID, but lists no own member.
        if existing := parse_setting(properties, "ExistingEndpoints"):
            with suppress(Refused, Retryable):
                view = self._members_client.connect(existing, credentials, user).view()
                if view.has_any_host(addresses):
                    endpoints += existing

        return self._members_client.connect(
            endpoints, credentials, user, list_own_addresses=lambda: addresses
        )

    def _find_client_credentials(self) -> Credentials:
        """Return a certificate that the members accept. Raise CommandError if there is none.

        Try the functions' certificate, then the shared client bundle in the bucket, and then the local copy of that
        bundle.
        """
        for _, content in self._objects.iter_json_versions(
            self._objects.build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
        ):
            return Credentials(content["authority"], content["certificate"], content["key"])

        files = [self._objects.build_s3_key(f"client/{name}") for name in bundles.BUNDLE_FILE_NAMES.values()]
        if all(map(self._objects.has_any_version, files)):
            return Credentials(*(self._objects.read_object(file).decode() for file in files))

        if local_bundle := connection.read_local_certificate_files(self._account, self._stack):
            return Credentials(*local_bundle)

        raise CommandError(
            "the bucket has no certificate that the members accept. Log in to the instance of a member, as"
            " docs/incidents/manual-repair.md says, run etcdctl snapshot save last.db as root"
            " (if etcd asks for a user that you lack, rescue the data from the disk as that page says),"
            " and copy this file into a bucket"
        )

    def take_snapshot(self) -> None:
        """Take a snapshot through the proxy function, and print its location."""
        gateway = self.connect_to_cluster()
        name_prefix = snapshot_names.format_name_prefix(time.time(), last=True)
        print_text(
            gateway.copy(
                self._stack.cluster_name,
                name_prefix,
                choose_snapshot_source(gateway.view()),
                comparable=False,
            )
        )

    def _read_password(self, secret: str) -> str:
        """Read the etcd user's password from Secrets Manager."""
        name, _, key = secret.partition(SECRET_KEY_SEPARATOR)
        response = self._account.client("secretsmanager").get_secret_value(SecretId=name)
        return extract_password(response.get("SecretString", ""), key, name).rstrip("\r\n")

    @cached_property
    def settings_properties(self) -> dict[str, Any]:
        """Return the properties of ``Custom::EtcdSettings``, evaluated from the stack's template and parameters."""
        _, partition, _, region, account, *_ = self._stack.id.split(":")
        values = {
            name: self._stack.resolved_parameters.get(name) or self._resolve_ssm_value(value)
            for name, value in self._stack.parameters.items()
        }
        values |= {"AWS::StackName": self._stack.name, "AWS::StackId": self._stack.id, "AWS::Region": region}
        values |= {"AWS::Partition": partition, "AWS::AccountId": account}
        values["Provider.Arn"] = self._stack.get_output("Provider")
        return TemplateEvaluator(
            fetch_processed_template(self._account, self._stack.id), values
        ).evaluate_settings()

    def _resolve_ssm_value(self, value: str) -> str:
        """Look up ``value`` in SSM Parameter Store if it starts with a slash, and return it unchanged otherwise."""
        if not value.startswith("/"):
            return value
        return str(self._account.client("ssm").get_parameter(Name=value)["Parameter"]["Value"])
