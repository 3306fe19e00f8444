"""Test that the command copes with the fields that AWS may omit."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_resize_cli.cloud.cloudformation import stack_failures, stacks
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.messages.failure_report import describe_leftover_bucket
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state import state_repair
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document

STACK = Stack("etcd", "arn:stack/etcd/1", "UPDATE_COMPLETE", {}, {})
WITH_BUCKET = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {}, {"SnapshotsBucket": "bucket"})
NOW = datetime.now(UTC)
EVENT = {"StackId": STACK.id, "StackName": STACK.name, "EventId": "1", "Timestamp": NOW}
"""An event with only the fields that CloudFormation always sends."""


def build_account(**responses: Document) -> Account:
    """Return an account that gives these responses, by operation."""
    account = FakeAccount()
    account.responses = responses
    return account.connect()


def test_without_resource_types_the_template_tells_whether_the_stack_is_a_cluster() -> None:
    account = build_account(
        get_template_summary={},
        get_template={"TemplateBody": "Resources: {Cluster: {Type: Custom::EtcdCluster}}"},
    )
    assert stacks.identify_stack(account, STACK).kind == StackKind.OWN_TEMPLATE
    account = build_account(
        get_template_summary={},
        get_template={"TemplateBody": "Resources: {A: {Type: B}} # Custom::EtcdCluster"},
    )
    assert stacks.identify_stack(account, STACK).kind == StackKind.UNRELATED


def test_a_failure_is_found_among_events_without_a_resource() -> None:
    failed = {**EVENT, "ResourceStatus": "CREATE_FAILED", "ResourceStatusReason": "denied"}
    begun = {**EVENT, "ResourceStatus": "CREATE_IN_PROGRESS", "PhysicalResourceId": STACK.id}
    client = build_account(
        describe_stack_events={"StackEvents": [failed, EVENT, begun]}, describe_events={}
    ).client("cloudformation")
    assert [failure.message for failure in stack_failures.find_last_failures(client, STACK.id)] == ["denied"]


def test_a_bucket_that_was_never_created_is_not_reported_as_left() -> None:
    skipped = {**EVENT, "ResourceType": "AWS::S3::Bucket", "ResourceStatus": "DELETE_SKIPPED"}
    assert not describe_leftover_bucket(
        build_account(describe_stack_events={"StackEvents": [skipped]}), STACK.id
    )


def test_a_pending_instance_is_listed_before_its_volume_is_attached() -> None:
    pending = {"InstanceId": "i-1", "State": {"Name": "pending"}, "LaunchTime": NOW}
    nested = f"{STACK.id.partition('/')[0]}/{STACK.name}-Member1-ABCDEF123456/1"
    pending["Tags"] = [{"Key": "aws:cloudformation:stack-id", "Value": nested}]
    page = {"Reservations": [{"Instances": [{**pending, "BlockDeviceMappings": [{"Ebs": {}}, {}]}]}]}
    assert members.list_owned_instance_ids(build_account(describe_instances=page), STACK) == ["i-1"]


def test_a_subnet_without_a_visible_route_table_is_not_taken_for_private() -> None:
    subnets = [
        {"SubnetId": name, "AvailabilityZoneId": "use1-az1", "AvailableIpAddressCount": 100} for name in "ab"
    ]
    tables = [{"RouteTableId": "bare"}, {"Associations": [{"SubnetId": "b"}], "Routes": []}]
    assert networks.choose_subnets(subnets, tables) == ["b"]


def test_a_repair_skips_a_member_whose_nested_stack_was_never_created() -> None:
    member = {"LogicalResourceId": "Member2", "ResourceType": "AWS::CloudFormation::Stack"}
    account = build_account(
        list_stack_resources={"StackResourceSummaries": [{**member, "ResourceStatus": "CREATE_FAILED"}]}
    )
    assert state_repair.StoredState(account, WITH_BUCKET)._cluster.desired_members == ()


def test_a_repair_says_that_ec2_has_forgotten_an_instance_or_an_image() -> None:
    account = build_account(describe_instances={"Reservations": []}, describe_images={"Images": []})
    stored = state_repair.StoredState(account, WITH_BUCKET)
    stored._cluster.settings_properties = {"ImageId": "ami-1"}
    with pytest.raises(
        CommandError, match="instance i-1 cannot be written again, because EC2 no longer describes it"
    ):
        stored._writer._describe_instance("i-1")
    with pytest.raises(CommandError, match="EC2 no longer shows the image ami-1"):
        stored._writer.rebuild_and_write_settings()
