"""Look up the account's service role, and the revision of it that a template declares."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code, parse_tags
from etcd_resize.errors import Problem
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack

ROLE_NAME, ROLE_STACK_NAME = "etcd-resize", "etcd-resize-role"
"""The names of the role and of its stack."""
BOUNDARY_PARAMETER = "PermissionsBoundary"
"""The cluster stack's parameter for the permissions boundary. The service role creates only roles with its boundary."""
ROLE_COMMAND = "etcd-resize role"
ROLE_TAG_PREFIX = "etcd-resize:"
"""The prefix of the keys of the role's tags."""
OUTDATED_ROLE_PROBLEM = Problem(
    "outdated",
    f"the service role {ROLE_NAME} and its permissions boundary are older than the stack's release, so a"
    " restore, a repair or an update can fail for lack of permissions",
    f"run {ROLE_COMMAND}",
    ROLE_COMMAND,
)
BOUNDARY_ARN_SUFFIX = ":policy/etcd-resize-functions"
"""The end of the ARN of the boundary that role.yaml creates. An account can use another one instead."""


@dataclass(frozen=True)
class ServiceRole:
    """The service role of the account, as its tags describe it."""

    arn: str
    boundary: str
    """The ARN of the policy that the roles of the Lambda functions must have as their permissions boundary."""
    revision: int
    """The revision of role.yaml from which the role was deployed."""
    stack_id: str
    """The ID of the stack that contains the role."""

    @property
    def region(self) -> str:
        """Return the region of the stack that contains the role."""
        return self.stack_id.split(":")[3]

    def is_boundary_used_by_stack(self, stack: Stack) -> bool:
        """Return whether the stack's Lambda functions use the permissions boundary that role.yaml creates.

        That boundary is updated together with this role.
        """
        return (
            self.boundary.endswith(BOUNDARY_ARN_SUFFIX)
            and stack.parameters.get(BOUNDARY_PARAMETER) == self.boundary
        )


def find_service_role(account: Account) -> ServiceRole | None:
    """Return the account's service role, or None if there is none. Raise ClientError if access is denied."""
    description = describe_role(account)
    tags = parse_tags(description or {})
    if not description or f"{ROLE_TAG_PREFIX}revision" not in tags:
        return None  # A role of this name without the tag belongs to something else.
    return ServiceRole(
        description["Arn"],
        tags[f"{ROLE_TAG_PREFIX}boundary"],
        int(tags[f"{ROLE_TAG_PREFIX}revision"]),
        tags[f"{ROLE_TAG_PREFIX}stack"],
    )


def describe_role(account: Account) -> Mapping[str, Any] | None:
    """Return IAM's description of the role named ``ROLE_NAME``, regardless of who created it, or None."""
    try:
        description: Mapping[str, Any] = account.client("iam").get_role(RoleName=ROLE_NAME)["Role"]
    except ClientError as error:
        if get_error_code(error) == "NoSuchEntity":
            return None
        raise
    return description


def get_declared_role_revision(template: Mapping[str, Any]) -> int:
    """Return the revision of the service role that a template's metadata requires, or 0 if it declares none.

    The templates of release 0.6 and earlier declare none.
    """
    return int(template.get("Metadata", {}).get("EtcdResize", {}).get("ServiceRoleRevision") or 0)
