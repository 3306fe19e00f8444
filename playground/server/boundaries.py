"""Enforce the permissions boundary of a function's role, as IAM does.

ministack checks no permissions here, and its CloudFormation drops the property ``PermissionsBoundary`` of a role. This
module stores the property, and evaluates each request against the current version of that policy. See
https://docs.aws.amazon.com/IAM/latest/UserGuide/access_policies_boundaries.html.

The role's own policies are not enforced. ``tests/stack/test_permissions.py`` compares them with the recorded calls.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from playground.server import parts
from playground.server.stack import Record

BOUNDARY_PROPERTY = "PermissionsBoundary"


@dataclass(frozen=True)
class Permission:
    """One action on one resource that a request needs, with the condition keys of the request."""

    action: str
    resource: str
    context: Mapping[str, str] = field(default_factory=dict)


def install_permissions_boundaries() -> None:
    """Make CloudFormation attach, change and remove the permissions boundary of a role."""
    handlers = parts.provisioners._RESOURCE_HANDLERS["AWS::IAM::Role"]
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


def _set_boundary(name: str, properties: Record) -> None:
    """Store a role's permissions boundary in ministack, or remove the boundary if `properties` has none."""
    role = parts.iam._roles[name]
    if boundary := properties.get(BOUNDARY_PROPERTY):
        role[BOUNDARY_PROPERTY] = boundary
    else:
        role.pop(BOUNDARY_PROPERTY, None)


def find_denial_message(role_arn: str, region: str, permissions: Iterable[Permission]) -> str:
    """Return IAM's error message for the first permission that a role's permissions boundary denies.

    Return an empty string if the boundary allows all the permissions, or if the role has no boundary.
    """
    account, name = role_arn.split(":")[4], role_arn.rpartition("/")[2]
    evaluator = parts.iam_evaluator
    principal = f"arn:aws:sts::{account}:assumed-role/{name}/function"
    for boundary in evaluator._permissions_boundary(parts.iam._roles, name, account):
        for permission in permissions:
            request = evaluator.EvalContext(
                principal,
                "AssumedRole",
                account,
                permission.action,
                permission.resource,
                region,
                service_context={key.lower(): value for key, value in permission.context.items()},
            )
            decision = evaluator.evaluate(request, boundary).decision
            if decision == "Allow":
                continue
            reason = f"because no permissions boundary allows the {permission.action} action"
            if decision == "Deny":
                reason = "with an explicit deny in a permissions boundary"
            return (
                f"User: {principal} is not authorized to perform: {permission.action} on resource:"
                f" {permission.resource} {reason}"
            )
    return ""
