"""Simulate what ``etcd-resize delete`` sees of AWS: one stack, its instances, its bucket and its hosted zone."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from io import StringIO
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import STACK_ID_TAG, format_tags
from etcd_resize.errors import Missing, Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model import snapshot_names
from etcd_resize.model.dns import DnsRecord, MemberNames
from etcd_resize.model.health_history import HealthHistory
from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize.model.records import LockRecord, ManagedMember, State
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.report_parser import parse_report
from etcd_resize_cli.cloud.resource_inventory import Inventory, StackResource
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.compatibility.role_revision import get_template_release
from etcd_resize_cli.deletion import last_snapshot, procedure, unsaved_data
from etcd_resize_cli.deployment import failure_report, replacement, service_roles
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import member_stacks
from etcd_resize_cli.subcommands import delete as delete_command
from tests.support.checkout.templates import TEMPLATE
from tests.support.fakes.stack import FakeStack

STACK_ID, MEMBER_STACK_ID = "arn:stack/etcd/1", "arn:stack/etcd-Member1-ABCDEF/1"
NAMES = MemberNames("Z1", "etcd.internal", "etcd-1", "blue", "10.0.0.1")
"""The names of the stack's only member, whose instance is ``i-1``."""
OUTPUTS = {
    "SnapshotsBucket": "bucket",
    "HostedZoneId": "Z1",
    "Domain": "etcd.internal",
    "Provider": "provider",
}
STATE = State(
    STACK_ID,
    LockRecord("update", 1, 1_700_000_000.0),
    reconciled_member_lists=(("etcd-1@10.0.0.1/i-1",),),
    members=(ManagedMember(DesiredMember(Identity("etcd", NAMES.name, NAMES.address), "i-1")),),
    dns_names=(NAMES,),
)
HEALTHY_REPORT = {"state": "healthy", "has_quorum": True, "members": []}
SILENT_REPORT = {
    "state": "unavailable",
    "members": [],
    "managed": [{"name": NAMES.name, "address": NAMES.address, "instance": "i-1"}],
}
SURVIVOR_REPORT = SILENT_REPORT | {
    "members": [
        {
            "id": "1",
            "name": NAMES.name,
            "endpoint": f"https://{NAMES.address}:2379",
            "reachable": True,
            "revision": 9,
        },
        {"id": "2", "name": "etcd-2", "endpoint": "https://10.0.0.2:2379", "reachable": False},
    ]
}
"""The report of a cluster of two, in which only the stack's member answers."""


@dataclass
class FakeEc2Instance:
    """An EC2 instance, which by default is the protected instance of the stack's member."""

    address: str = NAMES.address
    name: str = NAMES.name
    stack_id: str = MEMBER_STACK_ID
    state: str = "running"
    stopped_at: float | None = None
    is_protected: bool = True

    def describe(self, instance_id: str) -> dict[str, Any]:
        """Return the instance in the format of DescribeInstances."""
        time = (
            "" if self.stopped_at is None else f" ({datetime.fromtimestamp(self.stopped_at, UTC):%F %T} GMT)"
        )
        return {
            "InstanceId": instance_id,
            "PrivateIpAddress": self.address,
            "State": {"Name": self.state},
            "StateTransitionReason": f"User initiated{time}",
            "LaunchTime": datetime.fromtimestamp(0, UTC),
            "Tags": format_tags({"Name": self.name, STACK_ID_TAG: self.stack_id}),
        }


