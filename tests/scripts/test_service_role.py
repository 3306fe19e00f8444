"""Check that role.yaml has the permissions that the templates need, and that IAM accepts its policies."""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pytest
import yaml

from etcd_resize_cli.cloud.iam.roles import get_bundled_role_revision, get_declared_role_revision
from etcd_resize_cli.templates import TemplateLoader
from scripts.history import LATEST_RELEASE, list_releases, read_release_files
from scripts.interface import files
from scripts.service_role import __main__ as service_role
from scripts.service_role import comparison
from scripts.service_role.names import Scope, does_pattern_cover
from scripts.service_role.needs import iter_template_resources
from scripts.service_role.statements import (
    build_permissions_boundary_statements,
    build_service_role_statements,
)
from tests.support.stacks.policy_evaluation import ACCOUNT, is_allowed, resolve_template

TEMPLATES = service_role.load_cluster_templates()
ROLE_TEMPLATE_TEXT = service_role.ROLE_TEMPLATE_FILE.read_text(encoding="utf-8")
RESOURCES_BY_ROLE = {
    file.stem: yaml.load(text, TemplateLoader)["Resources"]  # noqa: S506 - it is a safe loader
    for file, text in service_role.read_role_templates().items()
}
for_both_roles = pytest.mark.parametrize("role", RESOURCES_BY_ROLE)
MAX_POLICY_LENGTH = 6144
"""IAM's size limit for a managed policy
(https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html)."""


def _copy_templates_with_resource(
    logical_id: str, resource_type: str, **properties: object
) -> dict[str, Any]:
    templates = copy.deepcopy(TEMPLATES)
    templates["template.yaml"]["Resources"][logical_id] = {"Type": resource_type, "Properties": properties}
    return templates


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _get_policy_statements(resource: str, role: str = "role") -> list[dict[str, Any]]:
    return list(RESOURCES_BY_ROLE[role][resource]["Properties"]["PolicyDocument"]["Statement"])


def _get_allowed_actions(*policies: str, role: str = "role") -> set[str]:
    return {
        action
        for policy in policies
        for statement in _get_policy_statements(policy, role)
        if statement["Effect"] == "Allow"
        for action in as_list(statement["Action"])
    }


def test_role_has_the_permissions_that_the_templates_need() -> None:
    texts = service_role.read_role_templates()
    assert service_role.generate_role_templates(TEMPLATES, texts) == texts, "run make role"


def test_template_requires_the_revision_of_the_role() -> None:
    required = get_declared_role_revision(TEMPLATES[service_role.MAIN_TEMPLATE_NAME])
    assert required == max({*range(get_bundled_role_revision() + 1)} - service_role.OPTIONAL_REVISIONS), (
        "run make role"
    )
    newer = service_role.set_required_role_revision(
        "ServiceRoleRevision: 1}", "{Key: 'etcd-resize:revision', Value: '99'}"
    )
    assert newer == "ServiceRoleRevision: 99}"


def test_role_of_the_last_release_suffices_for_this_template() -> None:
    released_role = service_role.REVISION_PATTERN.search(read_release_files(LATEST_RELEASE)["role.yaml"])
    assert released_role

    template = files.load_template(files.read_checkout_files(), "template.yaml")
    assert get_declared_role_revision(template) <= int(released_role[1])


@pytest.mark.parametrize(
    ("templates", "action"),
    [
        (_copy_templates_with_resource("Queue", "AWS::SQS::Queue"), "sqs:CreateQueue"),
        (
            _copy_templates_with_resource("Logs", "AWS::S3::Bucket", LoggingConfiguration={}),
            "s3:PutBucketLogging",
        ),
        (
            _copy_templates_with_resource("Queue", "AWS::Lambda::Function", ReservedConcurrentExecutions=1),
            "lambda:PutFunctionConcurrency",
        ),
    ],
)
def test_a_new_resource_or_property_needs_a_new_revision(templates: Mapping[str, Any], action: str) -> None:
    assert action not in ROLE_TEMPLATE_TEXT
    texts = service_role.generate_role_templates(templates, service_role.read_role_templates())
    changed = texts[service_role.ROLE_TEMPLATE_FILE]
    assert action in changed
    assert (
        int(service_role.REVISION_PATTERN.search(changed)[1])
        == int(service_role.REVISION_PATTERN.search(ROLE_TEMPLATE_TEXT)[1]) + 1
    )  # type: ignore[index]


