"""Test how the command finds its cluster while CloudFormation omits the stack's outputs."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.model.dns import MemberNames
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import ManagedMember, State
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state.cluster_connection import ClusterConnection
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord, StackRecord

STACK_ID = "arn:aws-cn:cloudformation:cn-north-1:123456789012:stack/orders/1"
ADDRESS_URL, DOMAIN_URL = "https://10.0.0.1:2379", "https://old.internal:2379"
MEMBER_ENTRY = "etcd-1@10.0.0.1/i-1"


def build_state() -> State:
    desired = DesiredMember.parse(MEMBER_ENTRY)
    assert desired
    member = ManagedMember(desired.with_cluster("etcd", tls=True), settings=(("Domain", "old.internal"),))
    return State(
        members=(member,),
        response=(("Endpoints", ADDRESS_URL), ("Version", "3.6.17")),
        dns_names=(MemberNames("Z1", "old.internal", "etcd-1", "blue", "10.0.0.1"),),
    )


def store_state(account: FakeAccount, state: State) -> None:
    account.s3.add_object("bucket", "etcd/stacks/orders/state.json", json.dumps(to_dict(state)).encode())


def describe_stack(account: FakeAccount) -> stacks.Stack:
    stack = stacks.describe_stack(account.connect(), STACK_ID)
    assert stack
    return stack


@pytest.fixture
def member(account: FakeAccount) -> StackRecord:
    account.ec2.instances["i-1"] = InstanceRecord()
    return account.cloudformation.add_stack(
        "member",
        "UPDATE_ROLLBACK_FAILED",
        parameters={"MemberName": "etcd-1", "Domain": "old.internal", "HostedZoneId": "Z1"},
        resources={"Instance": ResourceRecord("AWS::EC2::Instance", "i-1")},
    )


@pytest.fixture(autouse=True)
def root(account: FakeAccount, member: StackRecord) -> StackRecord:
    """Add a cluster of one member, whose update to another domain has failed."""
    store_state(account, build_state())
    return account.cloudformation.add_stack(
        STACK_ID,
        "UPDATE_ROLLBACK_FAILED",
        parameters={"ClusterSize": "1", "Domain": "refused.internal"},
        resources={
            "Snapshots": ResourceRecord("AWS::S3::Bucket", "bucket"),
            "Member1": ResourceRecord(STACK_TYPE, member.id),
        },
    )


def test_the_outputs_describe_the_cluster_and_not_the_failed_update(account: FakeAccount) -> None:
    assert dict(describe_stack(account).outputs) == {
        "Provider": "arn:aws-cn:lambda:cn-north-1:123456789012:function:orders-etcd-resize",
        "SnapshotsBucket": "bucket",
        "MemberLogs": "s3://bucket/_logs/",
        "HostedZoneId": "Z1",
        "Domain": "old.internal",
        "ClientEndpoints": DOMAIN_URL,
        "EtcdVersion": "3.6.17",
    }


def test_the_endpoints_are_addresses_if_clients_cannot_use_the_names(account: FakeAccount) -> None:
    state = build_state()
    without_names_in_certificates = replace(state, members=(replace(state.members[0], settings=()),))
    for changed in (without_names_in_certificates, replace(state, dns_names_unresolvable=True)):
        store_state(account, changed)
        assert describe_stack(account).get_output("ClientEndpoints") == ADDRESS_URL


def test_names_that_the_stored_state_lacks_come_from_a_members_stack(
    account: FakeAccount, member: StackRecord
) -> None:
    store_state(account, replace(build_state(), dns_names=()))
    assert describe_stack(account).get_output("ClientEndpoints") == DOMAIN_URL
    member.parameters["Domain"] = ""
    outputs = describe_stack(account).outputs
    assert (outputs["ClientEndpoints"], outputs.get("HostedZoneId")) == (ADDRESS_URL, None)


def test_what_cannot_be_read_is_unknown_until_it_can_be_read(account: FakeAccount) -> None:
    account.responses["get_object"] = ACCESS_DENIED
    stack = describe_stack(account)
    assert (stack.has_cluster, stack.outputs["Domain"]) == (True, "old.internal")
    with pytest.raises(CommandError, match="its output ClientEndpoints cannot be found"):
        stack.get_output("ClientEndpoints")
    account.responses.clear()
    assert stack.get_output("ClientEndpoints") == DOMAIN_URL


def test_a_bucket_that_a_failed_deletion_has_retained_is_found(
    account: FakeAccount, root: StackRecord
) -> None:
    del root.resources["Snapshots"]
    root.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", "kept"))
    root.status = "DELETE_FAILED"
    assert describe_stack(account).get_output("SnapshotsBucket") == "kept"


def test_a_member_whose_stack_has_no_outputs_is_never_left_out(
    account: FakeAccount, member: StackRecord
) -> None:
    def list_members() -> list[str]:
        return [*map(str, ClusterConnection(account.connect(), describe_stack(account)).desired_members)]

    assert list_members() == [MEMBER_ENTRY]
    account.ec2.instances["i-1"].state = "terminated"  # A terminated instance has no address.
    with pytest.raises(CommandError, match="its output Listed cannot be found"):
        list_members()
    member.resources["Member"] = ResourceRecord("Custom::EtcdMember", "etcd/etcd-1@10.0.0.1")
    assert list_members() == [MEMBER_ENTRY]
    del member.resources["Member"]
    member.resources["NetworkInterface"] = ResourceRecord("AWS::EC2::NetworkInterface", "eni-1")
    account.ec2.interfaces = [{"NetworkInterfaceId": "eni-1", "PrivateIpAddress": "10.0.0.1"}]
    assert list_members() == [MEMBER_ENTRY]


@pytest.mark.parametrize(
    ("status", "has_cluster"),
    [
        *(
            (status, True)
            for status in ("UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_FAILED")
        ),
        *((status, False) for status in ("CREATE_IN_PROGRESS", "ROLLBACK_COMPLETE", "DELETE_IN_PROGRESS")),
        ("DELETE_FAILED", True),
    ],
)
def test_only_the_status_says_that_there_is_no_cluster(
    account: FakeAccount, root: StackRecord, status: str, *, has_cluster: bool
) -> None:
    root.status, root.resources = status, {}
    assert describe_stack(account).has_cluster == has_cluster
