"""Look up the account's service roles, and the revision of them that a template declares."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import ACCESS_DENIED_CODES, get_error_code, paginate, parse_tags
from etcd_resize.errors import Problem
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam.role_prefixes import (
    LIST_PARAMETERS,
    ROLE_STACK_NAME,
    WHOLE_ACCOUNT_OPTION,
    RoleReach,
    find_prefix_error,
    has_default_prefix,
    list_possible_prefixes,
)
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account

ROLE_NAME = "etcd-resize"
"""The name of the whole-account role, with which the names of the other roles begin."""
ROLE_TEMPLATE_NAME = "role.yaml"
BOUNDARY_PARAMETER = "PermissionsBoundary"
"""The cluster stack's parameter for the permissions boundary. The service role creates only roles with its boundary."""
ROLE_COMMAND = "etcd-resize role"
"""The command that updates the role of the stack that ``--stack`` names. Each advised command gets that option."""
CREATE_DEFAULT_ROLE_ADVICE = f"To create a role, run {ROLE_COMMAND}"
WHOLE_ACCOUNT_ROLE = "the whole-account role, which reaches other workloads' secrets and buckets"
"""The words with which all advice names the role without a prefix."""
ROLE_TAG_PREFIX = "etcd-resize:"
"""The prefix of the keys of the role's tags."""
PREFIX_TAG = f"{ROLE_TAG_PREFIX}prefix"
"""The tag of a role that serves only the stacks with one prefix, and of the KMS keys of these stacks."""
PREFIX_PARAMETER = "RolePrefix"
"""The cluster stack's parameter for the prefix of its service role. It is empty for the whole-account role."""
OUTDATED_ROLE_PROBLEM = Problem(
    "outdated",
    "the service role and its permissions boundary are outdated for the stack's release, so a restore, a repair or"
    " an update can fail for lack of permissions",
    f"run {ROLE_COMMAND}",
    ROLE_COMMAND,
)


@dataclass(frozen=True)
class ServiceRole:
    """A service role, as its tags describe it."""

    arn: str
    boundary: str
    """The ARN of the policy that the roles of the Lambda functions must have as their permissions boundary."""
    revision: int
    """The revision of the template from which the role was deployed."""
    stack_id: str
    """The ID of the stack that contains the role."""
    prefix: str = ""
    """The text with which the names of the role's stacks begin. The whole-account role has none."""
    named_resources: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The resources outside the prefix that its stacks may use, by the parameter of prefix-role.yaml."""

    @property
    def name(self) -> str:
        """Return the name of the role."""
        return format_role_name(self.prefix)

    @property
    def region(self) -> str:
        """Return the region of the stack that contains the role."""
        return self.stack_id.split(":")[3]

    @property
    def reach(self) -> RoleReach:
        """Return what the stacks of a role with a prefix may use."""
        return RoleReach(self.prefix, self.arn.split(":")[4], self.named_resources)

    @property
    def is_outdated(self) -> bool:
        """Return whether this release has a newer revision of the role. Existing stacks may work without it."""
        return self.revision < get_bundled_role_revision()

    @property
    def has_generated_boundary(self) -> bool:
        """Return whether the boundary is the one that is updated together with the role, and not the account's own."""
        return is_generated_boundary(self.boundary, self.prefix)

    def is_boundary_used_by_stack(self, stack: Stack) -> bool:
        """Return whether the stack's Lambda functions use the permissions boundary of the role's template."""
        return self.has_generated_boundary and stack.parameters.permissions_boundary == self.boundary


def describe_outdated_role(role: ServiceRole) -> Problem:
    """Return the problem of a role that suffices for the existing stacks, although this release has a newer one.

    The problem has no command, because the update is not the next step for a stack that works.
    """
    return Problem(
        "outdated",
        f"the service role {role.name} is outdated, so AWS may deny the creation of a stack or of a new resource",
        f"have an administrator run {ROLE_COMMAND}",
    )


def format_role_name(prefix: str) -> str:
    """Return the name of the service role with this prefix, or of the whole-account role if the prefix is empty."""
    return _append_prefix(ROLE_NAME, prefix)


def format_role_stack_name(prefix: str) -> str:
    """Return the name of the stack that contains the service role with this prefix."""
    return _append_prefix(ROLE_STACK_NAME, prefix)


def is_generated_boundary(arn: str, prefix: str) -> bool:
    """Return whether a policy is the permissions boundary that is created with the service role of this prefix."""
    return arn.endswith(_append_prefix(":policy/etcd-resize-functions", prefix))


def _append_prefix(name: str, prefix: str) -> str:
    return f"{name}-{prefix}" if prefix else name


def parse_role_prefix(role: str) -> str | None:
    """Return the prefix for which a service role would have this name or ARN, or None if there is no such prefix."""
    name = role.partition(":role/")[2] or role
    prefix = name.removeprefix(ROLE_NAME).removeprefix("-")
    return prefix if name == format_role_name(prefix) and not (prefix and find_prefix_error(prefix)) else None


