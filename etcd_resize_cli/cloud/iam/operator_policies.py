"""Build the operators' IAM policies from the command's list of permissions. This module does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any

from etcd_resize_cli.cloud.iam.role_prefixes import (
    DEFAULT_PREFIX,
    MAX_PREFIX_LENGTH,
    ROLE_STACK_NAME,
    RoleReach,
)
from etcd_resize_cli.cloud.iam.roles import PREFIX_TAG, format_role_name
from etcd_resize_cli.cloud.s3.uploads import format_upload_bucket_name
from etcd_resize_cli.cloud.session import permissions
from etcd_resize_cli.cloud.session.permissions import GRANTS_BY_POLICY, STACK_NAMES, Grant

Statement = dict[str, Any]

READ_ONLY_POLICY = "read-only"
ON_CALL_POLICY = "on-call"
MAX_MANAGED_POLICY_LENGTH = 6144
"""IAM's limit, without whitespace (https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html)."""
IMPORT_DENIAL: Statement = {
    "Effect": "Deny",
    "Action": ["cloudformation:CreateChangeSet"],
    "Resource": ["*"],
    "Condition": {"ForAnyValue:StringLike": {"cloudformation:ImportResourceTypes": "*"}},
}
"""An imported hosted zone would be at the service role's mercy, because IAM cannot tell the zones apart."""
ABBREVIATIONS = {
    "cloudformation:*ChangeSet": ("Create", "Delete", "Describe", "Execute"),
    "cloudformation:Describe*Events": ("", "Stack"),
    "ec2:AuthorizeSecurityGroup*": ("Egress", "Ingress"),
    "ec2:DescribeInstanceType*": ("Offerings", "s"),
}
"""The patterns that match only actions of the on-call policy, each with the texts for which its wildcard stands."""
SAM_FOLDERS = f"{permissions.SAM_BUCKET}/{DEFAULT_PREFIX}*/*"
"""The folders of the default prefix in sam's own bucket. The roles of other prefixes cannot read that bucket."""
SAM_FOLDER_STATEMENTS: list[Statement] = [
    {
        "Effect": "Allow",
        "Action": ["s3:ListBucket"],
        "Resource": [permissions.SAM_BUCKET],
        "Condition": {"StringLike": {"s3:prefix": f"{DEFAULT_PREFIX}*/*"}},
    },
    # The wildcard in the bucket's name also matches a parent folder, as in billing/etcd/.
    {
        "Effect": "Deny",
        "Action": ["s3:GetObject", "s3:PutObject"],
        "Resource": [f"{permissions.SAM_BUCKET}/*/{DEFAULT_PREFIX}*/*"],
    },
]


def build_shared_role_policy(name: str, stack: str) -> dict[str, Any]:
    """Return an operator's policy for the stacks that use the whole-account role, and begin with ``stack``."""
    statements = _merge_grants(GRANTS_BY_POLICY[name], stack[:MAX_PREFIX_LENGTH])
    return _build_document(name, [*statements, *_deny_changes_of_role_stacks(statements, stack)])


def _deny_changes_of_role_stacks(statements: list[Statement], prefix: str) -> list[Statement]:
    """Return the denial that protects the service roles' stacks, if the prefix matches them, as ``etcd`` does."""
    changes = {
        f"{verb[0]}*"
        for statement in statements
        for action in statement["Action"]
        if (verb := re.match(r"cloudformation:(?!Describe|Get|List)[A-Z][a-z]+", action))
    }
    if not (changes and ROLE_STACK_NAME.startswith(prefix)):
        return []

    stacks = [f"arn:*:cloudformation:*:*:stack/{ROLE_STACK_NAME}*"]
    return [{"Effect": "Deny", "Action": sorted(changes), "Resource": stacks}]


def build_prefix_role_policy(name: str, reach: RoleReach) -> dict[str, Any]:
    """Return an operator's policy for the stacks that use the service role of a prefix."""
    grants = [_confine_grant(grant, reach) for grant in GRANTS_BY_POLICY[name]]
    statements = _merge_grants(grants, reach.prefix)

    if reach.prefix == DEFAULT_PREFIX:
        statements += SAM_FOLDER_STATEMENTS
    if name != READ_ONLY_POLICY:
        statements += _deny_changes_of_role_stacks(statements, reach.prefix)
        statements += [*_merge_grants(_grant_named_resources(reach), reach.prefix), IMPORT_DENIAL]
    return _build_document(name, statements)


def list_allowing_statements(document: dict[str, Any], action: str) -> list[Statement]:
    """Return the statements of a policy that allow an action."""
    return [
        statement
        for statement in document["Statement"]
        if statement["Effect"] == "Allow"
        and any(fnmatchcase(action, pattern) for pattern in statement["Action"])
    ]


def fits_into_managed_policy(document: object) -> bool:
    """Return whether IAM accepts a policy of this size as a managed policy."""
    return len(json.dumps(document, separators=(",", ":"))) <= MAX_MANAGED_POLICY_LENGTH


def _build_document(name: str, statements: list[Statement]) -> dict[str, Any]:
    """Return a policy document. Only the on-call policy is compacted, because that makes a policy harder to read."""
    if name == ON_CALL_POLICY:
        statements = _combine_statements_across_services(statements)
        statements = [_abbreviate_actions(statement) for statement in statements]
    return {"Version": "2012-10-17", "Statement": statements}


