"""Repair the stored state in the stack's bucket. Repairs are planned first, then shown, and then performed.

The Lambda functions can neither delete an object nor read an old version, so these repairs use the user's
permissions.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import find_instances, get_error_code
from etcd_resize.aws.queries import SECRET_KEY_SEPARATOR, extract_password, list_stack_resources, parse_image
from etcd_resize.cloudformation.request import omit_default_properties, parse_stored_settings
from etcd_resize.etcd.proxy_client import Gateway, ProxyClient
from etcd_resize.instance import base_user_data
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import Credentials, DesiredMember, User
from etcd_resize.model.records import RENEW_CERTIFICATES_EVENT, State, StoredSettings, get_member_record_key
from etcd_resize.model.serialization import from_dict, parse_json_object, to_dict
from etcd_resize.model.specs import InstanceStatus
from etcd_resize.planning.rules import choose_snapshot_source
from etcd_resize_cli.access import bundles, connection
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.stacks import (
    ROLLBACK_FAILED_STATUS,
    Stack,
    fetch_processed_template,
    get_stack,
    invoke_function,
)
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import state_rebuild
from etcd_resize_cli.repair.object_versions import (
    ObjectHistory,
    ObjectVersion,
    find_untrusted_ca_versions,
    parse_object_histories,
)
from etcd_resize_cli.templates import TemplateEvaluator

CA_OBJECT_NAME, FUNCTION_CERTIFICATE_OBJECT_NAME = "pki/authority", "pki/function"
CONDITION_FAILED_CODES = {"PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey"}
"""The error codes with which S3 rejects a conditional write because the object has changed or was deleted."""
MAX_DELETE_BATCH_SIZE = 1000
"""The maximum number of objects in one DeleteObjects request to S3."""


@dataclass(frozen=True)
class Repair:
    """A planned repair, with its description and the action that performs it."""

    description: str
    """The text shown to the user, who confirms all repairs before the first one is performed."""
    perform: Callable[[], object]


@dataclass(frozen=True)
class StateDiagnosis:
    """The result of checking the stored state."""

    repairs: tuple[Repair, ...]
    """The repairs, in the order in which they must be performed."""
    permanent_loss: str = ""
    """A message about what no repair can restore and what to do, or empty if nothing is lost."""


def diagnose_stored_state(account: Account, stack: Stack) -> StateDiagnosis:
    """Check the cluster's state files in its S3 bucket, and return the repairs that they need.

    The repairs are not performed.
    """
    stored_state = StoredState(account, stack)
    return StateDiagnosis(tuple(stored_state.plan_repairs()), stored_state.permanent_ca_loss_message)


def create_etcd_proxy_client(account: Account, stack: Stack) -> ProxyClient:
    """Return a client that reaches the etcd members through the stack's proxy Lambda function in the VPC."""
    return ProxyClient(lambda event, _: invoke_function(account, stack, "inside", to_dict(event)), time)


