"""Create roles in the playground, and find out which of a role's permissions its recorded calls have used.

The playground itself denies the calls that a role does not allow. This module helps to prove that a role allows no more
than it needs.

It knows only the rules that this project's policies use, and treats anything else in a policy as an error.
See https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

import boto3
from botocore.config import Config

from etcd_resize_cli.cloud.iam.operator_policies import build_shared_role_policy
from playground.client.account import PACKAGES_BUCKET
from playground.client.local import Playground
from playground.host.journal import Journal
from tests.support.checkout.doc_pages import read_code_samples

Context = Mapping[str, str | list[str]]

ADMINISTRATOR_POLICY = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}],
}
FUNCTIONS_BY_ROLE = {
    "Provider": "etcd-resize",
    "Inside": "etcd-inside",
    "Health": "etcd-health",
    "Maintenance": "etcd-upkeep",
    "Check": "etcd-check",
    "Network": "etcd-net",
}
"""The name of the function that has each role, without the stack's name as a prefix."""


@dataclass(frozen=True)
class Call:
    """One call of a function: the action as IAM names it, the resource's ARN, and the condition keys."""

    action: str
    resource: str
    context: Context


@dataclass(frozen=True)
class Grant:
    """One action on one resource, from a statement in a policy."""

    action: str
    resource: str
    conditions: tuple[tuple[str, str, tuple[str, ...]], ...] = ()
    """The operator, key and values of each condition. Every condition must hold for at least one of its values."""

    def covers(self, call: Call) -> bool:
        """Return whether the statement applies to the call."""
        return (
            call.action == self.action
            and _matches_wildcard(call.resource, self.resource)
            and all(
                _evaluate_condition(operator, call.context.get(key), values)
                for operator, key, values in self.conditions
            )
        )


@dataclass(frozen=True)
class Role:
    """The grants of a role's policies, including those from the policy of the stack's key."""

    name: str
    function: str
    """The ARN of the function with this role."""
    allowed: tuple[Grant, ...]
    denied: tuple[Grant, ...]

    @classmethod
    def from_stack(cls, playground: Playground, stack: str, name: str = "Provider") -> Self:
        """Load a role of the stack. ``name`` is a key of ``FUNCTIONS_BY_ROLE``."""
        physical = playground.get_physical_ids(stack)
        role = physical.get(f"Watch/{name}Role") or physical[f"{name}Role"]
        iam = playground.client("iam")
        documents = [
            iam.get_role_policy(RoleName=role, PolicyName=policy)["PolicyDocument"]
            for policy in iam.list_role_policies(RoleName=role)["PolicyNames"]
        ]
        for attached in iam.list_attached_role_policies(RoleName=role)["AttachedPolicies"]:
            version = iam.get_policy(PolicyArn=attached["PolicyArn"])["Policy"]["DefaultVersionId"]
            managed = iam.get_policy_version(PolicyArn=attached["PolicyArn"], VersionId=version)
            documents.append(managed["PolicyVersion"]["Document"])
        statements = [
            statement for document in documents for statement in _parse_policy(document)["Statement"]
        ]
        if "CertificatesKey" in physical:
            policy = playground.client("kms").get_key_policy(
                KeyId=physical["CertificatesKey"], PolicyName="default"
            )["Policy"]
            arn = iam.get_role(RoleName=role)["Role"]["Arn"]
            by_iam = [
                statement
                for statement in statements
                if statement["Action"] == "kms:Decrypt" and not statement["Resource"].endswith(":key/*")
            ]
            # The key's policy can delegate the decision to IAM.
            account = arn.replace(f":role/{role}", ":root")
            statements = [statement for statement in statements if statement not in by_iam] + [
                statement
                for statement in _parse_policy(policy)["Statement"]
                if (principal := statement.pop("Principal")["AWS"]) == arn
                or (by_iam and principal == account and statement["Action"] == "kms:Decrypt")
            ]
        grants = {
            effect: tuple(
                grant
                for statement in statements
                if statement["Effect"] == effect
                for grant in _expand_statement(statement)
            )
            for effect in ("Allow", "Deny")
        }
        function = (
            playground.get_outputs(stack)["Provider"].removesuffix("etcd-resize") + FUNCTIONS_BY_ROLE[name]
        )
        return cls(role, function, grants["Allow"], grants["Deny"])

    def find_allowing_grants(self, call: Call) -> list[Grant]:
        """Return the grants that allow the call, or an empty list if it is denied or nothing allows it."""
        by_code = {"lambda:SourceFunctionArn": self.function, "aws:ViaAWSService": "false"}
        from_code = Call(call.action, call.resource, {**call.context, **by_code})
        if any(grant.covers(from_code) for grant in self.denied):
            return []
        return [grant for grant in self.allowed if grant.covers(from_code)]

    def find_unused_grants(self, playground: Playground) -> set[Grant]:
        """Return the grants that none of the calls with this role has needed."""
        calls = read_aws_calls(playground, role=self.name)
        return {*self.allowed} - {grant for call in calls for grant in self.find_allowing_grants(call)}