def get_role_prefix(stack: Stack) -> str:
    """Return the prefix of the service role with which a stack was created, or an empty string."""
    return stack.parameters.role_prefix


def choose_role_prefix(account: Account, name: str, stack: Stack | None) -> str:
    """Return the prefix of a stack's service role, or an empty string for the whole-account role.

    An existing stack keeps its prefix, because a move to another role could not be rolled back. A new stack gets the
    role whose prefix its name begins with. Prefixes do not overlap, so there is at most one.
    """
    if stack and stack.was_created:
        return get_role_prefix(stack)
    for prefix in list_possible_prefixes(name):
        try:
            if find_service_role(account, prefix):
                return prefix
        except ClientError as error:
            # The user's policy may allow only the whole-account role. The command reports the denial.
            if get_error_code(error) not in ACCESS_DENIED_CODES:
                raise
    return ""


def find_role_for_stack(account: Account, name: str, stack: Stack | None) -> ServiceRole | None:
    """Return the service role that is responsible for a stack, or None. Raise ClientError if access is denied."""
    return find_service_role(account, choose_role_prefix(account, name, stack))


def find_service_role(account: Account, prefix: str = "") -> ServiceRole | None:
    """Return the service role with this prefix, or None if there is none. Raise ClientError if access is denied."""
    description = describe_role(account, prefix)
    tags = parse_tags(description or {})
    if not description or f"{ROLE_TAG_PREFIX}revision" not in tags or tags.get(PREFIX_TAG, "") != prefix:
        return None  # A role of this name without the tags belongs to something else.
    return ServiceRole(
        description["Arn"],
        tags[f"{ROLE_TAG_PREFIX}boundary"],
        int(tags[f"{ROLE_TAG_PREFIX}revision"]),
        tags[f"{ROLE_TAG_PREFIX}stack"],
        prefix,
        {name: tuple(tags.get(f"{ROLE_TAG_PREFIX}{name}", "").split()) for name in LIST_PARAMETERS},
    )


def list_role_prefixes(account: Account) -> list[str]:
    """Return the prefixes of the account's service roles. Raise ClientError if access is denied."""
    names = (role["RoleName"] for role in paginate(account.client("iam"), "list_roles", "Roles"))
    return [
        prefix for prefix in map(parse_role_prefix, names) if prefix and find_service_role(account, prefix)
    ]


def try_list_role_prefixes(account: Account) -> list[str]:
    """Return the prefixes of the account's service roles, or an empty list if the user may not list the roles."""
    with denials.skip_on_error("list the service roles", warn_if_denied=False):
        return list_role_prefixes(account)
    return []


def format_role_command(prefix: str) -> str:
    """Return the command that selects the role with this prefix, or the whole-account role if the prefix is empty."""
    return f"{ROLE_COMMAND} --prefix {prefix}" if prefix else f"{ROLE_COMMAND} {WHOLE_ACCOUNT_OPTION}"


def advise_role_for_new_stack(name: str) -> str:
    """Return the advice that creates a role for a new stack, in an account that has none."""
    if has_default_prefix(name):
        return CREATE_DEFAULT_ROLE_ADVICE
    if prefixes := list_possible_prefixes(name):
        return f"To create a role, run {format_role_command(prefixes[0])}"
    return f"Its name allows no prefix. To create {WHOLE_ACCOUNT_ROLE}, run {format_role_command('')}"


def advise_role_for_existing_stack(stack: Stack) -> str:
    """Return the advice that creates the missing role of a stack. A stack cannot get a prefix after its creation."""
    if get_role_prefix(stack):
        return CREATE_DEFAULT_ROLE_ADVICE
    return f"To create {WHOLE_ACCOUNT_ROLE}, run {format_role_command('')}"


def describe_served_names(prefixes: Sequence[str]) -> str:
    """Return the reason why none of the roles with these prefixes serves a new stack."""
    return f"the service roles serve only stacks whose names begin with {' or '.join(prefixes)}"


def describe_role(account: Account, prefix: str = "") -> Mapping[str, Any] | None:
    """Return IAM's description of the role that has the name for this prefix, regardless of who created it, or None."""
    try:
        description: Mapping[str, Any] = account.client("iam").get_role(RoleName=format_role_name(prefix))[
            "Role"
        ]
    except ClientError as error:
        if get_error_code(error) == "NoSuchEntity":
            return None
        raise
    return description


def get_bundled_role_revision() -> int:
    """Return the revision of the role.yaml that is bundled with this release."""
    return int(
        parse_tags(release_files.load_template(ROLE_TEMPLATE_NAME)["Resources"]["Role"]["Properties"])[
            f"{ROLE_TAG_PREFIX}revision"
        ]
    )


def get_declared_role_revision(template: Mapping[str, Any]) -> int:
    """Return the revision of the service role that a template's metadata requires, or 0 if it declares none."""
    return int(template.get("Metadata", {}).get("EtcdResize", {}).get("ServiceRoleRevision") or 0)
