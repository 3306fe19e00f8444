"""Test how resources that were deleted outside of CloudFormation are detected and removed from the template."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import format_tags
from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.aws.instances import PROVIDER_TAG, MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stack_kinds import REPAIR_METADATA_KEY
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import instance_power
from etcd_resize_cli.cloud.resource_inventory import (
    FUNCTION_TYPE,
    Inventory,
    StackResource,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from etcd_resize_cli.repair.stack import member_stacks, missing_resources, rollback
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.account.services.stacks import ResourceRecord
from tests.support.fakes.builders.situations import parse_situation

STACK_ARN_FORMAT = "arn:aws:cloudformation:eu-west-1:123456789012:stack/{}/1"
ROOT_STACK = Stack("etcd", STACK_ARN_FORMAT.format("etcd"), "UPDATE_COMPLETE", {}, {})
PROVIDER = StackResource(ROOT_STACK.id, "Provider", FUNCTION_TYPE, "etcd-etcd-resize", "UPDATE_FAILED")
CLUSTER = StackResource(ROOT_STACK.id, "Cluster", "Custom::EtcdCluster", "etcd", "DELETE_FAILED")


def create_failing_account(code: str, metadata: dict[str, Any]) -> Account:
    """Create an account whose stack has one function, and in which Lambda and S3 fail with this error code."""
    account = FakeAccount()
    definition = {"Properties": {"Code": {"S3Bucket": "uploads", "S3Key": "code.zip"}}}
    account.cloudformation.add_stack(
        ROOT_STACK.id,
        resources={"Provider": ResourceRecord(FUNCTION_TYPE, PROVIDER.physical_id, "UPDATE_FAILED")},
        template={"Resources": {"Provider": definition}, "Metadata": metadata},
    )
    account.responses = dict.fromkeys(("get_function_configuration", "list_objects_v2"), build_error(code))
    return account.connect()


@pytest.mark.parametrize("code", ["AccessDeniedException", "403", "TooManyRequestsException"])
def test_inaccessible_resource_is_not_reported_as_missing(code: str) -> None:
    """Otherwise, a repair would make CloudFormation delete the resource."""
    assert resource_inventory.take_inventory(create_failing_account(code, {}), ROOT_STACK) == Inventory(
        (PROVIDER,)
    )


@pytest.mark.parametrize(
    ("code", "advice"), [("NotFoundException", ["move to a new stack"]), ("AccessDeniedException", [])]
)
def test_permanently_deleted_kms_key_is_not_recreated(
    account: FakeAccount, code: str, advice: list[str]
) -> None:
    """A new key could not decrypt the certificate authority."""
    key = ResourceRecord(resource_inventory.KMS_KEY_TYPE, "1234")
    account.cloudformation.add_stack(ROOT_STACK.id, resources={"Key": key})
    account.responses["describe_key"] = build_error(code)
    problems = resource_inventory.take_inventory(account.connect(), ROOT_STACK).list_problems(
        ROOT_STACK.status
    )
    assert [problem.remedy.partition(" while")[0] + problem.command for problem in problems] == advice


def test_uploads_are_restored_before_resources_but_after_a_failed_rollback() -> None:
    inventory = resource_inventory.take_inventory(create_failing_account("404", {}), ROOT_STACK)
    assert [problem.command for problem in inventory.list_problems(ROOT_STACK.status)] == [
        "etcd-resize deploy",
        REPAIR_COMMAND,
    ]
    assert [problem.command for problem in inventory.list_problems(StackStatus.UPDATE_ROLLBACK_FAILED)] == [
        REPAIR_COMMAND,
        REPAIR_COMMAND,
    ]


def test_uploads_of_a_nested_stack_are_restored_where_its_parent_expects_them() -> None:
    nested = replace(ROOT_STACK, root_id=ROOT_STACK.id.replace(f"/{ROOT_STACK.name}/", "/platform/"))
    inventory = resource_inventory.take_inventory(create_failing_account("404", {}), nested)
    problem, _ = inventory.list_problems(nested.status)
    assert "If platform nests it by URL, run its upload.sh" in problem.remedy
    assert not problem.command


def test_interrupted_repair_is_reported() -> None:
    metadata = {REPAIR_METADATA_KEY: {"Template": "https://…", "Resources": {"Watch": STACK_RESOURCE_TYPE}}}
    (problem,) = resource_inventory.take_inventory(
        create_failing_account("403", metadata), ROOT_STACK
    ).list_problems(ROOT_STACK.status)
    assert (problem.text, problem.command) == ("somebody has deleted the nested stack Watch", REPAIR_COMMAND)


@pytest.mark.parametrize(
    "url",
    [
        "https://s3.eu-west-1.amazonaws.com/up.loads/etcd/a%20b.yaml",
        "https://s3.cn-north-1.amazonaws.com.cn/up.loads/etcd/a%20b.yaml",
        "https://up.loads.s3.eu-west-1.amazonaws.com/etcd/a%20b.yaml?versionId=1",
        "https://up.loads.s3.amazonaws.com/etcd/a%20b.yaml",
    ],
)
def test_bucket_and_key_are_parsed_from_each_template_url_format(url: str) -> None:
    assert resource_inventory.get_artifact_location({"Properties": {"TemplateURL": url}}) == (
        "up.loads",
        "etcd/a b.yaml",
    )


def test_reduced_template_replaces_references_with_last_known_values() -> None:
    def build_dependent_resource(
        token: object, image: object, text: str, **attributes: object
    ) -> dict[str, object]:
        return {
            "Type": "Custom::X",
            **attributes,
            "Properties": {"A": [token], "B": image, "C": {"Fn::Sub": text}},
        }

    arn = {"Fn::GetAtt": ["Provider", "Arn"]}
    template = {
        "Resources": {
            "Provider": {"Type": FUNCTION_TYPE},
            "Permission": {"Type": "AWS::Lambda::Permission", "Properties": {"FunctionName": arn}},
            "User": build_dependent_resource(
                arn, {"Ref": "ImageId"}, "${Provider} ${Other}", DependsOn=["Provider", "Other"]
            ),
        },
        "Outputs": {"Provider": {"Value": arn}},
    }
    values = {"Provider": "name", "Provider.Arn": "arn", "ImageId": "ami-1"}
    assert missing_resources.remove_resources_from_template(template, ["Provider"], values) == {
        "Resources": {"User": build_dependent_resource("arn", "ami-1", "name ${Other}", DependsOn=["Other"])},
        "Outputs": {"Provider": {"Value": "arn"}},
    }


def test_rollback_skips_only_failed_resources_that_cannot_be_rolled_back(account: FakeAccount) -> None:
    nested = StackResource(
        STACK_ARN_FORMAT.format("etcd-Watch-1"),
        "ClusterHealth",
        FUNCTION_TYPE,
        "etcd-etcd-health",
        "UPDATE_FAILED",
    )
    denied = StackResource(ROOT_STACK.id, "Inside", FUNCTION_TYPE, "etcd-etcd-inside", "UPDATE_FAILED")
    reasons = [("Inside", "AccessDenied"), ("ClusterHealth", "NoSuchKey"), ("Inside", "NoSuchKey")]
    account.responses["describe_stack_events"] = {
        "StackEvents": [{"LogicalResourceId": name, "ResourceStatusReason": text} for name, text in reasons]
    }
    inventory = Inventory((PROVIDER, CLUSTER, denied, nested), (PROVIDER,))
    assert rollback.find_resources_to_skip(account.connect(), inventory, ROOT_STACK) == [
        "Provider",
        "etcd-Watch-1.ClusterHealth",
    ]


HEALTHY_REPORT = {"state": "healthy", "members": [{"id": "1", "healthy": True}]}
LEFTOVER = MemberInstance("etcd-2", "10.0.0.2", "i-2", "running")


@pytest.mark.parametrize("change", ["it has joined", "an update has begun", "the cluster is degraded"])
def test_leftover_instance_stays_if_the_cluster_changes_during_the_confirmation(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    (repair,) = cluster_repair.plan_cluster_repairs(
        account.connect(), ROOT_STACK, parse_situation(HEALTHY_REPORT, [LEFTOVER])
    )
    joined = {"id": "2", "healthy": True, "name": "etcd-2", "endpoint": f"http://{LEFTOVER.address}:2379"}
    situation = {
        "it has joined": parse_situation({**HEALTHY_REPORT, "members": [joined]}, [LEFTOVER]),
        "an update has begun": parse_situation(HEALTHY_REPORT, [LEFTOVER], status="UPDATE_IN_PROGRESS"),
        "the cluster is degraded": parse_situation({**HEALTHY_REPORT, "state": "degraded"}, [LEFTOVER]),
    }[change]
    monkeypatch.setattr(cluster_repair, "get_stack", lambda *_: ROOT_STACK)
    monkeypatch.setattr(cluster_repair, "observe_cluster", lambda *_: situation)
    with pytest.raises(CommandError, match="so no instance was deleted"):
        repair.perform()
    assert account.calls == []


def test_leftover_instance_is_terminated_before_its_stack_is_deleted(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a policy kept CloudFormation from terminating the instance, its network interface would be left behind."""
    events = list[str]()
    stack = replace(ROOT_STACK, outputs={"Provider": "the-provider"})
    states = iter(["running", "shutting-down", "terminated"])

    def describe(_request: Document) -> dict[str, Any]:
        events.append(next(states))
        instance = {"State": {"Name": events[-1]}, "PrivateIpAddress": "10.0.0.2"}
        return {"Reservations": [{"Instances": [instance]}]}

    interfaces = [
        {"NetworkInterfaceId": f"eni-{number}", "PrivateIpAddress": f"10.0.0.{number}", "Status": "available"}
        for number in (2, 3)  # The other one belongs to a member whose instance is about to be launched.
    ]
    account.ec2.interfaces = [
        entry | {"Tags": format_tags({PROVIDER_TAG: "the-provider"})} for entry in interfaces
    ]
    account.responses = {
        "describe_instances": describe,
        "terminate_instances": lambda _: events.append("terminate"),
    }
    monkeypatch.setattr(instance_power, "disable_instance_protection", lambda *_: events.append("release"))
    monkeypatch.setattr(
        member_stacks, "delete_orphaned_member_stacks", lambda *_: events.append("delete the stack")
    )
    situation = parse_situation(HEALTHY_REPORT, [LEFTOVER])
    (repair,) = cluster_repair.plan_cluster_repairs(account.connect(), stack, situation)
    monkeypatch.setattr(cluster_repair, "get_stack", lambda *_: stack)
    monkeypatch.setattr(cluster_repair, "observe_cluster", lambda *_: situation)
    repair.perform()
    assert events == ["release", "running", "terminate", "shutting-down", "terminated", "delete the stack"]
    assert account.list_requests("delete_network_interface") == [{"NetworkInterfaceId": "eni-2"}]


