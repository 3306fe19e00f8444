"""Build the IAM statements for CloudFormation and the functions, each limited to as few resources as possible.

This module does no I/O.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from scripts.service_role.names import (
    ARN_FORMATS,
    Scope,
    build_arn_pattern,
    does_pattern_cover,
    omit_partition,
    remove_redundant_patterns,
)
from scripts.service_role.needs import RequiredPermission, Resource
from scripts.service_role.reads import READ_PATTERNS_BY_TYPE, UNRESTRICTED_READ_PATTERNS_BY_TYPE

Statement = dict[str, Any]
Conditions = Mapping[str, Mapping[str, Any]]

PARENT_RESOURCE_TYPES = {
    "AWS::Lambda::Permission": "AWS::Lambda::Function",
    "AWS::Logs::MetricFilter": "AWS::Logs::LogGroup",
    "AWS::Route53::RecordSetGroup": "AWS::Route53::HostedZone",
    "AWS::S3::BucketPolicy": "AWS::S3::Bucket",
    "AWS::SNS::Subscription": "AWS::SNS::Topic",
}
"""The types whose permissions apply to a resource of another type, and that other type."""
UPLOAD_BUCKET_ARNS = (
    "arn:${AWS::Partition}:s3:::etcd-resize-${AWS::AccountId}-*/*",
    "arn:${AWS::Partition}:s3:::aws-sam-cli-managed-default-*/*",
)
"""The objects that `etcd-resize deploy` and `sam deploy` upload."""
BOUNDARY_PLACEHOLDER = "the permissions boundary of the functions"
"""The placeholder for the ARN of the permissions boundary, which depends on a parameter of role.yaml."""
BOUNDARY_CONDITION: Conditions = {"StringEquals": {"iam:PermissionsBoundary": BOUNDARY_PLACEHOLDER}}
CONDITIONS_BY_ACTION: Mapping[str, Conditions] = {
    "route53:ChangeResourceRecordSets": {
        "ForAllValues:StringEquals": {"route53:ChangeResourceRecordSetsRecordTypes": ["A", "SRV"]}
    },
    "iam:AttachRolePolicy": BOUNDARY_CONDITION,
    "iam:CreateRole": BOUNDARY_CONDITION,
    "iam:PutRolePermissionsBoundary": BOUNDARY_CONDITION,
    "iam:PutRolePolicy": BOUNDARY_CONDITION,
}
"""The conditions of individual actions. Without the boundary condition, a new role could be given any permission."""
FOREIGN_RESOURCES_BY_ACTION = {
    "ec2:ModifyVpcEndpoint": ("arn:${AWS::Partition}:ec2:*:${AWS::AccountId}:route-table/*",),
    "lambda:GetLayerVersion": ("arn:${AWS::Partition}:lambda:*:${AWS::AccountId}:layer:*",),
    "route53:GetChange": ("arn:${AWS::Partition}:route53:::change/*",),
    "s3:GetObject": UPLOAD_BUCKET_ARNS,
    "s3:GetObjectVersion": UPLOAD_BUCKET_ARNS,
}
"""The actions that apply to resources of a different type than the one that CloudFormation is handling."""
EXCLUDED_ACTIONS = {"iam:PassRole", "iam:DeleteRolePermissionsBoundary"}
"""The actions that are never generated. role.yaml.in lists the roles that may be passed, and nothing may remove the
boundary."""
OPTIONAL_READS = {"ec2:DescribeInstanceStatus", "s3:GetBucketDefaultStorageClass"}
"""The reads that AWS's schemas have gained since the last required revision of the role.

It is unknown whether AWS's handlers insist on them, so the playground demands them only if a test asks for that.
"""
STACK_TAG_CONDITION: Conditions = {"Null": {"aws:ResourceTag/aws:cloudformation:stack-id": "false"}}
"""The condition that limits an action to resources which CloudFormation has created.

The tag may be missing while a resource is being created. A security group rule never has it, and may belong to a
security group of the user.
"""

KEYS_OMITTED_FROM_BOUNDARY = {"aws:ResourceTag/etcd-resize:abandoned", "kms:EncryptionContext:aws:s3:arn"}
"""The condition keys that only the roles' own policies test, because the boundary has no room for another statement.

