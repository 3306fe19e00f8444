"""Test the rollbacks, deletions and second attempts after AWS has denied a call.

The protections go through the real class ``Instances``, because it decides which denials are ignored.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws.ec2 import Instances
from etcd_resize.cloudformation import response
from etcd_resize.engine.deletion.protection import record_observed_protections
from etcd_resize.engine.executor import UNPROTECT_TIMEOUT_SECONDS
from etcd_resize.errors import DENIAL_REMEDY, FAILED_DELETION_REMEDY, Forbidden, Refused
from etcd_resize.handlers import network
from etcd_resize.model.aws.console import find_failure_line
from etcd_resize.resources.network import aws_calls, hosted_zone
from tests.support.fakes.builders import events
from tests.support.fakes.services.aws import FakeInstances
from tests.support.fakes.services.route53 import OWN_ZONE_ID
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.named_stack import NamedStack
from tests.support.fakes.stacks.stack import FakeStack

STOP, TERMINATION, LOOKUP = "DisableApiStop", "DisableApiTermination", "DescribeInstanceAttribute"


@dataclass
class DenyingEc2:
    """A client of EC2 whose instances all run. It denies the lookups, or the changes of an attribute."""

    denied: set[str] = field(default_factory=set)
    protections: set[tuple[str, str]] = field(default_factory=set)
    """The instance and the attribute of each protection that is on."""

    def modify_instance_attribute(self, **request: Any) -> None:
        (name,) = request.keys() - {"InstanceId"}
        self._authorize(name, "ModifyInstanceAttribute")
        change = self.protections.add if request[name]["Value"] else self.protections.discard
        change((request["InstanceId"], name))

    def describe_instance_attribute(self, **request: str) -> dict[str, Any]:
        self._authorize(LOOKUP, LOOKUP)
        name = "D" + request["Attribute"][1:]
        return {name: {"Value": (request["InstanceId"], name) in self.protections}}

    def get_paginator(self, _operation: str) -> DenyingEc2:
        return self

    def paginate(self, **_query: object) -> list[dict[str, Any]]:
        return [{"Reservations": [{"Instances": [{"State": {"Name": "running"}}]}]}]

    def _authorize(self, subject: str, operation: str) -> None:
        if subject in self.denied:
            raise ClientError({"Error": {"Code": "UnauthorizedOperation"}}, operation)


@pytest.fixture
def ec2(monkeypatch: pytest.MonkeyPatch) -> DenyingEc2:
    client = DenyingEc2()
    monkeypatch.setattr(Instances, "_ec2", client)
    for method in ("protect", "unprotect", "is_protected", "is_fully_protected"):
        monkeypatch.setattr(FakeInstances, method, staticmethod(getattr(Instances(), method)))
    return client


@pytest.mark.parametrize("existing", [{}, {"m1": "10.9.0.1"}], ids=["new", "joined"])
@pytest.mark.parametrize(
    "denied", [{STOP}, {TERMINATION}, {STOP, TERMINATION}], ids=["stop", "termination", "both"]
)
def test_creation_rolls_back_if_a_protection_is_denied(
    ec2: DenyingEc2, denied: set[str], existing: dict[str, str]
) -> None:
    world, ec2.denied = FakeStack(existing=existing), denied
    members = [world.launch_member("etcd-1")]
    with pytest.raises(Forbidden, match="ProtectMachines=false"):
        world.reconcile(members)
    assert {name for _, name in ec2.protections} == {STOP, TERMINATION} - denied
    world.send_cluster_event(members, action="Delete")
    assert not ec2.protections


def test_member_whose_record_is_denied_can_be_rolled_back() -> None:
    world = FakeStack()
    identity, world.bucket.broken = world.allocate_identity("etcd-1"), "AccessDenied"
    with pytest.raises(Forbidden):
        world.send_member_event(identity)
    assert world.send_member_event(identity, "Delete") == {}


def test_advised_parameter_avoids_the_denied_call(ec2: DenyingEc2) -> None:
    world, ec2.denied = FakeStack(settings={"ProtectMachines": "false"}), {STOP, TERMINATION, LOOKUP}
    for size in (1, 3, 2):
        world.resize(size)
    world.delete()
    assert world.stack().state.deleting


@pytest.mark.parametrize("size", [1, 3])
def test_denied_resize_rolls_back_completely_and_can_be_repeated(ec2: DenyingEc2, size: int) -> None:
    world = FakeStack()
    world.resize(2)
    ec2.denied = {STOP, TERMINATION}
    assert DENIAL_REMEDY in world.deploy(size).reason
    state = world.stack().state
    assert state.settled
    assert (
        sorted(managed.name for managed in state.members) == world.list_member_names() == ["etcd-1", "etcd-2"]
    )
    ec2.denied = set()
    world.resize(size)
    assert len(ec2.protections) == 2 * size


@pytest.mark.parametrize(
    "denied", [{STOP}, {TERMINATION}, {STOP, LOOKUP}], ids=["stop", "termination", "lookup"]
)
def test_deletion_names_the_denied_lifting_of_a_real_protection(ec2: DenyingEc2, denied: set[str]) -> None:
    world = FakeStack()
    world.resize(1)
    ec2.denied = denied
    with pytest.raises(Forbidden, match="ModifyInstanceAttribute") as denial:
        world.delete()
    assert denial.value.problem.remedy == f"{DENIAL_REMEDY}. Then {FAILED_DELETION_REMEDY}"
    ec2.denied = set()
    world.delete()
    assert not ec2.protections


@pytest.mark.parametrize("existing", [{}, {"m1": "10.9.0.1"}], ids=["new", "joined"])
def test_protection_that_cannot_be_looked_up_is_lifted_and_awaited_but_not_recorded(
    ec2: DenyingEc2, existing: dict[str, str]
) -> None:
    world = FakeStack(existing=existing, settings={"ProtectMachines": "false"})
    world.instances.protect(get_entry_instance(world.create_cluster(1)[0]))
    ec2.denied, started_at = {LOOKUP}, world.clock.now
    record_observed_protections(world.stack())
    assert not world.stack().state.members[0].protected
    world.delete()
    assert not ec2.protections
    assert world.clock.now - started_at >= UNPROTECT_TIMEOUT_SECONDS


@pytest.mark.parametrize(
    "console",
    [
        "etcd-resize: cannot download the UserData yet: HTTP Error 403: Forbidden",
        "ignition[512]: GET result: Forbidden\nEntering emergency mode.",
        "curl: (22) The requested URL returned error: 403",
    ],
)
def test_denied_download_is_not_blamed_on_the_image(monkeypatch: pytest.MonkeyPatch, console: str) -> None:
    world = FakeStack(settings={"TimeoutSeconds": "60"})
    members = [world.launch_member("etcd-1")]
    world.terminate(members[0])  # Its agent never responds.
    monkeypatch.setattr(world.instances, "read_console_line", lambda _: find_failure_line(console))
    with pytest.raises(Refused, match=r"^a new instance is denied a download .*s3:GetObject") as denial:
        world.reconcile(members)
    assert denial.value.problem.remedy == DENIAL_REMEDY


def delete_zone_guard(monkeypatch: pytest.MonkeyPatch, world: NamedStack) -> tuple[str, str]:
    """Send the network function the Delete of ``Custom::EtcdZone``, and return the response's status and reason."""
    monkeypatch.setenv(response.LOOPBACK_RESPONSES_VARIABLE, "1")
    monkeypatch.setenv("BUCKET", "bucket")
    monkeypatch.setattr(hosted_zone, "HostedZone", world.route53.open_zone)
    monkeypatch.setattr(aws_calls, "StateStore", lambda _: world.bucket)
    monkeypatch.setattr(aws_calls, "RETRY_TIMEOUT_SECONDS", 0)
    monkeypatch.setattr(response, "send_response", send := Mock())
    event = events.build_event("Delete", "Custom::EtcdZone", {}, physical_id=OWN_ZONE_ID)
    network.handler(event, Mock(invoked_function_arn=events.FUNCTION_ARN))
    return send.call_args.args[1]["Status"], send.call_args.args[1]["Reason"]


