"""Parts of a stack that somebody has deleted: how they are found, and the template that forgets them."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import REPAIR
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.stacks import STUCK, Stack
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import Instance, Situation
from etcd_resize_cli.repair import last_snapshot, parts, recreating, remedies
from etcd_resize_cli.repair.parts import FUNCTION, UNFINISHED, Inventory, Part

ARN = "arn:aws:cloudformation:eu-west-1:123456789012:stack/{}/1"
ROOT = Stack("etcd", ARN.format("etcd"), "UPDATE_COMPLETE", {}, {})
PROVIDER = Part(ROOT.id, "Provider", FUNCTION, "etcd-etcd-resize", "UPDATE_FAILED")
CLUSTER = Part(ROOT.id, "Cluster", "Custom::EtcdCluster", "etcd", "DELETE_FAILED")


def account_that_answers(code: str, metadata: dict[str, Any]) -> Mock:
    """Its stack has one function. Lambda and S3 answer with this error."""
    account = Mock()
    client, error = account.client(), ClientError({"Error": {"Code": code}}, "Look")
    listed = {"LogicalResourceId": "Provider", "ResourceType": FUNCTION, "ResourceStatus": "UPDATE_FAILED"}
    client.get_paginator().paginate.return_value = [
        {"StackResourceSummaries": [{**listed, "PhysicalResourceId": PROVIDER.physical}]}
    ]
    resources = {"Provider": {"Properties": {"Code": {"S3Bucket": "uploads", "S3Key": "code.zip"}}}}
    client.get_template.return_value = {"TemplateBody": {"Resources": resources, "Metadata": metadata}}
    client.get_function_configuration.side_effect = client.head_object.side_effect = error
    return account


@pytest.mark.parametrize("code", ["AccessDeniedException", "403", "TooManyRequestsException"])
def test_what_the_user_cannot_look_at_is_not_missing(code: str) -> None:
    """A repair would make CloudFormation delete it."""
    assert parts.inventory(account_that_answers(code, {}), ROOT) == Inventory((PROVIDER,))


@pytest.mark.parametrize(
    ("code", "advice"), [("NotFoundException", ["move to a new stack"]), ("AccessDeniedException", [])]
)
def test_a_key_that_is_deleted_for_good_is_not_created_again(code: str, advice: list[str]) -> None:
    """A new key would not open the certificate authority."""
    account = account_that_answers("403", {})
    key = {"LogicalResourceId": "Key", "ResourceType": parts.KEY, "ResourceStatus": "CREATE_COMPLETE"}
    account.client().get_paginator().paginate.return_value = [
        {"StackResourceSummaries": [{**key, "PhysicalResourceId": "1234"}]}
    ]
    account.client().describe_key.side_effect = ClientError({"Error": {"Code": code}}, "DescribeKey")
    problems = parts.inventory(account, ROOT).problems(ROOT.status)
    assert [problem.remedy.partition(" while")[0] + problem.command for problem in problems] == advice


def test_uploads_come_back_before_the_parts_but_after_a_rollback() -> None:
    inventory = parts.inventory(account_that_answers("404", {}), ROOT)
    assert [problem.command for problem in inventory.problems(ROOT.status)] == ["etcd-resize deploy", REPAIR]
    assert [problem.command for problem in inventory.problems(STUCK)] == [REPAIR, REPAIR]


def test_a_repair_that_was_interrupted_is_named() -> None:
    note = {UNFINISHED: {"Template": "https://…", "Resources": {"Watch": STACK}}}
    (problem,) = parts.inventory(account_that_answers("403", note), ROOT).problems(ROOT.status)
    assert (problem.text, problem.command) == ("somebody has deleted the nested stack Watch", REPAIR)


@pytest.mark.parametrize(
    "url",
    [
        "https://s3.eu-west-1.amazonaws.com/up.loads/etcd/a%20b.yaml",
        "https://s3.cn-north-1.amazonaws.com.cn/up.loads/etcd/a%20b.yaml",
        "https://up.loads.s3.eu-west-1.amazonaws.com/etcd/a%20b.yaml?versionId=1",
        "https://up.loads.s3.amazonaws.com/etcd/a%20b.yaml",
    ],
)
def test_each_form_of_a_template_url_names_its_object(url: str) -> None:
    assert parts.upload_of({"Properties": {"TemplateURL": url}}) == ("up.loads", "etcd/a b.yaml")


def test_the_reduced_template_has_the_last_values_in_place_of_references() -> None:
    def user(token: object, image: object, text: str, **more: object) -> dict[str, object]:
        return {"Type": "Custom::X", **more, "Properties": {"A": [token], "B": image, "C": {"Fn::Sub": text}}}

    arn = {"Fn::GetAtt": ["Provider", "Arn"]}
    template = {
        "Resources": {
            "Provider": {"Type": FUNCTION},
            "Permission": {"Type": "AWS::Lambda::Permission", "Properties": {"FunctionName": arn}},
            "User": user(arn, {"Ref": "ImageId"}, "${Provider} ${Other}", DependsOn=["Provider", "Other"]),
        },
        "Outputs": {"Provider": {"Value": arn}},
    }
    values = {"Provider": "name", "Provider.Arn": "arn", "ImageId": "ami-1"}
    assert recreating.without(template, ["Provider"], values) == {
        "Resources": {"User": user("arn", "ami-1", "name ${Other}", DependsOn=["Other"])},
        "Outputs": {"Provider": {"Value": "arn"}},
    }


def test_a_rollback_skips_only_what_has_failed_and_cannot_go_back() -> None:
    nested = Part(ARN.format("etcd-Watch-1"), "ClusterHealth", FUNCTION, "etcd-etcd-health", "UPDATE_FAILED")
    denied = Part(ROOT.id, "Inside", FUNCTION, "etcd-etcd-inside", "UPDATE_FAILED")
    reasons = [("Inside", "AccessDenied"), ("ClusterHealth", "NoSuchKey"), ("Inside", "NoSuchKey")]
    account = Mock()
    account.client().get_paginator().paginate.return_value = [
        {"StackEvents": [{"LogicalResourceId": name, "ResourceStatusReason": text} for name, text in reasons]}
    ]
    inventory = Inventory((PROVIDER, CLUSTER, denied, nested), (PROVIDER,))
    assert recreating.skipped(account, inventory, ROOT) == ["Provider", "etcd-Watch-1.ClusterHealth"]


@pytest.mark.parametrize(("left", "refused"), [((CLUSTER,), True), ((CLUSTER, PROVIDER), False), ((), False)])
def test_a_deletion_is_not_repeated_if_it_has_left_the_data_without_the_functions(
    left: tuple[Part, ...], *, refused: bool
) -> None:
    assert bool(last_snapshot.missing_obstacle(Inventory(left), "DELETE_FAILED")) == refused


def test_a_left_over_instance_ends_before_its_stack_deletes_its_network_interface(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If a policy keeps CloudFormation from terminating it, the stack would leave the interface behind."""
    account, happened = Mock(), list[str]()
    states = iter(["shutting-down", "terminated"])

    def describe() -> dict[str, Any]:
        happened.append(next(states))
        return {"Reservations": [{"Instances": [{"State": {"Name": happened[-1]}}]}]}

    account.client().get_paginator().paginate = lambda **_: [describe()]
    account.client().terminate_instances = lambda **_: happened.append("terminate")
    monkeypatch.setattr("time.sleep", lambda _: None)
    monkeypatch.setattr(members, "release", lambda *_: happened.append("release"))
    monkeypatch.setattr(members, "delete_left_over", lambda *_: happened.append("delete the stack"))
    left = Instance("etcd-2", "10.0.0.2", "i-2", "running")
    (repair,) = remedies.repairs(account, ROOT, Situation({"state": "healthy"}, [left]))
    repair.make()
    assert happened == ["release", "terminate", "shutting-down", "terminated", "delete the stack"]