def _combine_statements_across_services(statements: list[Statement]) -> list[Statement]:
    """Shorten a policy by combining unconditional statements that name the resources of different services.

    This grants nothing new, because IAM checks each of these actions only on the resources of its own service. S3's
    statements stay separate, because the key of an object could imitate the ARN of another service.
    """
    combined: list[Statement] = []
    separate: list[Statement] = []
    for statement in statements:
        services = _list_services(statement)
        is_restricted = statement["Effect"] == "Deny" or "Condition" in statement
        if is_restricted or "*" in statement["Resource"] or "s3" in services:
            separate.append(statement)
        elif target := next(
            (other for other in combined if services.isdisjoint(_list_services(other))), None
        ):
            target.update({key: [*target[key], *statement[key]] for key in ("Action", "Resource")})
        else:
            combined.append(dict(statement))

    return [*combined, *separate]


def _abbreviate_actions(statement: Statement) -> Statement:
    """Replace each group of actions in ``ABBREVIATIONS`` with its pattern, if the statement has all of them."""
    actions = statement["Action"]
    for pattern, names in ABBREVIATIONS.items():
        group = {pattern.replace("*", name) for name in names}
        if group.issubset(actions):
            actions = sorted({pattern, *actions} - group)
    return statement | {"Action": actions}


def _list_services(statement: Statement) -> set[str]:
    return {action.partition(":")[0] for action in statement["Action"]}


def _confine_grant(grant: Grant, reach: RoleReach) -> Grant:
    """Replace the resources that all stacks share with those of the prefix, and add the prefix's conditions."""
    uploads = f"arn:*:s3:::{format_upload_bucket_name(reach.account_id, '*', reach.prefix)}"
    uses_sam_bucket = reach.prefix == DEFAULT_PREFIX
    verifies_sam_stack = uses_sam_bucket and grant is permissions.VERIFICATION_OF_SAM_STACK

    replacements = {
        permissions.SAM_STACK: permissions.SAM_STACK if verifies_sam_stack else "",
        permissions.SAM_BUCKET: "",
        permissions.SAM_FILES: SAM_FOLDERS if uses_sam_bucket else "",
        permissions.SERVICE_ROLE: f"arn:*:iam::*:role/{format_role_name(reach.prefix)}",
        **dict.fromkeys(permissions.LAYERS, f"arn:*:lambda:*:*:layer:{reach.prefix}*"),
        # Whoever may invoke the provider function controls the cluster, so one pattern saves room and loses nothing.
        **{
            f"{permissions.FUNCTION}-{name}": f"{permissions.FUNCTION}-*"
            for name in ("check", "inside", "resize", "upkeep")
        },
        # The files that sam uploads have no suffix.
        **dict.fromkeys((permissions.UPLOAD_BUCKET, *permissions.UPLOADED_FILES), uploads),
    }
    resources = (replacements.get(resource, resource) for resource in grant.resources)

    condition = dict(grant.condition)
    if "kms:EnableKey" in grant.actions.split():
        condition["StringEquals"] = {f"aws:ResourceTag/{PREFIX_TAG}": reach.prefix}
    if "route53:ChangeResourceRecordSets" in grant.actions.split():
        condition["ForAllValues:StringLike"] = {
            "route53:ChangeResourceRecordSetsNormalizedRecordNames": reach.list_record_name_patterns()
        }

    return replace(grant, resources=tuple(filter(None, resources)), condition=condition)


def _grant_named_resources(reach: RoleReach) -> Iterator[Grant]:
    """Yield the permissions to read the buckets and secrets that the parameters of the prefix's role name."""
    objects = reach.list_named_object_patterns()
    locations = [*objects, *(pattern.partition("/")[0] for pattern in objects)]
    yield Grant(
        "read a snapshot", "s3:GetObject s3:ListBucket", tuple(f"arn:*:s3:::{name}" for name in locations)
    )
    if buckets := reach.named.get("Buckets", ()):
        # With S3 Bucket Keys, the context names the bucket instead of the object.
        names = {
            *(f"{location}/*" for location in buckets),
            *(location.partition("/")[0] for location in buckets),
        }
        contexts = [f"arn:*:s3:::{name}" for name in sorted(names)]
        yield Grant(
            "decrypt a snapshot",
            "kms:Decrypt",
            condition={"StringLike": {"kms:EncryptionContext:aws:s3:arn": contexts}},
        )
    yield Grant(
        "read a password",
        "secretsmanager:GetSecretValue",
        tuple(f"arn:*:secretsmanager:*:*:secret:{name}-??????" for name in reach.named.get("Secrets", ())),
    )


def _merge_grants(grants: Iterable[Grant], prefix: str) -> list[Statement]:
    """Return one statement for each combination of resources and conditions, for stacks that begin with ``prefix``."""
    resources_by_permission: dict[tuple[str, str], set[str]] = {}
    for grant in grants:
        for action in grant.actions.split() if grant.resources else ():
            resources_by_permission.setdefault((action, json.dumps(grant.condition)), set()).update(
                grant.resources
            )

    statements: dict[tuple[str, ...], Statement] = {}
    for (action, condition), resources in sorted(resources_by_permission.items()):
        if f"{permissions.FUNCTION}-*" in resources:
            resources.discard(f"{permissions.FUNCTION}-health")
        statement: Statement = {"Effect": "Allow", "Action": [], "Resource": sorted(resources)}
        if condition != "{}":
            statement["Condition"] = json.loads(condition)
        statements.setdefault((condition, *sorted(resources)), statement)["Action"].append(action)

    return [_insert_prefix(statement, prefix) for statement in statements.values()]


def _insert_prefix(value: Any, prefix: str) -> Any:
    """Replace the placeholder ``STACK_NAMES`` in all strings of a statement. The names of buckets are in lowercase."""
    if isinstance(value, str):
        return value.replace(STACK_NAMES, f"{prefix.lower() if ':s3:::' in value else prefix}*")
    if isinstance(value, list):
        return [_insert_prefix(item, prefix) for item in value]
    return {key: _insert_prefix(item, prefix) for key, item in value.items()}