@pytest.mark.parametrize("physical", ["Steps", "/aws/lambda/etcd-etcd-resize|Steps"])
@pytest.mark.parametrize(
    ("answer", "is_missing"),
    [
        ({"metricFilters": [{"filterName": "Steps"}]}, False),
        ({"metricFilters": [{"filterName": "StepsOfMyOwn"}]}, True),
        (ClientError({"Error": {"Code": "ResourceNotFoundException"}}, "DescribeMetricFilters"), True),
        (ClientError({"Error": {"Code": "AccessDeniedException"}}, "DescribeMetricFilters"), False),
    ],
)
def test_a_deleted_metric_filter_is_noticed(
    account: FakeAccount, physical: str, answer: object, *, is_missing: bool
) -> None:
    metric_filter = ResourceRecord("AWS::Logs::MetricFilter", physical)
    account.cloudformation.add_stack(ROOT_STACK.id, resources={"FailedSteps": metric_filter})
    account.responses["describe_metric_filters"] = answer
    missing = resource_inventory.take_inventory(account.connect(), ROOT_STACK).missing
    assert [part.logical_id for part in missing] == (["FailedSteps"] if is_missing else [])


@pytest.mark.parametrize(
    ("state", "text", "is_recreated"),
    [
        ("Disabled", "is disabled, so no snapshot can be read or stored", False),
        ("PendingDeletion", "and the snapshots with it", False),
        (None, "its snapshots cannot be read", True),
    ],
)
def test_lost_snapshot_key_is_left_to_a_repair(
    account: FakeAccount, state: str | None, text: str, *, is_recreated: bool
) -> None:
    key = ResourceRecord(resource_inventory.KMS_KEY_TYPE, "1234")
    account.cloudformation.add_stack(ROOT_STACK.id, resources={"SnapshotKey": key})
    description = {"KeyMetadata": {"KeyState": state, "DeletionDate": datetime(2030, 1, 1, tzinfo=UTC)}}
    account.responses["describe_key"] = description if state else build_error("NotFoundException")

    inventory = resource_inventory.take_inventory(account.connect(), ROOT_STACK)

    problems = inventory.list_problems(ROOT_STACK.status)
    assert text in problems[0].text
    assert {problem.command for problem in problems} == {REPAIR_COMMAND}
    assert [resource.logical_id for resource in inventory.missing] == ["SnapshotKey"] * is_recreated


def test_template_without_the_snapshot_key_keeps_the_old_arn_everywhere() -> None:
    """An empty ID would make the first update of a repair fail, or take the key from the bucket."""
    template = release_files.load_template()
    references = json.dumps(template, default=str).count("${SnapshotKey}")

    reduced = missing_resources.remove_resources_from_template(
        template, {"SnapshotKey"}, {"SnapshotKey": "1234"}
    )

    assert "SnapshotKey" not in reduced["Resources"]
    assert json.dumps(reduced, default=str).count(':key/1234"') == references > 0
