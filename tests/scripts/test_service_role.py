"""role.yaml has the permissions that the templates need, and IAM accepts its policies."""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_resize_cli.deployment.service_roles import get_required_revision, revision
from etcd_resize_cli.templates import Loader
from scripts.interface import files
from scripts.service_role import __main__ as service_role
from scripts.service_role.names import Scope, covers
from scripts.service_role.needs import resources
from scripts.service_role.statements import of_functions, of_role

TEMPLATES = service_role.read()
TEXT = service_role.FILE.read_text(encoding="utf-8")
ROLE = yaml.load(TEXT, Loader)["Resources"]  # noqa: S506 - it is a safe loader
LONGEST_POLICY = 6144
"""https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html"""


def _with(name: str, kind: str, **properties: object) -> dict[str, Any]:
    templates = copy.deepcopy(TEMPLATES)
    templates["template.yaml"]["Resources"][name] = {"Type": kind, "Properties": properties}
    return templates


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _statements(resource: str) -> list[dict[str, Any]]:
    statements: list[dict[str, Any]] = ROLE[resource]["Properties"]["PolicyDocument"]["Statement"]
    return statements


def _actions(*names: str) -> set[str]:
    return {
        action
        for name in names
        for statement in _statements(name)
        if statement["Effect"] == "Allow"
        for action in as_list(statement["Action"])
    }


def test_role_has_the_permissions_that_the_templates_need() -> None:
    assert service_role.text(TEMPLATES, TEXT) == TEXT, "run make role"


def test_template_requires_the_revision_of_the_role() -> None:
    assert get_required_revision(TEMPLATES[service_role.MAIN]) == revision(), "run make role"
    newer = service_role.set_required_revision(
        "ServiceRoleRevision: 1}", "{Key: 'etcd-resize:revision', Value: '99'}"
    )
    assert newer == "ServiceRoleRevision: 99}"


@pytest.mark.parametrize("archive", files.releases(), ids=files.number)
def test_each_release_accepts_its_own_role_and_no_role_of_an_earlier_release(archive: Path) -> None:
    revisions = {
        path: int(match[1])
        for path in files.releases()
        if (match := service_role.REVISION.search(files.unpacked(path).get("role.yaml", "")))
    }
    required = get_required_revision(files.template(files.unpacked(archive), "template.yaml"))
    assert required <= revisions.get(archive, 0)
    assert all(earlier < required for earlier in revisions.values() if earlier < revisions.get(archive, 0))


@pytest.mark.parametrize(
    ("templates", "action"),
    [
        (_with("Topic", "AWS::SNS::Topic"), "sns:CreateTopic"),
        (_with("Logs", "AWS::S3::Bucket", LoggingConfiguration={}), "s3:PutBucketLogging"),
        (
            _with("Queue", "AWS::Lambda::Function", ReservedConcurrentExecutions=1),
            "lambda:PutFunctionConcurrency",
        ),
    ],
)
def test_a_new_resource_or_property_needs_a_new_revision(templates: Mapping[str, Any], action: str) -> None:
    assert action not in TEXT
    changed = service_role.text(templates, TEXT)
    assert action in changed
    assert int(service_role.REVISION.search(changed)[1]) == int(service_role.REVISION.search(TEXT)[1]) + 1  # type: ignore[index]


@pytest.mark.parametrize("name", ["Boundary", "Cluster", "Functions"])
def test_policies_are_not_too_long(name: str) -> None:
    """IAM counts a single action or resource as a list."""
    statements = [
        {**statement, **{key: as_list(statement[key]) for key in ("Action", "Resource")}}
        for statement in _statements(name)
    ]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements}, separators=(",", ":"))
    text = re.sub(r'{"Fn::Sub":("[^"]+")}', r"\1", text)
    for variable, value in {"${AWS::AccountId}": "1" * 12, "${AWS::Partition}": "aws-us-gov"}.items():
        text = text.replace(variable, value)
    assert len(text) < LONGEST_POLICY


