"""Decide whether a role may make a request, as IAM does.

A request must be allowed by the role's own policies and by its permissions boundary. The use of a KMS key must also be
allowed by the key's policy, and the use of another account's bucket by the bucket's policy. The current version of
each policy applies at once. See
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_evaluation-logic.html.

The session token of a request identifies its role. Each Lambda function gets a token for its execution role, and the
token ``role/NAME`` stands for a user who has assumed the role NAME. All other callers are administrators.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from playground.server import internals
from playground.server.iam import denials
from playground.server.internals import Record
from playground.server.s3.encryption import find_kms_key

BOUNDARY_PROPERTY = "PermissionsBoundary"
USER_TOKEN_PREFIX = "role/"  # noqa: S105 - not a secret


@dataclass(frozen=True)
class Permission:
    """One action on one resource that a request needs, with the condition keys of the request."""

    action: str
    resource: str
    context: Mapping[str, str | list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Session:
    """The session of a Lambda function or a user that has assumed a role."""

    role_name: str
    function_arn: str = ""


function_sessions: dict[str, Session] = {}
"""The sessions of the Lambda functions, by session token."""
is_authorized_role = ContextVar("is_authorized_role", default=False)
"""Whether the current request comes from a role, and has passed the checks of this module."""


def find_session(token: str) -> Session | None:
    """Return the session to which a token belongs, or None if the caller has not assumed a role."""
    if token.startswith(USER_TOKEN_PREFIX):
        return Session(token.removeprefix(USER_TOKEN_PREFIX))
    return function_sessions.get(token)


def install_permissions_boundaries() -> None:
    """Make CloudFormation attach, change and remove the permissions boundary of a role, which ministack ignores."""
    handlers = internals.provisioners._RESOURCE_HANDLERS["AWS::IAM::Role"]
    create, update = handlers["create"], handlers["update"]

    def create_role(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
        name, attributes = create(logical, properties, stack)
        _set_boundary(name, properties)
        return name, attributes

    def update_role(
        physical: str, old: Record, new: Record, *names: str, **options: str
    ) -> tuple[str, Record]:
        name, attributes = update(physical, old, new, *names, **options)
        _set_boundary(name, new)
        return name, attributes

    handlers.update(create=create_role, update=update_role)


def install_bucket_policies() -> None:
    """Skip ministack's check of a foreign bucket's policy for a role, which it would mistake for the root user."""
    allows = internals.s3._foreign_bucket_allows
    internals.s3._foreign_bucket_allows = lambda *arguments: is_authorized_role.get() or allows(*arguments)


def install_character_escapes() -> None:
    """Make ``${*}``, ``${?}`` and ``${$}`` in a policy match the plain characters, which ministack does not support."""

    @cache
    def compile_pattern(pattern: str, ignore_case: bool) -> re.Pattern[str]:  # noqa: FBT001 - as in ministack
        tokens = re.findall(r"\$\{([*?$])\}|(.)", pattern, re.DOTALL)
        regex = "".join(
            {"*": ".*", "?": "."}.get(plain, re.escape(escaped or plain)) for escaped, plain in tokens
        )
        return re.compile(f"^{regex}$", re.IGNORECASE if ignore_case else 0)

    internals.iam_evaluator._fnmatch_compile = compile_pattern


def _set_boundary(name: str, properties: Record) -> None:
    """Store a role's permissions boundary in ministack, or remove the boundary if `properties` has none."""
    role = internals.iam._roles[name]
    if boundary := properties.get(BOUNDARY_PROPERTY):
        role[BOUNDARY_PROPERTY] = boundary
    else:
        role.pop(BOUNDARY_PROPERTY, None)


def find_denial_message(session: Session, permissions: Iterable[Permission]) -> str:
    """Return IAM's error message for the first permission that a session lacks, or an empty string if it has all.

    A role that does not exist has no permissions.
    """
    evaluator, account = internals.iam_evaluator, internals.get_account_id()
    session_name = session.function_arn.rpartition(":")[2] or "session"
    principal = f"arn:aws:sts::{account}:assumed-role/{session.role_name}/{session_name}"
    injected = denials.read_injected_denials_of_role(session.role_name)
    policies = evaluator._gather_role_policies(session.role_name, account)
    boundaries = evaluator._permissions_boundary(internals.iam._roles, session.role_name, account)
    session_context = {"aws:ViaAWSService": "false", "lambda:SourceFunctionArn": session.function_arn or None}
    for permission in permissions:
        action, resource = permission.action, permission.resource
        if explanation := injected.get(action) or injected.get(f"{action}@{resource}"):
            return denials.format_denial(principal, action, resource, explanation)
        context = {key.lower(): value for key, value in {**session_context, **permission.context}.items()}
        request = evaluator.EvalContext(
            principal,
            "AssumedRole",
            account,
            action,
            resource,
            internals.get_region(),
            service_context=context,
        )
        results = {denials.BOUNDARY_POLICY: evaluator.evaluate(request, *boundaries)} if boundaries else {}
        result = evaluator.evaluate(request, policies)
        if action.startswith("kms:") and (key := find_kms_key(resource)):
            results["resource-based policy"] = evaluate_resource_policy(
                key["Policy"], request, session.role_name
            )
            # In the key's own account, a role that its policy names needs no permission of its own.
            owner = key["Arn"].split(":")[4]
            result = evaluator.combine_resource_policy(
                result, _as_role(request, session.role_name), key["Policy"], owner
            )
        if action.startswith("s3:") and (bucket := _find_bucket_policy(resource)):
            policy, owner = bucket
            verdict = evaluate_resource_policy(policy, request, session.role_name)
            if owner != account or verdict.decision == "Deny":
                results["resource-based policy"] = verdict
        results[denials.IDENTITY_POLICY] = result
        decisions = {policy_type: result.decision for policy_type, result in results.items()}
        if explanation := denials.explain_decisions(action, decisions):
            return denials.format_denial(principal, action, resource, explanation)
    return ""


def _find_bucket_policy(resource: str) -> tuple[str, str] | None:
    """Return the policy and the owner of the bucket that an ARN names, in any account, or None if it is missing."""
    wanted = resource.rpartition(":::")[2].partition("/")[0]
    owner = next((account for account, name in list(internals.s3._buckets._data) if name == wanted), None)
    return (
        None
        if owner is None
        else (internals.s3._bucket_policies.get_scoped(owner, None, wanted) or "", owner)
    )


def evaluate_resource_policy(policy: str, request: Any, role_name: str) -> Any:
    """Evaluate the policy of a bucket or a key for a request of a role."""
    return internals.iam_evaluator.evaluate_resource_policy(policy, _as_role(request, role_name))


def _as_role(request: Any, role_name: str) -> Any:
    """Return a request as the policy of a resource sees it.

    On AWS, ``aws:PrincipalArn`` is the ARN of the role, and not that of its session. All requests count as encrypted.
    """
    role_arn = internals.iam._roles.get(role_name, {}).get("Arn", request.principal_arn)
    return replace(request, principal_arn=role_arn, secure_transport=True)