class StoredState:
    """The stored state of a cluster: the objects that the stack's Lambda functions have written to the bucket."""

    def __init__(self, account: Account, stack: Stack) -> None:
        self._account, self._stack = account, stack
        self._s3, self._bucket = account.client("s3"), stack.get_output("SnapshotsBucket")
        self._prefix = stack.state_prefix
        self._planned_etags: dict[str, str] = {}
        """The ETag of each object's newest version at the time when the repairs were planned."""

    def plan_repairs(self) -> Iterator[Repair]:
        """Yield a repair for each part of the stored state that is missing or invalid."""
        self._planned_etags = {
            key: history.versions[0].etag
            for key, history in self._object_histories.items()
            if history.versions
        }
        if deleted := [
            history
            for history in self._object_histories.values()
            if history.can_be_undeleted and self._should_undelete(history)
        ]:
            yield Repair(
                f"undelete {_summarize_deleted_objects(deleted, self._stack.cluster_name)}",
                lambda: self._undelete_objects(deleted),
            )
        if untrusted := self._find_untrusted_ca_version_ids():
            key = self._build_s3_key(CA_OBJECT_NAME)
            # A delete marker may lie below them.
            version_ids = [*untrusted, *self._object_histories[key].delete_markers]
            action = f"delete {len(untrusted)} newer version of {key}, which no member trusts"
            yield Repair(
                action,
                lambda: self._delete_versions(
                    [(key, version) for version in version_ids], "delete a version of"
                ),
            )
        if self.permanent_ca_loss_message:
            yield Repair("take a snapshot, for a new stack", self.take_snapshot)
        # The members can be queried only with the functions' certificate.
        if not self.permanent_ca_loss_message or self._has_any_version(
            self._build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
        ):
            yield from self._plan_state_file_rebuilds()
        if (
            self._has_own_ca
            and not self.permanent_ca_loss_message
            and not self._is_function_certificate_trusted()
        ):
            renew = partial(invoke_function, self._account, self._stack, "resize", RENEW_CERTIFICATES_EVENT)
            yield Repair("renew the certificates of the functions and of the clients", renew)

    def _plan_state_file_rebuilds(self) -> Iterator[Repair]:
        """Yield repairs that rewrite settings.json, state.json and the member records where missing or invalid."""
        settings, state = f"{self._prefix}/settings.json", f"{self._prefix}/state.json"
        if not self._has_any_version(settings):
            yield Repair(
                f"write {settings} again, from the parameters of the stack", self._rebuild_and_write_settings
            )
        for desired in self._desired_members:
            if not self._has_any_version(get_member_record_key(desired.identity)):
                action = f"write {get_member_record_key(desired.identity)} again, from the instance {desired.instance}"
                yield Repair(action, partial(self._rebuild_and_write_member_record, desired))
        if not self._valid_state_version_id:
            yield Repair(
                f"write {state} again, from the members and their instances", self._rebuild_and_write_state
            )
        elif self._valid_state_version_id != self._get_newest_version_id(state):
            action = f"write an older version of {state} again, because the newest one has no members"
            yield Repair(action, self._restore_valid_state_version)

    # --- S3 objects ---

    def _build_s3_key(self, name: str) -> str:
        return f"{self._stack.cluster_name}/{name}"

    @cached_property
    def _object_histories(self) -> Mapping[str, ObjectHistory]:
        pages = self._s3.get_paginator("list_object_versions")
        return parse_object_histories(
            pages.paginate(Bucket=self._bucket, Prefix=f"{self._stack.cluster_name}/")
        )

    def _should_undelete(self, history: ObjectHistory) -> bool:
        """Return whether the repair should undelete this deleted S3 object.

        The temporary objects under ``restore/`` are never undeleted. A snapshot is undeleted only if all snapshots
        are deleted and it has not expired. All other objects are undeleted.
        """
        if history.key.startswith(self._build_s3_key("restore/")):
            return False
        snapshots = self._build_s3_key("snapshots/")
        if not history.key.startswith(snapshots):
            return True
        has_snapshots = any(
            history.key.startswith(snapshots) and not history.is_deleted
            for history in self._object_histories.values()
        )
        days = float(self._stack.parameters.get("SnapshotRetentionDays", 0))
        expires = history.key.startswith(f"{snapshots}2")  # A stack's last snapshot never expires.
        return not has_snapshots and not (
            expires and time.time() - history.versions[0].last_modified.timestamp() > days * 86400
        )

    def _has_any_version(self, key: str) -> bool:
        """Return whether the object exists, or has a version that undeleting it would restore."""
        return key in self._object_histories and bool(self._object_histories[key].versions)

    def _get_newest_version_id(self, key: str) -> str:
        return self._object_histories[key].versions[0].id

    def _read_object(self, key: str, version: str = "") -> bytes:
        """Return the content of one version of an object, by default the newest."""
        response = self._s3.get_object(
            Bucket=self._bucket, Key=key, VersionId=version or self._get_newest_version_id(key)
        )
        return bytes(response["Body"].read())

    def _iter_json_versions(self, key: str) -> Iterator[tuple[ObjectVersion, Any]]:
        """Yield each S3 version of a JSON object with its parsed content, newest first."""
        for version in self._object_histories.get(key, ObjectHistory(key)).versions:
            yield version, json.loads(self._read_object(key, version.id))

    def _write_json(self, key: str, document: Mapping[str, Any]) -> None:
        """Write a JSON object, unless somebody else has written it since the repairs were planned.

        The user may take any time to confirm, and a function may take the cluster's lock meanwhile.
        """
        body = json.dumps(document, indent=1, sort_keys=True).encode()
        etag = self._planned_etags.get(key)
        condition = {"IfMatch": etag} if etag else {"IfNoneMatch": "*"}
        try:
            self._s3.put_object(
                Bucket=self._bucket, Key=key, Body=body, ContentType="application/json", **condition
            )
        except ClientError as error:
            if get_error_code(error) not in CONDITION_FAILED_CODES:
                raise
            raise CommandError(
                f"{key} has changed in the meantime, so it was not overwritten: run etcd-resize repair again"
            ) from error
        self.__dict__.pop("_object_histories", None)  # The cached histories lack the new version.

    def _undelete_objects(self, deleted: Iterable[ObjectHistory]) -> None:
        self._delete_versions(
            [(history.key, marker) for history in deleted for marker in history.delete_markers], "undelete"
        )

    def _delete_versions(self, versions: Iterable[tuple[str, str]], purpose: str) -> None:
        """Permanently delete object versions or delete markers, given as pairs of key and version ID.

        ``purpose`` completes the error message "cannot … <key>".
        """
        objects = [{"Key": key, "VersionId": version} for key, version in versions]
        for start in range(0, len(objects), MAX_DELETE_BATCH_SIZE):
            batch = {"Objects": objects[start : start + MAX_DELETE_BATCH_SIZE], "Quiet": True}
            response = self._s3.delete_objects(Bucket=self._bucket, Delete=batch)
            if errors := response.get("Errors"):
                raise CommandError(
                    f"cannot {purpose} {errors[0]['Key']}: {errors[0].get('Message', errors[0]['Code'])}"
                )

    # --- certificates ---

    @property
    def _has_own_ca(self) -> bool:
        """Return whether the cluster uses TLS with a CA that belongs to this stack.

        A stack that has joined an existing cluster uses the CA of that cluster instead.
        """
        parameters = self._stack.parameters
        joined = parameters.get("ExistingTlsBucketKey") and parameters.get("ExistingEndpoints")
        return parameters.get("Tls") != "off" and not joined

    def _find_untrusted_ca_version_ids(self) -> list[str]:
        """Return the S3 version IDs of the stored CA that the members do not trust.

        These are the versions that have overwritten the real CA.
        """
        key = self._build_s3_key(CA_OBJECT_NAME)
        if (
            not self._has_own_ca
            or not self._has_any_version(key)
            or len(self._object_histories[key].versions) == 1
        ):
            return []
        certificate_versions = self._iter_json_versions(self._build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME))
        signed = [
            (version.last_modified, _split_pem_certificates(content["authority"]))
            for version, content in certificate_versions
        ]
        return [
            version.id
            for version in find_untrusted_ca_versions(
                self._object_histories[key], signed, self._trusted_ca_certificates
            )
        ]

    def _is_function_certificate_trusted(self) -> bool:
        """Return whether the Lambda functions have a client certificate from a CA that the members trust.

        If no member responds, an existing certificate is assumed to be trusted.
        """
        ca_pem = next(
            (
                content["authority"]
                for _, content in self._iter_json_versions(
                    self._build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)
                )
            ),
            "",
        )
        return bool(ca_pem) and (
            not self._trusted_ca_certificates
            or bool(_split_pem_certificates(ca_pem) & self._trusted_ca_certificates)
        )

    @cached_property
    def _trusted_ca_certificates(self) -> set[str]:
        """Return the CA certificates that the members trust."""
        return {
            certificate
            for status in self._instance_statuses.values()
            for certificate in _split_pem_certificates(status.authorities)
        }

    @property
    def permanent_ca_loss_message(self) -> str:
        """Return a message for the user if the CA's private key is permanently deleted, or else an empty string.

        The message explains the consequences, and how to move to a new stack.
        """
        if not self._has_own_ca or self._has_any_version(self._build_s3_key(CA_OBJECT_NAME)):
            return ""
        return (
            f"{self._build_s3_key(CA_OBJECT_NAME)} is deleted for good, and with it the private key of the"
            " certificate authority. The members and their clients work until their certificates expire."
            " But no member can join, and no certificate can be renewed. Replacing members does not help, because they"
            " trust no other authority. To continue, stop your applications, and run etcd-resize repair again for a"
            " snapshot with the last writes. Then"
            f" run etcd-resize restore with this snapshot and --stack {self._stack.name}-2, and move your applications"
            " there"
        )

    # --- the cluster ---

    @cached_property
    def _desired_members(self) -> tuple[DesiredMember, ...]:
        """Return the members that the cluster should have, read from the outputs of the members' nested stacks."""
        client = self._account.client("cloudformation")
        nested = {
            resource["LogicalResourceId"]: resource["PhysicalResourceId"]
            for resource in list_stack_resources(client, self._stack.id)
            if resource["LogicalResourceId"].startswith("Member")
            and resource["ResourceType"] == STACK_RESOURCE_TYPE
            and resource.get("PhysicalResourceId")  # a nested stack that was never created has none
        }
        texts = (get_stack(self._account, nested[name]).outputs.get("Listed", "") for name in sorted(nested))
        members = filter(None, map(DesiredMember.parse, texts))
        tls = self._stack.parameters.get("Tls") != "off"
        return tuple(desired.with_cluster(self._stack.cluster_name, tls=tls) for desired in members)

    @cached_property
    def _members_client(self) -> ProxyClient:
        return create_etcd_proxy_client(self._account, self._stack)

    @cached_property
    def _instance_statuses(self) -> Mapping[Any, InstanceStatus]:
        return self._members_client.get_instance_statuses(
            desired.identity for desired in self._desired_members
        )

    def connect_to_cluster(self) -> Gateway:
        """Return a ``Gateway`` that calls etcd's API through the proxy Lambda function.

        The gateway has the client certificate and the etcd login that the cluster requires.
        """
        properties = self._settings_properties
        endpoints = [desired.identity.client_url for desired in self._desired_members]
        endpoints += filter(None, properties["ExistingEndpoints"].split(","))
        user = None
        if properties["EtcdUser"]:
            user = User(properties["EtcdUser"], self._read_password(properties["EtcdPasswordSecret"]))
        credentials = self._find_client_credentials() if properties["Tls"] == "on" else None
        return self._members_client.connect(endpoints, credentials, user)

    def _find_client_credentials(self) -> Credentials:
        """Return a certificate that the members accept. Raise CommandError if there is none.

        Try the functions' certificate, then the shared client bundle in the bucket, and then the local copy of that
        bundle.
        """
        for _, content in self._iter_json_versions(self._build_s3_key(FUNCTION_CERTIFICATE_OBJECT_NAME)):
            return Credentials(content["authority"], content["certificate"], content["key"])
        files = [self._build_s3_key(f"client/{name}") for name in bundles.BUNDLE_FILE_NAMES.values()]
        if all(map(self._has_any_version, files)):
            return Credentials(*(self._read_object(file).decode() for file in files))
        if local_bundle := connection.read_local_certificate_files(self._account, self._stack):
            return Credentials(*local_bundle)
        raise CommandError(
            "the bucket has no certificate that the members accept. Log in to the instance of a member, as"
            " docs/lost-quorum.md says, run etcdctl snapshot save last.db as root, and copy this file into a bucket"
        )

    def take_snapshot(self) -> None:
        """Take a snapshot through the proxy function, and print its location."""
        gateway = self.connect_to_cluster()
        name_prefix = snapshot_names.format_name_prefix(time.time(), last=True)
        print(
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

    # --- rebuilding ---

    @cached_property
    def _valid_state_version_id(self) -> str:
        """Return the S3 version ID of the newest state.json that belongs to this stack and lists any members.

        Return an empty string if there is no such version. Releases before 0.5 wrote an empty state when they
        deleted a stack whose state was missing.
        """
        for version, content in self._iter_json_versions(f"{self._prefix}/state.json"):
            state = from_dict(State, content, f"{self._prefix}/state.json")
            if state.members and state.stack_id == self._stack.id:
                return version.id
        return ""

    def _restore_valid_state_version(self) -> None:
        key = f"{self._prefix}/state.json"
        self._write_json(key, json.loads(self._read_object(key, self._valid_state_version_id)))

    def _read_settings(self) -> StoredSettings:
        key = f"{self._prefix}/settings.json"
        return from_dict(StoredSettings, parse_json_object(self._read_object(key), key), key)

    @cached_property
    def _settings_properties(self) -> dict[str, Any]:
        """Return the properties of ``Custom::EtcdSettings``, evaluated from the stack's template and parameters."""
        (stack,) = self._account.client("cloudformation").describe_stacks(StackName=self._stack.id)["Stacks"]
        _, partition, _, region, account, *_ = self._stack.id.split(":")
        values = {
            parameter["ParameterKey"]: parameter.get("ResolvedValue")
            or self._resolve_ssm_value(parameter.get("ParameterValue", ""))
            for parameter in stack.get("Parameters", [])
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

    def _rebuild_and_write_settings(self) -> None:
        """Rebuild settings.json from the stack's template and parameters, and write it to the S3 bucket."""
        properties = self._settings_properties
        described = self._account.client("ec2").describe_images(ImageIds=[properties["ImageId"]])["Images"]
        if not described:
            raise CommandError(
                f"the settings cannot be written again, because EC2 no longer shows the image"
                f" {properties['ImageId']}: restore a snapshot into a new stack"
            )
        image = parse_image(described[0])
        settings = StoredSettings(
            self._stack.id,
            omit_default_properties(properties),
            version=self._stack.get_output("EtcdVersion"),
            root_device=image.root_device,
            architecture=image.architecture,
            documents=self._download_base_user_data(properties["BaseUserData"]),
        )
        self._write_json(f"{self._prefix}/settings.json", to_dict(settings))

    def _download_base_user_data(self, uri: str) -> tuple[tuple[str, str], ...]:
        """Download the user's own UserData document from S3, in the form in which settings.json stores it.

        The result is a tuple with one pair, which holds the URI and the base64-encoded content. Return an empty
        tuple if ``uri`` is not an S3 URI.
        """
        if not uri.startswith("s3://"):
            return ()
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        document = base_user_data.decode_document(self._s3.get_object(Bucket=bucket, Key=key)["Body"].read())
        return ((uri, base64.b64encode(document).decode()),)

    def _rebuild_and_write_member_record(self, desired: DesiredMember) -> None:
        """Rebuild a member's record from the attributes of its EC2 instance, and write it to the S3 bucket."""
        stored_settings = self._read_settings()
        settings = parse_stored_settings(dict(stored_settings.properties), stored_settings.documents)
        record = state_rebuild.rebuild_member_record(
            desired.name, self._describe_instance(desired.instance), settings, stored_settings.version
        )
        self._write_json(
            get_member_record_key(desired.identity), {**to_dict(record), "answer": dict(record.response)}
        )

    def _describe_instance(self, instance: str) -> state_rebuild.InstanceAttributes:
        ec2 = self._account.client("ec2")
        description = next(iter(find_instances(ec2, {"instance-id": [instance]})), {})
        if "RootDeviceName" not in description:  # EC2 forgets a terminated instance after about an hour
            raise CommandError(
                f"the record of the instance {instance} cannot be written again, because EC2 no longer describes it:"
                " restore a snapshot into a new stack"
            )

        def read_attribute(name: str) -> Any:
            response = ec2.describe_instance_attribute(InstanceId=instance, Attribute=name)
            return response[name[0].upper() + name[1:]].get("Value", "")

        root = description["RootDeviceName"]
        disks = {
            device["DeviceName"]: device["Ebs"]["VolumeId"]
            for device in description.get("BlockDeviceMappings", ())
            if "VolumeId" in device.get("Ebs", {})
        }
        volume = {"Size": int(self._stack.parameters["VolumeSize"])}
        if root in disks:  # A terminated instance has no volumes.
            (volume,) = ec2.describe_volumes(VolumeIds=[disks[root]])["Volumes"]
        return state_rebuild.InstanceAttributes(
            image=description["ImageId"],
            type=description["InstanceType"],
            root_device=root,
            volume_gib=volume["Size"],
            http_tokens=description.get("MetadataOptions", {}).get("HttpTokens", "required"),
            user_data=read_attribute("userData"),
            protected=bool(read_attribute("disableApiTermination")),
        )

    def _rebuild_and_write_state(self) -> None:
        """Rebuild state.json from the cluster's members, their records and their instances, and write it to S3."""
        view = self.connect_to_cluster().view()
        # Skip members that have not joined, because the pending rollback deletes their instances.
        is_rolling_back = self._stack.status == ROLLBACK_FAILED_STATUS
        desired_members = [
            desired
            for desired in self._desired_members
            if not is_rolling_back or view.find_member_by_url(desired.identity.peer_url)
        ]
        creation_settings = {
            desired: tuple(
                map(tuple, json.loads(self._read_object(get_member_record_key(desired.identity)))["settings"])
            )
            for desired in desired_members
        }
        protected = [
            desired for desired in desired_members if self._describe_instance(desired.instance).protected
        ]
        serials = {
            desired: serial
            for desired in desired_members
            if (
                serial := state_rebuild.parse_certificate_serial(
                    self._instance_statuses[desired.identity].certificate
                )
            )
        }
        state = state_rebuild.rebuild_state(
            self._stack.id, desired_members, creation_settings, protected, serials, view
        )
        self._write_json(f"{self._prefix}/state.json", to_dict(state))


def _split_pem_certificates(text: str) -> set[str]:
    """Return the base64 body of each certificate in a PEM text, without whitespace."""
    blocks = text.split("-----BEGIN CERTIFICATE-----")[1:]
    return {"".join(block.partition("-----END")[0].split()) for block in blocks}


def _summarize_deleted_objects(deleted: Iterable[ObjectHistory], cluster: str) -> str:
    """Return a list of the deleted objects for the user. Snapshots are counted, and other objects are named."""
    snapshots = [history for history in deleted if history.key.startswith(f"{cluster}/snapshots/")]
    names = [history.key for history in deleted if history not in snapshots]
    return ", ".join([*names, *([f"{len(snapshots)} snapshots"] if snapshots else [])])
