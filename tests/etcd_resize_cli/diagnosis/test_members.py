"""Test which instances count as those of a stack."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import ANY

import pytest

from etcd_resize.aws import STACK_ID_TAG, format_tags
from etcd_resize.aws.vpc import NetworkInterfaces
from etcd_resize.model.aws.instances import PROVIDER_TAG, MemberInstance
from etcd_resize.model.health.report import HealthReport, ReportedMember, StoredMember
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.repair.stack import member_stacks
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord

ARN = "arn:aws:cloudformation:eu-west-1:123456789012:stack/{}/1"
CREATED_AT = datetime(2026, 1, 1, tzinfo=UTC)
STACK = Stack(
    "etcd",
    ARN.format("etcd"),
    "UPDATE_COMPLETE",
    {"VpcId": "vpc-1"},
    {"Provider": "arn:provider"},
    created_at=CREATED_AT.timestamp(),
)
RECORD = StoredMember("etcd-1", "10.0.0.1", "i-own")


def describe_instance(instance_id: str, stack: str, **fields: Any) -> dict[str, Any]:
    """Describe an instance that has the tags of the member etcd-1, and that ``stack`` has created, if any."""
    tags = {"Name": "etcd-1", PROVIDER_TAG: "arn:provider"}
    if stack:
        tags |= {STACK_ID_TAG: ARN.format(stack), "aws:cloudformation:stack-name": stack}
    return {
        "InstanceId": instance_id,
        "State": {"Name": "running"},
        "LaunchTime": CREATED_AT + timedelta(hours=1),
        "PrivateIpAddress": "10.0.0.9",
        "VpcId": "vpc-1",
        "Tags": format_tags(tags),
        **fields,
    }


def build_account(*descriptions: Document) -> Account:
    """Return an account whose EC2 has instances with these descriptions."""
    account = FakeAccount()
    account.ec2.instances = {
        entry["InstanceId"]: InstanceRecord(details={"BlockDeviceMappings": []} | entry)
        for entry in descriptions
    }
    return account.connect()


OWN = describe_instance("i-own", "etcd-Member1-ABCDEF123456", PrivateIpAddress=RECORD.address)
FOREIGN_INSTANCES = {
    "restored by AWS Backup": describe_instance("i-foreign", ""),
    "copied in another stack": describe_instance("i-foreign", "copy"),
    "member of a stack that shares the functions": describe_instance(
        "i-foreign", "extra-Member-ABCDEF123456"
    ),
    "member of a stack with a longer name": describe_instance(
        "i-foreign", "etcd-Members-Member1-ABCDEF123456"
    ),
    "left by an earlier stack of this name, and started again": describe_instance(
        "i-foreign",
        "etcd-Member1-OLDOLD123456",
        BlockDeviceMappings=[{"Ebs": {"AttachTime": CREATED_AT - timedelta(days=1)}}],
    ),
}


@pytest.mark.parametrize("foreign", FOREIGN_INSTANCES.values(), ids=FOREIGN_INSTANCES)
def test_instance_with_the_tags_of_a_member_does_not_belong_to_the_stack(foreign: dict[str, Any]) -> None:
    account = build_account(OWN, foreign)
    assert [instance.id for instance in members.list_instances(account, STACK)] == ["i-own"]
    assert members.list_owned_instance_ids(account, STACK) == ["i-own"]
    account = build_account(*({**entry, "State": {"Name": "shutting-down"}} for entry in (OWN, foreign)))
    assert [instance.id for instance in members.list_terminating_instances(account, STACK)] == ["i-own"]


@pytest.mark.parametrize("tags", [{}, {"Name": "renamed", PROVIDER_TAG: "arn:provider"}])
def test_recorded_instance_belongs_to_its_member_whatever_its_tags_are(tags: dict[str, str]) -> None:
    account = build_account({**OWN, "Tags": format_tags(tags)})
    (instance,) = members.list_instances(account, STACK, managed=[RECORD])
    assert (instance.label, instance.has_provider_tag) == ("etcd-1 (i-own)", bool(tags))
    assert members.list_foreign_instances_at_addresses(account, STACK, [RECORD]) == []


@pytest.mark.parametrize(
    ("fields", "may_vote"),
    [
        ({}, True),
        ({"Tags": []}, True),
        (
            {
                "PrivateIpAddress": "10.0.0.9",
                "NetworkInterfaces": [{"PrivateIpAddresses": [{"PrivateIpAddress": RECORD.address}]}],
            },
            True,
        ),
        ({"PrivateIpAddress": "10.0.0.9"}, False),
        ({"VpcId": "vpc-2"}, False),
        ({"State": {"Name": "stopped"}}, False),
    ],
)
def test_foreign_instance_counts_only_if_it_can_answer_at_the_address_of_a_member(
    fields: dict[str, Any], *, may_vote: bool
) -> None:
    account = build_account(describe_instance("i-foreign", "", PrivateIpAddress=RECORD.address) | fields)
    foreign = members.list_foreign_instances_at_addresses(account, STACK, [RECORD])
    assert [instance.label for instance in foreign] == ["etcd-1 (i-foreign)"] * may_vote
    (own,) = members.list_instances(account, STACK, managed=[RECORD])
    assert (own.id, own.is_terminated) == ("i-own", True)


def test_status_shows_the_instance_of_another_stack_s_member_but_no_copy() -> None:
    reported = (
        ReportedMember(id="1", endpoint="https://10.0.0.1:2379"),
        ReportedMember(id="2", endpoint="https://10.0.0.2:2379"),
    )
    foreign = [
        MemberInstance("etcd-1", f"10.0.0.{number}", f"i-{number}", "running", is_own=False)
        for number in (1, 2, 3)
    ]
    situation = Situation(HealthReport(members=reported, managed=(RECORD,)), foreign_instances=foreign)
    assert [instance.id for instance in situation.displayed_instances] == ["i-2"]


def test_network_function_ignores_the_subnet_of_a_copy() -> None:
    own = OWN | {"SubnetId": "subnet-1"}
    copy = describe_instance("i-foreign", "", SubnetId="subnet-2")
    interfaces = NetworkInterfaces()
    interfaces._ec2 = build_account(own, copy).client("ec2")

    assert interfaces.find_member_subnets("arn:provider", STACK.id) == {"subnet-1"}


def test_only_a_member_stack_that_this_stack_has_dropped_and_unprotected_is_deleted(
    account: FakeAccount,
) -> None:
    ages = {"etcd-Member1-OLDOLD": -1, "etcd-Member1-NEWNEW": 1, "other-Member1-NEWNEW": 1}
    ages |= {"etcd-Member2-VOTING": 1, "etcd-Member3-LISTED": 1}
    for name, days in ages.items():
        created_at = CREATED_AT + timedelta(days=days)
        stack = account.cloudformation.add_stack(
            ARN.format(name), "DELETE_FAILED", details={"CreationTime": created_at}
        )
        account.ec2.instances[f"i-{name}"] = InstanceRecord(
            stack_id=stack.id,
            started_at=created_at.timestamp(),
            is_protected="VOTING" in name,
            details={"BlockDeviceMappings": []},
        )
    listed = ResourceRecord(STACK_TYPE, ARN.format("etcd-Member3-LISTED"))
    account.cloudformation.add_stack(STACK.id, resources={"Member3": listed})
    assert member_stacks.delete_orphaned_member_stacks(account.connect(), STACK)
    (request,) = account.list_requests("delete_stack")
    assert request == {
        "StackName": ARN.format("etcd-Member1-NEWNEW"),
        "DeletionMode": "STANDARD",
        "ClientRequestToken": ANY,
    }