@dataclass
class DeletableAccount:
    """An account with the stack ``etcd``, whose deletion fails while it has an instance, or its zone has records.

    As after a rollback, the instances are in a nested stack that the parent no longer tracks. The object is its own
    boto3 client for every service.
    """

    status: str = "UPDATE_ROLLBACK_COMPLETE"
    parameters: dict[str, str] = field(default_factory=lambda: {"AutomaticReplacement": ""})
    state: State | None = STATE
    report: dict[str, Any] | None = field(default_factory=HEALTHY_REPORT.copy)
    """The health report, or None if the health function does not exist."""
    trial_error: str = ""
    has_termination_protection: bool = False
    resources: tuple[str, ...] = ()
    """The logical IDs of the resources that the stack still has."""
    undeletable: str = ""
    """The logical ID of a resource whose deletion fails unless it is retained."""
    missing: tuple[StackResource, ...] = ()
    """The resources that were deleted outside CloudFormation."""
    instances: dict[str, FakeEc2Instance] = field(default_factory=lambda: {"i-1": FakeEc2Instance()})
    snapshots: list[str] | None = field(default_factory=list)
    """The names of the snapshots, or None if the bucket is deleted."""
    other_keys: list[str] = field(default_factory=list)
    """The keys of the bucket's objects outside the folder of the snapshots."""
    records: list[DnsRecord] = field(default_factory=list)
    handle_delete: Callable[[], object] = lambda: None
    """What the provider function does in the next deletion. By default, it refuses."""
    deletion_modes: list[str] = field(default_factory=list)
    retained: list[tuple[str, list[str]]] = field(default_factory=list)
    """The stack and the argument ``RetainResources`` of each deletion."""
    member_resources: tuple[str, ...] = ()
    """The logical IDs of the resources that the member's stack still has."""
    release: str = "0.12.0"
    own_functions: tuple[str, ...] = ("Provider", "NetworkProvider")
    """The functions that the template defines."""
    history: HealthHistory | None = field(default_factory=HealthHistory)
    """The health history, or None if it cannot be read."""
    now: float = 1_800_000_000.0

    @classmethod
    def observe(cls, world: FakeStack) -> DeletableAccount:
        """Return an account that shows the command the real health report and the records of a simulated stack."""
        state = world.stack().state
        return cls(
            parameters={"AutomaticReplacement": "", "Tls": "off", **world.settings},
            state=replace(state, stack_id=STACK_ID),
            report=serialize_report(check_cluster_health(world.stack(), None, read_only=True)),
            instances={
                managed.instance: FakeEc2Instance(
                    managed.identity.address,
                    managed.name,
                    state=world.instances.get_state_and_scheduled_stop(managed.instance).state,
                )
                for managed in state.members
            },
            snapshots=[uri.rpartition("/")[2] for uri in world.bucket.snapshots],
            other_keys=[
                uri.removeprefix("s3://bucket/") for uri in world.bucket.restorations if "/restore/" in uri
            ],
            release=get_template_release(TEMPLATE),
        )

    def read_prompt(self, *options: str) -> str:
        """Return what the command prints before it asks for confirmation. Raise CommandError if it refuses."""
        with redirect_stdout(StringIO()) as output, pytest.raises(EOFError):
            self.run_delete(*options, confirm=Mock(side_effect=EOFError))
        return output.getvalue()

    def accept_deletion(self, *, takes_snapshot: bool = True) -> None:
        """Do what the provider function does when it agrees to a deletion."""
        assert self.state
        self.now += 3600
        self.state = replace(self.state, lock=LockRecord(f"delete at {self.now}", 1, self.now), deleting=True)
        if takes_snapshot:
            self.store_last_snapshot()

    def store_last_snapshot(self) -> None:
        """Store a snapshot of the kind that a deletion or a restore takes."""
        prefix = snapshot_names.format_name_prefix(self.now, last=True)
        self.snapshots = [*(self.snapshots or ()), snapshot_names.format_name(prefix, 7, NAMES.name)]

    def run_delete(self, *options: str, confirm: Callable[..., object] = lambda *_: None) -> None:
        """Run ``etcd-resize delete`` on this account. ``confirm`` takes the place of the prompt."""

        def read_state(*_: object) -> State:
            if self.state is None:
                raise Missing("state.json")
            return self.state

        def read_health_history(_prefix: str) -> HealthHistory:
            if self.history is None:
                raise Refused("cannot read history.json", "try again")
            return self.history

        def fetch_health_report(*_: object) -> object:
            if self.report is None:
                raise CommandError("there is no function", "stack")
            return parse_report(self.report)

        def send_snapshot_request(*_: object) -> None:
            if self.trial_error:
                raise CommandError(self.trial_error)

        stack = Stack(
            "etcd",
            STACK_ID,
            self.status,
            self.parameters,
            OUTPUTS,
            has_termination_protection=self.has_termination_protection,
        )
        inventory = Inventory(
            tuple(StackResource(STACK_ID, name, "") for name in self.resources), self.missing
        )
        watcher = SimpleNamespace(wait_for_completion=lambda: self.status)
        nested_watcher = SimpleNamespace(wait_for_completion=lambda: "DELETE_COMPLETE")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(procedure, "get_cluster_stack", lambda *_: stack)
            patch.setattr(procedure, "confirm_with_stack_name", confirm)
            patch.setattr(procedure, "StackWatcher", lambda *_, **__: watcher)
            patch.setattr(member_stacks, "StackWatcher", lambda *_: nested_watcher)
            patch.setattr(member_stacks, "get_stack", lambda *_: None)
            store = SimpleNamespace(read_health_history=read_health_history)
            patch.setattr(unsaved_data, "open_state_store", lambda *_: store)
            patch.setattr(replacement, "read_state", read_state)
            patch.setattr(resource_inventory, "take_inventory", lambda *_: inventory)
            patch.setattr(last_snapshot, "fetch_health_report", fetch_health_report)
            patch.setattr(last_snapshot, "send_request", send_snapshot_request)
            patch.setattr(service_roles, "choose_role_argument_for_stack_deletion", lambda *_: {})
            patch.setattr(failure_report, "explain_last_failure", lambda *_: "the deletion has failed")
            delete_command.run(cast("Account", self), "etcd", build_parser().parse_args(["delete", *options]))

    def list_remaining_instances(self) -> list[str]:
        """Return the IDs of the stack's instances that are not terminated."""
        return [
            instance_id
            for instance_id, instance in self.instances.items()
            if instance.stack_id == MEMBER_STACK_ID and instance.state != "terminated"
        ]

    # ---- The calls of boto3 ----

    def client(self, _service: str) -> DeletableAccount:
        return self

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=lambda **request: [getattr(self, operation)(**request)])

    def get_template(self, **_: object) -> dict[str, Any]:
        settings = {"Properties": {"Release": self.release}}
        return {"TemplateBody": {"Resources": {"Settings": settings, **dict.fromkeys(self.own_functions)}}}

    def get_function_configuration(self, **request: str) -> None:
        if any(resource.logical_id == request["FunctionName"] for resource in self.missing):
            raise ClientError({"Error": {"Code": "ResourceNotFoundException"}}, "GetFunctionConfiguration")

    def delete_stack(self, **request: Any) -> None:
        self.retained.append((request["StackName"], request.get("RetainResources", [])))
        if request["StackName"] == MEMBER_STACK_ID:
            self.terminate_instances(InstanceIds=self.list_remaining_instances())
            return
        self.deletion_modes.append(request["DeletionMode"])
        self.handle_delete()
        self.handle_delete = lambda: None  # The deletion has removed the function.
        is_blocked = request["DeletionMode"] == "STANDARD" and (
            self.list_remaining_instances()
            or self.records
            or self.undeletable not in {"", *request.get("RetainResources", ())}
        )
        self.status = "DELETE_FAILED" if is_blocked else "DELETE_COMPLETE"

    def list_stacks(self, **_: object) -> dict[str, Any]:
        summary = {"StackId": MEMBER_STACK_ID, "CreationTime": datetime.fromtimestamp(0, UTC)}
        has_failed = any(
            self.instances[key].state != "shutting-down" for key in self.list_remaining_instances()
        )
        return {"StackSummaries": [summary] if has_failed else []}

    def list_stack_resources(self, **request: str) -> dict[str, Any]:
        names = self.resources if request["StackName"] == STACK_ID else self.member_resources
        types = {name: f"Custom::Etcd{name}" for name in ("Cluster", "Member", "Zone")}
        types["Z1"] = "AWS::Route53::HostedZone"
        return {
            "StackResourceSummaries": [
                {
                    "LogicalResourceId": name,
                    "PhysicalResourceId": name,
                    "ResourceType": types.get(name, ""),
                    "ResourceStatus": "DELETE_FAILED",
                }
                for name in (*names, *(["Z1"] if self.records else []))
            ]
        }

    def describe_stack_events(self, **request: str) -> dict[str, Any]:
        resources = {
            STACK_ID: {"AWS::KMS::Key": "key-1", "AWS::CloudFormation::Stack": MEMBER_STACK_ID},
            MEMBER_STACK_ID: {"Custom::EtcdMember": f"etcd/{NAMES.name}@{NAMES.address}"},
        }[request["StackName"]]
        return {
            "StackEvents": [
                {"ResourceType": kind, "PhysicalResourceId": name} for kind, name in resources.items()
            ]
        }

    def describe_key(self, **_: object) -> dict[str, Any]:
        return {
            "KeyMetadata": {"KeyState": "PendingDeletion" if self.status == "DELETE_FAILED" else "Enabled"}
        }

    def describe_instances(self, **request: Any) -> dict[str, Any]:
        def matches(instance_id: str, instance: FakeEc2Instance) -> bool:
            values = {
                "instance-id": instance_id,
                "instance-state-name": instance.state,
                "network-interface.addresses.private-ip-address": instance.address,
            }
            return all(
                values[entry["Name"]] in entry["Values"]
                for entry in request["Filters"]
                if entry["Name"] in values
            )

        found = [instance.describe(key) for key, instance in self.instances.items() if matches(key, instance)]
        return {"Reservations": [{"Instances": found}]}

    def describe_instance_attribute(self, **request: str) -> dict[str, Any]:
        protection = {"Value": self.instances[request["InstanceId"]].is_protected}
        return dict.fromkeys(("DisableApiStop", "DisableApiTermination"), protection)

    def modify_instance_attribute(self, **request: Any) -> None:
        if protection := request.get("DisableApiTermination"):
            self.instances[request["InstanceId"]].is_protected = protection["Value"]

    def terminate_instances(self, **request: list[str]) -> None:
        for instance_id in request["InstanceIds"]:
            assert not self.instances[instance_id].is_protected
            self.instances[instance_id].state = "terminated"

    def describe_network_interfaces(self, **_: object) -> dict[str, Any]:
        return {"NetworkInterfaces": []}

    def head_bucket(self, **_: object) -> None:
        if self.snapshots is None:
            raise ClientError({"Error": {"Code": "NoSuchBucket"}}, "HeadBucket")

    def list_objects_v2(self, **request: str) -> dict[str, Any]:
        self.head_bucket()
        entry = {"LastModified": datetime.fromtimestamp(self.now, UTC), "Size": 1}
        keys = [*(f"etcd/snapshots/{name}" for name in self.snapshots or ()), *self.other_keys]
        return {"Contents": [entry | {"Key": key} for key in keys if key.startswith(request["Prefix"])]}

    def list_resource_record_sets(self, **_: object) -> dict[str, Any]:
        return {"ResourceRecordSets": [*self.records]}

    def change_resource_record_sets(self, **request: Any) -> None:
        for change in request["ChangeBatch"]["Changes"]:
            self.records.remove(change["ResourceRecordSet"])