@pytest.mark.parametrize(
    ("action", "is_missing"),
    [("ec2:DescribeInstanceTopology", False), ("ec2:DescribeAddresses", True), ("ec2:RebootInstances", True)],
)
def test_comparison_names_a_new_permission_of_a_schema_unless_a_pattern_covers_it(
    action: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, is_missing: bool
) -> None:
    get_schema = service_role.get_resource_schema
    schema = copy.deepcopy(get_schema("AWS::EC2::Instance"))
    schema["handlers"]["create"]["permissions"].append(action)
    monkeypatch.setattr(
        service_role,
        "get_resource_schema",
        lambda name: schema if name == "AWS::EC2::Instance" else get_schema(name),
    )
    assert comparison.main() == is_missing
    expected = [f"{role}.yaml lacks {action} for AWS::EC2::Instance." for role in RESOURCES_BY_ROLE]
    assert re.findall(".* lacks .*", capsys.readouterr().out) == (expected if is_missing else [])


@pytest.mark.parametrize("name", ["Boundary", "Cluster", "Functions"])
def test_policies_are_not_too_long(name: str) -> None:
    """IAM counts a single action or resource as a list."""
    statements = [
        {**statement, **{key: as_list(statement[key]) for key in ("Action", "Resource")}}
        for statement in _get_policy_statements(name)
    ]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements}, separators=(",", ":"))
    text = re.sub(r'{"Fn::Sub":("[^"]+")}', r"\1", text)
    for variable, value in {"${AWS::AccountId}": "1" * 12, "${AWS::Partition}": "aws-us-gov"}.items():
        text = text.replace(variable, value)
    assert len(text) < MAX_POLICY_LENGTH


def _iter_allowed_actions(value: Any) -> Iterator[str]:
    """Yield the actions of all Allow statements that are nested anywhere in this value."""
    if isinstance(value, Mapping) and value.get("Effect") == "Allow":
        yield from as_list(value["Action"])
    elif isinstance(value, Mapping | list):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_allowed_actions(inner)


def test_boundary_allows_every_action_of_the_functions_roles() -> None:
    """Regression: without ec2:DescribeInstanceStatus, a stack with stopped instances got no final snapshot."""
    needed = {
        action
        for template in TEMPLATES.values()
        for resource in iter_template_resources(template)
        if resource.type in {"AWS::IAM::Role", "AWS::IAM::ManagedPolicy"}
        for part in ("Policies", "PolicyDocument")
        for action in _iter_allowed_actions(resource.properties.get(part, []))
    }
    assert "ec2:DescribeInstanceStatus" in needed
    assert needed <= _get_allowed_actions("Boundary")
    assert "kms:GenerateDataKey" in _get_allowed_actions("Boundary"), "only the policy of the key has it"


def _load_release_scopes(release: str) -> list[Scope]:
    """Return the scopes that resolve the resource names in the templates of an earlier release."""
    old = read_release_files(release)
    templates = {
        name: files.load_template(old, name) if name in old else {"Resources": {}} for name in TEMPLATES
    }
    if service_role.WATCH_TEMPLATE_NAME in old:
        return service_role.build_template_scopes(templates)
    return [
        Scope({resource.name: resource for resource in iter_template_resources(template)}, {})
        for template in templates.values()
    ]