The boundary still limits these actions to the instances of members, and to the objects that it allows in S3.
"""

PARENT_NAME_FORMATS = {
    "AWS::Lambda::EventInvokeConfig": "{FunctionName}:{Qualifier}",
    "AWS::Lambda::Permission": "{FunctionName}",
    "AWS::Logs::MetricFilter": "{LogGroupName}",
    "AWS::S3::BucketPolicy": "{Bucket}",
}
"""For types that are part of another resource, the properties that name that resource."""


class PolicyBuilder:
    """A collector of permissions that merges actions with the same resources and conditions into one statement."""

    def __init__(self) -> None:
        self._resources: dict[tuple[str, str], set[str]] = {}
        """The allowed resources, by action and serialized conditions."""

    def allow(
        self, actions: Iterable[str], resources: Iterable[str], conditions: Conditions | None = None
    ) -> None:
        """Allow the actions on the resources, under the conditions."""
        for action in actions:
            self._resources.setdefault((action, json.dumps(conditions or {})), set()).update(resources)

    def build_statements(self) -> list[Statement]:
        """Return the merged statements, sorted by action.

        A permission is left out if another one without a condition covers it.
        """
        grouped: dict[tuple[tuple[str, ...], str], list[str]] = {}
        for (action, conditions), resources in sorted(self._resources.items()):
            if self._is_redundant(action, conditions):
                continue
            grouped.setdefault((remove_redundant_patterns(resources), conditions), []).append(action)
        return [
            {"Action": actions, "Resource": list(resources), "Condition": json.loads(conditions)}
            for (resources, conditions), actions in grouped.items()
        ]

    def _is_redundant(self, action: str, conditions: str) -> bool:
        """Return whether other permissions allow the action on all its resources, without a condition."""
        allowed = {
            resource
            for (pattern, other_conditions), resources in self._resources.items()
            if other_conditions == "{}" and (pattern, other_conditions) != (action, conditions)
            if does_pattern_cover(pattern, action)
            for resource in resources
        }
        return "*" in allowed or self._resources[action, conditions] <= allowed


def build_service_role_statements(
    permissions: Collection[RequiredPermission],
    scopes: Iterable[Scope],
    supports_resources: Callable[[str], bool],
    builder_type: type[PolicyBuilder] = PolicyBuilder,
    *,
    add_read_patterns: bool = False,
) -> list[Statement]:
    """Return the statements that grant CloudFormation the required permissions.

    ``supports_resources`` returns whether IAM can restrict an action to specific resources.
    """
    builder, arns_by_type = builder_type(), dict[str, set[str]]()
    for scope in scopes:
        for resource in scope.resources.values():
            if resource.type in ARN_FORMATS:
                arns_by_type.setdefault(resource.type, set()).add(build_arn_pattern(resource, scope))
    untagged_actions = {
        permission.action
        for permission in permissions
        if permission.is_needed_for_create or not permission.has_stack_tags
    }
    for permission in permissions:
        if permission.action in EXCLUDED_ACTIONS:
            continue
        if permission.action in FOREIGN_RESOURCES_BY_ACTION:
            builder.allow([permission.action], FOREIGN_RESOURCES_BY_ACTION[permission.action])
        if permission.action.startswith("ec2:") and supports_resources(permission.action):
            builder.allow(
                [permission.action],
                ["*"],
                None if permission.action in untagged_actions else STACK_TAG_CONDITION,
            )
        elif not supports_resources(permission.action):
            builder.allow([permission.action], ["*"])
        elif permission.action not in FOREIGN_RESOURCES_BY_ACTION:
            resource_type = (
                "AWS::Lambda::Function" if permission.type.startswith("Custom::") else permission.type
            )
            arns = arns_by_type.get(PARENT_RESOURCE_TYPES.get(resource_type, resource_type), {"*"})
            builder.allow([permission.action], arns, CONDITIONS_BY_ACTION.get(permission.action))
    _allow_read_patterns(builder, permissions if add_read_patterns else (), arns_by_type)
    return builder.build_statements()


def _allow_read_patterns(
    builder: PolicyBuilder, permissions: Iterable[RequiredPermission], arns_by_type: Mapping[str, set[str]]
) -> None:
    """Allow the patterns of each type of resource, in the policy that has the permissions of the type's own service."""
    for permission in permissions:
        if permission.type.lower().startswith(f"aws::{permission.action.partition(':')[0]}::"):
            builder.allow(
                READ_PATTERNS_BY_TYPE.get(permission.type, ()), arns_by_type.get(permission.type, ())
            )
            builder.allow(UNRESTRICTED_READ_PATTERNS_BY_TYPE.get(permission.type, ()), ["*"])