def _functions_actions(value: Any) -> Iterator[str]:
    if isinstance(value, Mapping) and value.get("Effect") == "Allow":
        yield from as_list(value["Action"])
    elif isinstance(value, Mapping | list):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from _functions_actions(inner)


def test_boundary_allows_every_action_of_the_functions_roles() -> None:
    """Without ec2:DescribeInstanceStatus, a stack with stopped instances was deleted without a last snapshot."""
    needed = {
        action
        for template in TEMPLATES.values()
        for resource in resources(template)
        if resource.type in {"AWS::IAM::Role", "AWS::IAM::ManagedPolicy"}
        for part in ("Policies", "PolicyDocument")
        for action in _functions_actions(resource.properties.get(part, []))
    }
    assert "ec2:DescribeInstanceStatus" in needed
    assert needed <= _actions("Boundary")
    assert "kms:GenerateDataKey" in _actions("Boundary"), "only the policy of the key has it"


def _earlier(archive: Path) -> list[Scope]:
    """The names of the resources in the templates of an earlier release."""
    old = files.unpacked(archive)
    templates = {name: files.template(old, name) if name in old else {"Resources": {}} for name in TEMPLATES}
    if service_role.WATCH in old:
        return service_role.scopes(templates)
    return [
        Scope({resource.name: resource for resource in resources(template)}, {})
        for template in templates.values()
    ]


def _denied(statements: Iterable[Mapping[str, Any]], *policies: str) -> list[str]:
    """What these statements allow, and the policies of role.yaml do not."""
    allowed = [
        (action, _sub(resource))
        for policy in policies
        for statement in _statements(policy)
        if statement["Effect"] == "Allow"
        for action in as_list(statement["Action"])
        for resource in as_list(statement["Resource"])
    ]
    return [
        f"{action} {resource}"
        for statement in statements
        for action in statement["Action"]
        for resource in statement["Resource"]
        if not any(
            action == allowed_action and covers(pattern, resource) for allowed_action, pattern in allowed
        )
    ]


@pytest.mark.parametrize("archive", files.releases(), ids=files.number)
def test_boundary_allows_what_the_functions_of_earlier_releases_do(archive: Path) -> None:
    """An existing stack gets the boundary first, and the new release after it."""
    assert _denied(of_functions(_earlier(archive)), "Boundary") == []


@pytest.mark.parametrize("archive", files.releases(), ids=files.number)
def test_role_can_delete_what_earlier_releases_have_created(archive: Path) -> None:
    """An update from release 0.2 left two schedules, a dashboard and an endpoint."""
    scopes = _earlier(archive)
    deleting = [need for need in service_role.needed(scopes) if "delete" in need.handlers]
    assert _denied(of_role(deleting, scopes, service_role.takes), "Cluster", "Functions") == []


def _allows(action: str, resource: str, *, created_by_stack: bool) -> bool:
    return any(
        action in as_list(statement["Action"])
        and any(covers(_sub(pattern), resource) for pattern in as_list(statement["Resource"]))
        and (created_by_stack or "Null" not in statement.get("Condition", {}))
        for name in ("Cluster", "Functions")
        for statement in _statements(name)
        if statement["Effect"] == "Allow"
    )


def _sub(value: str | dict[str, str]) -> str:
    return value if isinstance(value, str) else value["Fn::Sub"]


@pytest.mark.parametrize("action", ["Put", "Get", "Update", "Delete"])
def test_role_sets_retries_of_function_by_its_qualified_arn(action: str) -> None:
    """Lambda demands the ARN with the qualifier, and SAM sets the qualifier $LATEST."""
    function = "arn:${AWS::Partition}:lambda:*:${AWS::AccountId}:function:etcd-etcd-resize"
    for arn in (function, f"{function}:$LATEST"):
        assert _allows(f"lambda:{action}FunctionEventInvokeConfig", arn, created_by_stack=True)