def _find_denied_actions(statements: Iterable[Mapping[str, Any]], *policies: str) -> list[str]:
    """Return each action and resource that these statements allow, but the named policies of role.yaml do not."""
    allowed = [
        (action, _unwrap_sub(resource))
        for policy in policies
        for statement in _get_policy_statements(policy)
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
            does_pattern_cover(allowed_action, action) and does_pattern_cover(pattern, resource)
            for allowed_action, pattern in allowed
        )
    ]


@pytest.mark.parametrize("release", list_releases(since="0.2.0"))
def test_boundary_allows_what_the_functions_of_earlier_releases_do(release: str) -> None:
    """An existing stack gets the boundary first, and the new release after it."""
    statements = build_permissions_boundary_statements(_load_release_scopes(release))

    denied_actions = {entry.split()[0] for entry in _find_denied_actions(statements, "Boundary")}

    # The skeleton allows these in the stack's own partition, which the comparison of patterns cannot resolve.
    assert denied_actions <= service_role.SKELETON_BOUNDARY_ACTIONS


@pytest.mark.parametrize("release", list_releases(since="0.2.0"))
def test_role_can_delete_what_earlier_releases_have_created(release: str) -> None:
    """Regression: an update from release 0.2 left two schedules, a dashboard and an endpoint behind."""
    scopes = _load_release_scopes(release)
    deleting = [
        need for need in service_role.collect_required_permissions(scopes) if "delete" in need.handlers
    ]
    assert (
        _find_denied_actions(
            build_service_role_statements(deleting, scopes, service_role.supports_resource_restriction),
            "Cluster",
            "Functions",
        )
        == []
    )


def _is_allowed(action: str, resource: str, *, created_by_stack: bool, role: str = "role") -> bool:
    return any(
        any(does_pattern_cover(pattern, action) for pattern in as_list(statement["Action"]))
        and any(
            does_pattern_cover(_unwrap_sub(pattern), resource) for pattern in as_list(statement["Resource"])
        )
        and (created_by_stack or "Null" not in statement.get("Condition", {}))
        for name in ("Cluster", "Functions")
        for statement in _get_policy_statements(name, role)
        if statement["Effect"] == "Allow" and "Resource" in statement
    )


def _unwrap_sub(value: str | dict[str, str]) -> str:
    """Return the string itself, or the template string of an ``Fn::Sub``."""
    return value if isinstance(value, str) else value["Fn::Sub"]


@pytest.mark.parametrize("action", ["Put", "Get", "Update", "Delete"])
@for_both_roles
def test_role_sets_retries_of_function_by_its_qualified_arn(action: str, role: str) -> None:
    """Lambda requires the qualified ARN, and SAM sets the qualifier $LATEST."""
    function = "arn:${AWS::Partition}:lambda:*:${AWS::AccountId}:function:${Prefix}-etcd-resize"
    for arn in (function, f"{function}:$LATEST"):
        assert _is_allowed(f"lambda:{action}FunctionEventInvokeConfig", arn, created_by_stack=True, role=role)


@pytest.mark.parametrize("action", ["AuthorizeSecurityGroupIngress", "RevokeSecurityGroupIngress"])
@for_both_roles
def test_role_deletes_the_rule_that_join_has_added_to_a_security_group_of_the_user(
    action: str, role: str
) -> None:
    group = "arn:aws:ec2:eu-west-1:123456789012:security-group/sg-0123456789abcdef0"
    assert _is_allowed(f"ec2:{action}", group, created_by_stack=False, role=role)


@for_both_roles
def test_role_can_validate_aws_specific_parameter_types(role: str) -> None:
    """Otherwise, the first deployment ends with "User doesn't have permission to call ec2:DescribeImages"."""
    for name in ("Images", "SecurityGroups", "Subnets", "Vpcs"):
        assert _is_allowed(f"ec2:Describe{name}", "*", created_by_stack=False, role=role)


