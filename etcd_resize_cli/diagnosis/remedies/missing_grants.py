"""Advise the way out if AWS denies a call to a service role, or to a function that has the role's boundary.

An outdated role needs an update. One that is up to date needs a grant, as when AWS begins to demand a new permission,
or when a user's template has further resources.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.errors import MISSING_PERMISSION_PAGE
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.actions import Action, AwsCommand, Subcommand
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.remedies.grants import (
    AdvisedGrant,
    Cause,
    DeniedCall,
    build_grant,
    parse_denied_call,
)

POLICIES_PARAMETER = "ManagedPolicyArns"
BROAD_GRANT_WARNING = (
    "This grant also reaches resources of other workloads, because IAM cannot tell them apart."
)
_NAMED_SERVICES = ("route53:", "s3:", "secretsmanager:")
"""The services whose resources outside its prefix a role can list in its parameters."""
_NAMED_RESOURCE_HINT = (
    "If a parameter of the stack names this bucket, secret or domain, no grant is needed: add it to the role instead"
    " (docs/reference/security.md#name-what-lies-outside-the-prefix)."
)
_PURPOSE = "check the service role"


@dataclass(frozen=True)
class MissingGrants:
    """The calls that AWS has denied to a service role, or to the functions with its boundary."""

    role: roles.ServiceRole
    role_stack: Stack | None
    """The stack that contains the role, or None if it is unknown."""
    denied_calls: Mapping[StackFailure, DeniedCall]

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
    def role_grants(self) -> list[AdvisedGrant]:
        """Return the grants that a policy on the service role can give, in a stable order and without duplicates."""
        grants = (
            self.find_grant(failure)
            for failure, call in self.denied_calls.items()
            if call.cause == Cause.ROLE and not call.is_from_function
        )
        by_text = {str(grant): grant for grant in grants if grant}
        return [by_text[text] for text in sorted(by_text)]

    @property
    def policy_document(self) -> str:
        """Return the managed policy that consists of the ``role_grants``."""
        statements = [grant.statement for grant in self.role_grants]
        return json.dumps({"Version": "2012-10-17", "Statement": statements}, separators=(",", ":"))

    @property
    def policy_arn(self) -> str:
        """Return the ARN for that policy. The same grants always get the same name."""
        checksum = hashlib.sha256(self.policy_document.encode()).hexdigest()[:8]
        return f"{self.role.arn.partition(':role/')[0]}:policy/{self.role.name}-extra-{checksum}"

    def find_grant(self, failure: StackFailure) -> AdvisedGrant | None:
        """Return the statement that allows the call of this failure, or None if none is known to help."""
        stack_name = parse_stack_name(failure.top_stack_id) or failure.stack
        return build_grant(self.denied_calls[failure], failure, self.role.prefix, stack_name)

    def advise(self, failure: StackFailure) -> tuple[str, AdvisedGrant | None]:
        """Return what the user should do about a failure, and the grant to which that text refers, if any."""
        call = self.denied_calls[failure]
        if self.role.is_outdated:
            return f"The service role is outdated. Run {roles.ROLE_COMMAND}, and repeat the change.", None
        if self.may_be_granted:
            return "The service role has been updated since this denial, so repeat the change.", None
        if call.cause == Cause.DENY_STATEMENT:
            return (
                "The service role is up to date, and no grant overrides a Deny statement. If the resource belongs to"
                " this stack, an administrator must take the action out of that statement"
                f" ({MISSING_PERMISSION_PAGE}#lift-a-deny-statement). Then repeat the change."
            ), None
        if self.policy_arn in self.attached_policies and self.find_grant(failure) in self.role_grants:
            return (
                "The service role is up to date, and the grant for this call has not helped. Look up the denied call in"
                f" CloudTrail's event history, which names the action and the policy ({MISSING_PERMISSION_PAGE})."
            ), None

        grant = self.find_grant(failure)
        sentences = [
            "The service role is up to date.",
            self._describe_grant_step(call, "the statement below" if grant else "a grant of the action"),
            BROAD_GRANT_WARNING if grant and grant.is_broad else "",
            "Then repeat the change.",
            *self._list_precautions(call),
        ]
        return " ".join(filter(None, sentences)), grant

    def _describe_grant_step(self, call: DeniedCall, grant: str) -> str:
        if call.cause == Cause.BOUNDARY and not (call.is_from_function and self.role.has_generated_boundary):
            target, section = "your own permissions boundary", ""
        elif call.is_from_function:
            target, section = "the function's role and its boundary", "#grant-an-action-to-a-function"
        else:
            target, section = "it", "#grant-an-action-to-the-service-role"
        return f"An administrator must add {grant} to {target} ({MISSING_PERMISSION_PAGE}{section})."

    def _list_precautions(self, call: DeniedCall) -> list[str]:
        if call.is_from_function and self.role.prefix and call.actions[0].startswith(_NAMED_SERVICES):
            return [_NAMED_RESOURCE_HINT]
        if call.is_from_function or call.cause != Cause.ROLE:
            return []

        sentences = []
        if self.attached_policies:
            sentences.append(f"{POLICIES_PARAMETER} must keep {','.join(self.attached_policies)}.")
        if self.role.prefix:
            sentences.append(
                f"The role reaches only the stacks that begin with {self.role.prefix}, so first check that RolePrefix"
                " and PermissionsBoundary have the values that etcd-resize samconfig prints."
            )
        return sentences


def find_missing_grants(account: Account, failures: Iterable[StackFailure]) -> MissingGrants | None:
    """Return the denials for which a service role is responsible, or None if there are none or the role is unknown."""
    calls = {failure: call for failure in failures if (call := parse_denied_call(failure))}

    role = role_stack = None
    with denials.skip_on_error(_PURPOSE):
        prefixes = {failure: _find_role_prefix(account, failure, call) for failure, call in calls.items()}
        calls = {failure: call for failure, call in calls.items() if prefixes[failure] is not None}
        known_prefixes = {prefix for prefix in prefixes.values() if prefix is not None}
        if len(known_prefixes) == 1:
            role = roles.find_service_role(account, known_prefixes.pop())
    if role is None:
        return None

    with denials.skip_on_error(_PURPOSE):
        role_stack = find_stack(account.with_region(role.region), role.stack_id)
    return MissingGrants(role, role_stack, calls)


def _find_role_prefix(account: Account, failure: StackFailure, call: DeniedCall) -> str | None:
    """Return the prefix of the service role that is responsible for a denied call, or None if none of ours is."""
    if call.caller and not call.is_from_function:
        return roles.parse_role_prefix(call.caller)

    stack = find_stack(account, failure.top_stack_id) if failure.top_stack_id else None
    return roles.parse_role_prefix(stack.options.get("RoleARN", "")) if stack else None


def build_grant_finding(account: Account, stack: Stack, missing: MissingGrants) -> Finding | None:
    """Return a finding with the commands that end the denials, or None if no command is known to help."""
    role = missing.role
    if role.is_outdated:
        problem = replace(roles.describe_outdated_role(role), command=roles.ROLE_COMMAND)
        return Finding.from_problem(problem, Severity.WARNING)

    actions: tuple[Action, ...] = ()
    with denials.skip_on_error(_PURPOSE):
        actions = () if missing.may_be_granted else _plan_grant_commands(account, stack, missing)
    if not actions:
        return None

    names = ", ".join(sorted({action for grant in missing.role_grants for action in grant.actions}))
    return Finding(
        "denied",
        f"the service role {role.name} is up to date, but AWS has denied it {names}",
        f"an administrator must review and attach a policy that allows this. See {MISSING_PERMISSION_PAGE}",
        actions,
        Severity.WARNING,
    )


def _plan_grant_commands(account: Account, stack: Stack, missing: MissingGrants) -> tuple[Action, ...]:
    """Return the commands that attach one more policy to the role, or none if they could fail."""
    role, arn = missing.role, missing.policy_arn
    if (
        missing.role_stack is None
        or arn in missing.attached_policies
        or not missing.role_grants
        # The command `role` refuses to change a newer role, and selects the role by the stack.
        or role.revision > roles.get_bundled_role_revision()
        or roles.choose_role_prefix(account, stack.name, stack) != role.prefix
    ):
        return ()

    name = arn.rpartition("/")[2]
    create = AwsCommand(
        ("iam", "create-policy", "--policy-name", name, "--policy-document", missing.policy_document)
    )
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