def group_permissions_by_type(permissions: Iterable[RequiredPermission]) -> dict[str, dict[str, Any]]:
    """Group the IAM actions by resource type and by operation, for the playground's permissions.json.

    The operations are ``create``, ``update`` and ``delete``. The entry of each type also has its ARN format, and
    says whether CloudFormation tags it.
    """
    entries: dict[str, dict[str, Any]] = {}
    for permission in sorted(permissions, key=lambda permission: (permission.type, permission.action)):
        if permission.action in {*EXCLUDED_ACTIONS, *FOREIGN_RESOURCES_BY_ACTION, *OPTIONAL_READS}:
            continue
        arn_format = ARN_FORMATS.get(PARENT_RESOURCE_TYPES.get(permission.type, permission.type), "").replace(
            "${AWS::AccountId}", "{account}"
        )
        arn_format = arn_format.replace("{}*", "{}").replace(
            "{}", PARENT_NAME_FORMATS.get(permission.type, "{name}")
        )
        arn_of_type = f"arn:aws:{arn_format}" if arn_format else "*"
        entry = entries.setdefault(permission.type, {"arn": arn_of_type, "tagged": permission.has_stack_tags})
        for handler in sorted(permission.handlers - {"read"}):
            entry.setdefault(handler, []).append(permission.action)
    return entries


def build_permissions_boundary_statements(
    scopes: Iterable[Scope], builder_type: type[PolicyBuilder] = PolicyBuilder
) -> list[Statement]:
    """Return the statements of the permissions boundary: everything that the functions' roles are allowed to do."""
    builder = builder_type()
    for scope in scopes:
        for resource in scope.resources.values():
            for statement in _find_function_role_grants(resource, scope):
                conditions = {
                    operator: {
                        key: _build_wildcard_patterns(scope, value)
                        for key, value in tests.items()
                        if key not in KEYS_OMITTED_FROM_BOUNDARY
                    }
                    for operator, tests in statement.get("Condition", {}).items()
                }
                builder.allow(
                    ensure_list(statement["Action"]),
                    [*map(omit_partition, _build_wildcard_patterns(scope, statement["Resource"]))],
                    _convert_to_string_like(conditions),
                )
    return builder.build_statements()


def _find_function_role_grants(resource: Resource, scope: Scope) -> Iterator[Mapping[str, Any]]:
    """Yield the IAM statements in a template resource that grant permissions to a Lambda function's role."""
    for statement in _find_allow_statements(resource.properties):
        if resource.type in {"AWS::IAM::Role", "AWS::IAM::ManagedPolicy"} and "Principal" not in statement:
            yield statement
        elif resource.type == "AWS::KMS::Key" and "Fn::GetAtt" in statement["Principal"]["AWS"]:
            # A key policy has * as resource.
            yield {
                **statement,
                "Resource": build_arn_pattern(resource, scope),
            }


def _find_allow_statements(value: Any) -> Iterator[Mapping[str, Any]]:
    """Yield all Allow statements that are nested in a value, including those inside ``Fn::If``."""
    if isinstance(value, Mapping) and value.get("Effect") == "Allow":
        yield value
    elif isinstance(value, Mapping):
        yield from (statement for inner in value.values() for statement in _find_allow_statements(inner))
    elif isinstance(value, list):
        yield from (statement for inner in value for statement in _find_allow_statements(inner))


def _build_wildcard_patterns(scope: Scope, value: Any) -> list[str]:
    """Return the IAM patterns for a value or a list of values, covering both branches of ``Fn::If``."""
    patterns = []
    for item in ensure_list(value):
        branches = item["Fn::If"][1:] if isinstance(item, Mapping) and "Fn::If" in item else [item]
        patterns += [
            scope.build_wildcard_pattern(branch) for branch in branches if branch != {"Ref": "AWS::NoValue"}
        ]
    return patterns


def _convert_to_string_like(conditions: Mapping[str, Any]) -> Conditions:
    """Replace the operator StringEquals with StringLike in IAM conditions whose values contain wildcards.

    StringEquals would treat a wildcard as a literal character.
    """
    return {
        operator.replace("StringEquals", "StringLike")
        if any("*" in value for values in tests.values() for value in values)
        else operator: tests
        for operator, tests in conditions.items()
    }


def ensure_list(value: Any) -> list[Any]:
    """Return an element of a policy as a list. IAM accepts a single value in the place of a list."""
    return value if isinstance(value, list) else [value]