@for_both_roles
def test_role_can_read_each_property_of_a_function(role: str) -> None:
    """CloudFormation reads them all, also those that no template sets."""
    reading = service_role.get_resource_schema("AWS::Lambda::Function")["handlers"]["read"]["permissions"]
    function = "arn:${AWS::Partition}:lambda:*:${AWS::AccountId}:function:${Prefix}-etcd-resize"
    for action in (action for action in reading if action.startswith("lambda:")):
        assert _is_allowed(action, function, created_by_stack=True, role=role), action


MAX_LOGICAL_ID_LENGTH = 24
"""The longest logical ID that is not truncated in a generated name of 63 characters, of which it gets about half.

See https://github.com/aws-cloudformation/cloudformation-cli-java-plugin.
"""


def test_logical_ids_that_the_role_matches_are_not_truncated_in_generated_names() -> None:
    named = {"AWS::Events::Rule", "AWS::IAM::Role", "AWS::S3::Bucket"}
    names = [
        resource.name
        for template in TEMPLATES.values()
        for resource in iter_template_resources(template)
        if resource.type in named
    ]
    assert "ProviderRenewal" in names
    assert max(map(len, names)) <= MAX_LOGICAL_ID_LENGTH


@for_both_roles
def test_role_can_encrypt_volumes_with_a_key_of_the_user(role: str) -> None:
    """https://docs.aws.amazon.com/ebs/latest/userguide/ebs-encryption-requirements.html."""
    needed = ("CreateGrant", "Decrypt", "DescribeKey", "GenerateDataKeyWithoutPlaintext")
    assert {"kms:ReEncrypt*", *(f"kms:{action}" for action in needed)} <= _get_allowed_actions(
        "Cluster", role=role
    )


@pytest.mark.parametrize("action", ["kms:PutKeyPolicy", "kms:TagResource"])
def test_default_role_can_set_up_a_new_key_but_no_key_with_an_alias(action: str) -> None:
    statements = resolve_template("role.yaml", {}).evaluate(_get_policy_statements("Cluster"))
    assert is_allowed(statements, action, "*")
    key = f"arn:aws:kms:eu-west-1:{ACCOUNT}:key/1234abcd-12ab"
    assert not is_allowed(statements, action, key, {"kms:ResourceAliases": ["alias/billing"]})


def _resolve_role_statements(role: str) -> list[dict[str, Any]]:
    """Return the statements of all of a role's policies, for the prefix etcd."""
    resources = RESOURCES_BY_ROLE[role]
    documents = [policy["PolicyDocument"] for policy in resources["Role"]["Properties"]["Policies"]]
    documents += [
        resource["Properties"]["PolicyDocument"]
        for resource in resources.values()
        if "Roles" in resource["Properties"]
    ]

    evaluator = resolve_template(f"{role}.yaml", {"Prefix": "etcd", "Boundary": "boundary"})
    return [statement for document in documents for statement in evaluator.evaluate(document["Statement"])]


@for_both_roles
@pytest.mark.parametrize("action", ["lambda:ListTags", "lambda:TagResource", "lambda:UntagResource"])
def test_role_tags_only_the_layers_of_a_cluster(action: str, role: str) -> None:
    statements, layers = _resolve_role_statements(role), f"arn:aws:lambda:eu-west-1:{ACCOUNT}:layer"
    name = "etcdPackagesArm64" if role == "prefix-role" else "PackagesArm64"

    assert is_allowed(statements, action, f"{layers}:{name}")
    assert is_allowed(statements, action, f"{layers}:{name}:1")
    assert not is_allowed(statements, action, f"{layers}:billing")