@pytest.mark.parametrize("physical", ["Steps", "/aws/lambda/etcd-etcd-resize|Steps"])
@pytest.mark.parametrize(
    ("answer", "is_missing"),
    [
        ([{"metricFilters": [{"filterName": "Steps"}]}], False),
        ([{"metricFilters": [{"filterName": "StepsOfMyOwn"}]}], True),
        (ClientError({"Error": {"Code": "ResourceNotFoundException"}}, "DescribeMetricFilters"), True),
        (ClientError({"Error": {"Code": "AccessDeniedException"}}, "DescribeMetricFilters"), False),
    ],
)
def test_a_deleted_metric_filter_is_noticed(physical: str, answer: object, *, is_missing: bool) -> None:
    kind, account = "AWS::Logs::MetricFilter", Mock()
    listed = {"LogicalResourceId": "FailedSteps", "ResourceType": kind, "ResourceStatus": "CREATE_COMPLETE"}
    resources = [{"StackResourceSummaries": [{**listed, "PhysicalResourceId": physical}]}]
    account.client().get_paginator().paginate.side_effect = [resources, answer]
    account.client().get_template.return_value = {"TemplateBody": {"Resources": {}}}
    missing = parts.inventory(account, ROOT).missing
    assert [part.logical for part in missing] == (["FailedSteps"] if is_missing else [])
