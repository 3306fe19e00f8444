"""Find the operators' policies of a stack, and say which of them would allow a denied call."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Any

from etcd_resize_cli.cloud.cloudformation.stacks import find_created_stack
from etcd_resize_cli.cloud.iam import operator_policies, roles
from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX, RoleReach
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.permissions import GRANTS_BY_POLICY
from etcd_resize_cli.deployment.roles.role_selection import select_prefix
from etcd_resize_cli.errors import CommandError


def build_operator_policies(account: Account, stack: str, prefix: str) -> dict[str, dict[str, Any]]:
    """Return the policies for the operators of a role by name, the smallest first.

    Those of a prefix include the resources that its role names.
    """
    if not prefix:
        return {name: operator_policies.build_shared_role_policy(name, stack) for name in GRANTS_BY_POLICY}

    role = roles.find_service_role(account, prefix)
    if role is None and prefix != DEFAULT_PREFIX:
        raise CommandError(
            f"there is no role with the prefix {prefix}: run {roles.format_role_command(prefix)}"
        )

    reach = role.reach if role else RoleReach(prefix, account.account_id)
    return {name: operator_policies.build_prefix_role_policy(name, reach) for name in GRANTS_BY_POLICY}


def advise_policy(account: Account, stack: str, error: BaseException) -> str:
    """Name the smallest policy that allows the call whose denial has caused an error, or else the names that it needs.

    Return an empty string if the cause is no denial, or if none of the policies has the action.
    """
    denial = denials.find_grantable_denial(error)
    if denial is None:
        return ""

    patterns = set[str]()
    for name, document in _find_policies_of_stack(account, stack).items():
        for statement in operator_policies.list_allowing_statements(document, denial.action):
            patterns.update(statement["Resource"])
            if any(_matches_resource(pattern, denial.resource) for pattern in statement["Resource"]):
                scope = ", under a condition" if "Condition" in statement else ""
                return (
                    f"The {name} policy includes this permission{scope}. To print it, run"
                    f" etcd-resize role --policy {name}"
                )

    if not patterns:
        return ""

    names = ", ".join(sorted({_extract_name(pattern) for pattern in patterns}))
    return f"The operators' policies for this stack allow {denial.action} only for these names: {names}"


def _find_policies_of_stack(account: Account, stack: str) -> dict[str, dict[str, Any]]:
    """Return the policies that ``role --policy`` prints. If the role is unknown, they cover the stack's own name."""
    with denials.skip_on_error("look up the service role", CommandError, warn_if_denied=False):
        prefix = select_prefix(account, stack, find_created_stack(account, stack))
        return build_operator_policies(account, stack, prefix)
    return build_operator_policies(account, stack, prefix="")


def _matches_resource(pattern: str, resource: str) -> bool:
    """Return whether a policy's pattern covers a resource. Secrets Manager reports a secret by its name alone."""
    if resource.startswith("arn:"):
        return fnmatchcase(resource, pattern)
    return fnmatchcase(resource, _extract_name(pattern))


def _extract_name(pattern: str) -> str:
    """Return the part of an ARN that names the resource, without the random suffix of a secret."""
    return pattern.split(":", 6)[-1].removesuffix("-??????")
