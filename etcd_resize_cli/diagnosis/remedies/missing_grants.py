"""Advise a grant if AWS denies an action to a service role that is up to date.

This happens when AWS begins to need a new permission, or when a user's template has further resources.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.errors import MISSING_PERMISSION_PAGE
from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.actions import Action, AwsCommand, Subcommand
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.remedies.advice import look_up_advice

POLICIES_PARAMETER = "ManagedPolicyArns"
_PURPOSE = "check the service role"
_DENIAL_PATTERN = re.compile(rf"assumed-role/([\w-]+)/\S+ is {denials.IAM_MESSAGE_PATTERN.pattern}")
_OTHER_CAUSE_PATTERN = re.compile(r"explicit deny|because no (?!identity-based policy)")
"""Matches a denial that no grant to the role overrides, such as that of a boundary or of an organization's policy."""
_READ_PATTERN = re.compile(r":(?:Describe|Get|List)")
_ARN_BEFORE_NAME = r"arn:[\w-]+:(?:s3:::|(?!s3:)[\w-]+:[\w-]*:\d*:[\w-]+[:/](?:/aws/lambda/)?)"


@dataclass(frozen=True)
class MissingGrants:
    """The actions that AWS has denied to a service role of the newest revision."""

    role: roles.ServiceRole
    role_stack: Stack | None
    """The stack that contains the role, or None if it cannot be read."""
    denied_calls: Mapping[StackFailure, tuple[str, str]]
    """The action and the resource of each failure."""

    @property
    def attached_policies(self) -> list[str]:
        """Return the ARNs of the policies that the user has given the role, as far as they are known."""
        value = self.role_stack.parameters.get(POLICIES_PARAMETER, "") if self.role_stack else ""
        return value.replace(",", " ").split()

    @property
    def may_be_granted(self) -> bool:
        """Return whether the role has been updated since the last denial."""
        updated_at = self.role_stack and self.role_stack.updated_at
        return bool(updated_at and updated_at > max(failure.at for failure in self.denied_calls))

    @property
    def remedy(self) -> str:
        """Return what the user should do about these denials."""
        if self.may_be_granted:
            return "The service role has been updated since this denial, so repeat the change."

        sentences = [
            f"The service role is up to date. An administrator must grant the action ({MISSING_PERMISSION_PAGE}).",
            "Then repeat the change.",
        ]
        if self.attached_policies:
            sentences.append(f"{POLICIES_PARAMETER} must keep {','.join(self.attached_policies)}.")
        if self.role.prefix:
            sentences.append(
                f"The role reaches only the stacks that begin with {self.role.prefix}, so first check that RolePrefix"
                " and PermissionsBoundary have the values that etcd-resize samconfig prints."
            )
        return " ".join(sentences)


def find_missing_grants(account: Account, failures: Iterable[StackFailure]) -> MissingGrants | None:
    """Return the denials that only a grant can end, or None if there are none or the role's revision is unknown."""
    matches = {
        failure: match
        for failure in failures
        if (match := _DENIAL_PATTERN.search(failure.message))
        and (advice := look_up_advice(failure.message))
        and advice.suspects_outdated_role
        and not _OTHER_CAUSE_PATTERN.search(failure.message)
    }

    prefixes = {roles.parse_role_prefix(match[1]) for match in matches.values()}
    role = role_stack = None
    with denials.skip_on_error(_PURPOSE):
        if len(prefixes) == 1 and (prefix := prefixes.pop()) is not None:
            role = roles.find_service_role(account, prefix)
    if role is None or role.revision < roles.get_bundled_role_revision():
        return None

    with denials.skip_on_error(_PURPOSE):
        role_stack = find_stack(account.with_region(role.region), role.stack_id)
    return MissingGrants(
        role, role_stack, {failure: (match[2], match[3] or "*") for failure, match in matches.items()}
    )


def build_grant_finding(account: Account, stack: Stack, missing: MissingGrants) -> Finding | None:
    """Return a finding with the commands that grant the missing actions, or None if no command is known to help."""
    actions: tuple[Action, ...] = ()
    with denials.skip_on_error(_PURPOSE):
        actions = () if missing.may_be_granted else _plan_grant_commands(account, stack, missing)
    if not actions:
        return None
    names = ", ".join(sorted({action for action, _ in missing.denied_calls.values()}))
    return Finding(
        "denied",
        f"the service role {missing.role.name} is up to date, but AWS has denied it {names}",
        f"an administrator must review and attach a policy that allows this. See {MISSING_PERMISSION_PAGE}",
        actions,
        Severity.WARNING,
    )


def choose_grant_resource(action: str, resource: str, prefix: str, stack_name: str) -> str:
    """Return the resource for a grant, or an empty string if an administrator has to choose it.

    The denied resource itself would not do, because the next attempt creates one with another name. A grant neither
    changes foreign resources nor lets the role raise its own permissions. With a prefix, it reads no foreign data.
    """
    is_read = bool(_READ_PATTERN.search(action))
    if is_read and not prefix:
        return "*"
    if not is_read and action.startswith(("iam:", "sts:")):
        return ""
    if own := re.match(_ARN_BEFORE_NAME + re.escape(prefix or f"{stack_name}-"), resource, re.IGNORECASE):
        return f"{own[0]}*"
    return "*" if is_read and resource == "*" and ":Get" not in action else ""


def _plan_grant_commands(account: Account, stack: Stack, missing: MissingGrants) -> tuple[Action, ...]:
    """Return the commands that attach one more policy to the role, or none if they could fail or do harm."""
    role = missing.role
    grants = {
        (action, choose_grant_resource(action, resource, role.prefix, stack.name))
        for action, resource in missing.denied_calls.values()
    }

    statements = [
        {"Effect": "Allow", "Action": action, "Resource": resource} for action, resource in sorted(grants)
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements}, separators=(",", ":"))
    name = f"{role.name}-extra-{hashlib.sha256(document.encode()).hexdigest()[:8]}"
    arn = f"{role.arn.partition(':role/')[0]}:policy/{name}"

    if (
        missing.role_stack is None
        or arn in missing.attached_policies
        or not all(resource for _, resource in grants)
        # The command `role` refuses to change a newer role, and selects the role by the stack.
        or role.revision > roles.get_bundled_role_revision()
        or roles.choose_role_prefix(account, stack.name, stack) != role.prefix
    ):
        return ()

    create = AwsCommand(("iam", "create-policy", "--policy-name", name, "--policy-document", document))
    attach = Subcommand(("role", f"{POLICIES_PARAMETER}={','.join([*missing.attached_policies, arn])}"))
    return (attach,) if _does_policy_exist(account, arn) else (create, attach)


def _does_policy_exist(account: Account, arn: str) -> bool:
    try:
        account.client("iam").get_policy(PolicyArn=arn)
    except ClientError as error:
        if get_error_code(error) == "NoSuchEntity":
            return False
        raise
    return True