def create_role(playground: Playground, name: str, policy: Mapping[str, Any]) -> str:
    """Create a role with this policy, or replace the policy of an existing role, and return the role's ARN."""
    iam = playground.client("iam")
    trust = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
    with suppress(iam.exceptions.EntityAlreadyExistsException):
        iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps({"Statement": [trust]}))
    iam.put_role_policy(RoleName=name, PolicyName=name, PolicyDocument=json.dumps(policy))
    return str(iam.get_role(RoleName=name)["Role"]["Arn"])


def read_operator_policy(name: str, stack_prefix: str, bucket: str) -> dict[str, Any]:
    """Return a policy that ``etcd-resize role --policy`` prints, with the manual's statement for a user's bucket."""
    (bucket_statement,) = read_code_samples("docs/reference/permissions.md", "json")
    policy = build_shared_role_policy(name, stack_prefix)
    bucket_statement = bucket_statement.replace("/my-folder", "").replace("my-bucket", bucket)
    policy["Statement"].append(json.loads(bucket_statement))
    return policy


def sign_in_as_operator(playground: Playground, policy: str, stack_prefix: str = "etcd") -> dict[str, str]:
    """Create a role with one of the manual's policies, and return the environment variables of its session."""
    role = f"{stack_prefix}-{policy}"
    create_role(playground, role, read_operator_policy(policy, stack_prefix, PACKAGES_BUCKET))
    return {"AWS_SESSION_TOKEN": f"role/{role}"}


def create_client(playground: Playground, service: str, role: str) -> Any:
    """Create a boto3 client that calls the playground with the permissions of a role."""
    return boto3.client(
        service,
        region_name=playground.region,
        endpoint_url=playground.endpoint,
        verify=str(playground.certificate_path),
        aws_access_key_id="playground",
        aws_secret_access_key="playground",
        aws_session_token=f"role/{role}",
        config=Config(proxies={}),
    )


def read_aws_calls(playground: Playground, since: float = 0, role: str = "") -> list[Call]:
    """Return the allowed calls of one role or of all roles, with one entry for each permission that a call has needed.

    ``since`` is in seconds since the epoch.
    """
    return [
        Call(**permission)
        for record in _read_call_records(playground)
        if record["at"] >= since and role in {"", record["role"]} and not record["denial"]
        for permission in record["permissions"]
    ]


def read_denials(playground: Playground, role: str) -> list[str]:
    """Return IAM's error message for each call with this role that was denied, even if the caller has ignored it."""
    records = _read_call_records(playground)
    return [record["denial"] for record in records if record["role"] == role and record["denial"]]


def _read_call_records(playground: Playground) -> list[dict[str, Any]]:
    return Journal(playground.directory / "cloud/calls.jsonl").read_records()


def _parse_policy(document: Any) -> Any:
    return json.loads(document) if isinstance(document, str) else document


def _expand_statement(statement: Mapping[str, Any]) -> list[Grant]:
    unknown = set(statement) - {"Sid", "Effect", "Action", "Resource", "Condition"}
    assert not unknown, unknown
    conditions = tuple(
        (operator, key, tuple(_ensure_list(values)))
        for operator, tests in statement.get("Condition", {}).items()
        for key, values in tests.items()
    )
    return [
        Grant(action, resource, conditions)
        for action in _ensure_list(statement["Action"])
        for resource in _ensure_list(statement["Resource"])
    ]


def _evaluate_condition(operator: str, actual: str | list[str] | None, expected: tuple[str, ...]) -> bool:
    if isinstance(actual, list):
        combine = all if operator.startswith("ForAllValues:") else any
        return combine(_evaluate_condition(operator, value, expected) for value in actual)
    if operator == "Null":
        return (actual is None) == (expected == ("true",))
    if operator == "ForAllValues:StringEquals" and actual is None:
        return True
    operators = {
        *("ArnEquals", "Bool", "ForAllValues:StringEquals", "ForAnyValue:StringEquals", "StringEquals"),
        "StringLike",
    }
    assert operator in operators, operator
    assert operator == "StringLike" or "*" not in expected, expected
    return actual is not None and any(_matches_wildcard(actual, pattern) for pattern in expected)


def _matches_wildcard(actual: str, pattern: str) -> bool:
    return bool(re.fullmatch(re.escape(pattern).replace(r"\*", ".*").replace(r"\?", "."), actual))


def _ensure_list(value: str | list[str]) -> list[str]:
    return [value] if isinstance(value, str) else value