@pytest.mark.parametrize("action", ["AuthorizeSecurityGroupIngress", "RevokeSecurityGroupIngress"])
def test_role_deletes_the_rule_that_join_has_added_to_a_security_group_of_the_user(action: str) -> None:
    group = "arn:aws:ec2:eu-west-1:123456789012:security-group/sg-0123456789abcdef0"
    assert _allows(f"ec2:{action}", group, created_by_stack=False)


def test_role_looks_up_whether_the_values_of_parameters_exist() -> None:
    """Otherwise, the first deployment ends with "User doesn't have permission to call ec2:DescribeImages"."""
    assert {
        "ec2:DescribeImages",
        "ec2:DescribeSecurityGroups",
        "ec2:DescribeSubnets",
        "ec2:DescribeVpcs",
    } <= _actions("Cluster")


def test_role_can_read_each_property_of_a_function() -> None:
    """CloudFormation reads them all, also those that no template sets."""
    reading = service_role.schema("AWS::Lambda::Function")["handlers"]["read"]["permissions"]
    assert {action for action in reading if action.startswith("lambda:")} <= _actions("Functions")


LONGEST_LOGICAL_ID = 24
"""https://github.com/aws-cloudformation/cloudformation-cli-java-plugin: half of a name of 63 characters"""


def test_generated_names_have_the_whole_logical_id_by_which_the_role_knows_them() -> None:
    named = {"AWS::Events::Rule", "AWS::IAM::Role", "AWS::S3::Bucket"}
    names = [
        resource.name
        for template in TEMPLATES.values()
        for resource in resources(template)
        if resource.type in named
    ]
    assert "ProviderRenewal" in names
    assert max(map(len, names)) <= LONGEST_LOGICAL_ID


def test_role_can_encrypt_volumes_with_a_key_of_the_user() -> None:
    """https://docs.aws.amazon.com/ebs/latest/userguide/ebs-encryption-requirements.html."""
    needed = ("CreateGrant", "Decrypt", "DescribeKey", "GenerateDataKeyWithoutPlaintext")
    assert {"kms:ReEncrypt*", *(f"kms:{action}" for action in needed)} <= _actions("Cluster")


def test_role_describes_alarms_without_a_limit() -> None:
    """AWS has refused a policy for the names of the alarms: "DescribeAlarms on resource: null"."""
    assert _allows("cloudwatch:DescribeAlarms", "*", created_by_stack=False)


def test_only_resources_that_cloudformation_tags_are_protected_by_its_tag() -> None:
    """Otherwise, CloudFormation could not delete what it has created."""
    actions = {
        action
        for name in ("Cluster", "Functions")
        for statement in _statements(name)
        if "aws:cloudformation" in json.dumps(statement.get("Condition", {}))
        for action in statement["Action"]
    }
    assert "ec2:TerminateInstances" in actions
    needed = service_role.needed(service_role.scopes(TEMPLATES))
    types = {need.type for need in needed if need.action in actions}
    assert types == {"AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::SecurityGroup"}
    assert all(service_role.schema(kind)["tagging"]["cloudFormationSystemTags"] for kind in types)


def test_role_cannot_lift_its_own_limits() -> None:
    assert "iam:DeleteRolePermissionsBoundary" not in TEXT
    for statement in _statements("Functions"):
        if "iam:PutRolePolicy" in statement["Action"]:
            assert "iam:PermissionsBoundary" in statement["Condition"]["StringEquals"]
        if any(action.startswith("iam:") for action in statement["Action"]):
            assert all("*-" in resource["Fn::Sub"] for resource in statement["Resource"]), (
                "neither this role nor its boundary"
            )
    passing = ROLE["Role"]["Properties"]["Policies"][0]["PolicyDocument"]["Statement"]
    assert all("iam:PassedToService" in json.dumps(statement) for statement in passing)


def test_role_cannot_delete_the_bucket_with_the_snapshots() -> None:
    assert not {"s3:DeleteBucket", "s3:DeleteObject", "s3:DeleteBucketPolicy"} & _actions(
        "Cluster", "Functions"
    )