@pytest.mark.parametrize("call", ["list_records", "change_records", "read_state"])
def test_deletion_names_the_denial_that_leaves_records_in_the_zone(
    monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    world = NamedStack()
    world.resize(1)
    world.delete()
    zone = world.route53.open_zone(OWN_ZONE_ID)
    with monkeypatch.context() as denial:
        denial.setattr(
            world.bucket if call == "read_state" else zone, call, Mock(side_effect=Forbidden(call, ""))
        )
        assert delete_zone_guard(monkeypatch, world) == ("FAILED", f"{call}: {DENIAL_REMEDY}")
    assert delete_zone_guard(monkeypatch, world) == ("SUCCESS", "")
    assert not zone.records


def test_creation_rolls_back_if_route_53_denies_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    world = NamedStack()
    world.route53.open_zone(OWN_ZONE_ID).error_code = "AccessDenied"
    reason = world.deploy(1).reason
    assert DENIAL_REMEDY in reason
    assert "HostedZoneId" not in reason
    world.delete()
    assert delete_zone_guard(monkeypatch, world) == ("SUCCESS", "")


def test_member_that_a_rollback_has_left_keeps_its_records_when_the_zone_is_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = NamedStack()
    world.resize(2)
    state, version = world.bucket.read_state(events.STATE_PREFIX)
    listed, stranded = state.members
    world.bucket.write_state(events.STATE_PREFIX, state.with_reconciled_members((listed.desired,)), version)
    world.send_cluster_event([str(listed.desired)], action="Delete")
    delete_zone_guard(monkeypatch, world)
    assert world.route53.open_zone(OWN_ZONE_ID).list_addresses("etcd.internal") == {stranded.identity.address}