@for_both_roles
@pytest.mark.parametrize(
    ("action", "resource", "attribute"),
    [
        ("ec2:TerminateInstances", "instance/i-1", "ec2:InstanceType"),
        ("ec2:TerminateInstances", "instance/i-1", "ec2:AvailabilityZone"),
        ("ec2:DeleteNetworkInterface", "network-interface/eni-1", "ec2:Vpc"),
        ("ec2:DeleteSecurityGroup", "security-group/sg-1", "ec2:Vpc"),
    ],
)
def test_role_deletes_a_resource_without_tags_only_if_ec2_no_longer_lists_it(
    action: str, resource: str, attribute: str, role: str
) -> None:
    """Regression: the tags vanish with the resource, so the deletion of its stack was denied."""
    statements, arn = _resolve_role_statements(role), f"arn:aws:ec2:eu-west-1:{ACCOUNT}:{resource}"

    assert is_allowed(statements, action, arn)
    assert not is_allowed(statements, action, arn, {attribute: "any"})


@for_both_roles
@pytest.mark.parametrize(
    ("service", "expected"),
    [("cloudformation.amazonaws.com", True), (None, True), ("lambda.amazonaws.com", False)],
)
def test_role_passes_itself_to_no_other_service_than_cloudformation(
    service: str | None, role: str, *, expected: bool
) -> None:
    name = "etcd-resize-etcd" if role == "prefix-role" else "etcd-resize"
    arn, context = f"arn:aws:iam::{ACCOUNT}:role/{name}", {"iam:PassedToService": service}

    assert is_allowed(_resolve_role_statements(role), "iam:PassRole", arn, context) == expected


@for_both_roles
@pytest.mark.parametrize("action", ["cloudformation:TagResource", "cloudformation:UntagResource"])
def test_role_can_tag_exactly_the_stacks_that_it_can_create(action: str, role: str) -> None:
    (statement,) = (
        entry for entry in _get_policy_statements("Functions", role) if action in as_list(entry["Action"])
    )
    assert "cloudformation:CreateStack" in statement["Action"]


@for_both_roles
def test_role_can_describe_all_alarms(role: str) -> None:
    """AWS denied a policy that was limited to the alarm names, with "DescribeAlarms on resource: null"."""
    assert _is_allowed("cloudwatch:DescribeAlarms", "*", created_by_stack=False, role=role)


def test_only_resources_that_cloudformation_tags_are_protected_by_its_tag() -> None:
    """Otherwise, CloudFormation could not delete what it has created."""
    actions = {
        action
        for name in ("Cluster", "Functions")
        for statement in _get_policy_statements(name)
        if "aws:cloudformation" in json.dumps(statement.get("Condition", {}))
        for action in statement["Action"]
    }
    assert "ec2:TerminateInstances" in actions
    needed = service_role.collect_required_permissions(service_role.build_template_scopes(TEMPLATES))
    types = {need.type for need in needed if need.action in actions}
    assert types == {"AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::SecurityGroup"}
    assert all(
        service_role.get_resource_schema(kind)["tagging"]["cloudFormationSystemTags"] for kind in types
    )


def test_role_cannot_escalate_its_privileges() -> None:
    assert "iam:DeleteRolePermissionsBoundary" not in ROLE_TEMPLATE_TEXT
    for statement in _get_policy_statements("Functions"):
        if "iam:PutRolePolicy" in statement["Action"]:
            assert "iam:PermissionsBoundary" in statement["Condition"]["StringEquals"]
        if any(action.startswith("iam:") for action in statement["Action"]):
            assert all("*-" in resource["Fn::Sub"] for resource in statement["Resource"]), (
                "neither this role nor its boundary"
            )
    passing = RESOURCES_BY_ROLE["role"]["Role"]["Properties"]["Policies"][0]["PolicyDocument"]["Statement"]
    assert all("iam:PassedToService" in json.dumps(statement) for statement in passing)


@for_both_roles
def test_role_cannot_delete_the_bucket_with_the_snapshots(role: str) -> None:
    assert not {"s3:DeleteBucket", "s3:DeleteObject", "s3:DeleteBucketPolicy"} & _get_allowed_actions(
        "Cluster", "Functions", role=role
    )
