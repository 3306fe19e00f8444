"""Select the role on which ``etcd-resize role`` acts, and refuse to create one that reaches more than was asked for.

Without an option, the command creates only the default role. It derives no other prefix from a stack's name, because
a prefix such as ``prod`` would reach the secrets of other workloads.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.role_prefixes import (
    DEFAULT_PREFIX,
    MAX_PREFIX_LENGTH,
    find_prefix_error,
    has_default_prefix,
    list_possible_prefixes,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.roles import role_stacks
from etcd_resize_cli.errors import CommandError


def select_prefix(account: Account, name: str, stack: Stack | None) -> str:
    """Return the prefix of the role that belongs to a stack, or an empty string for the whole-account role.

    ``stack`` is None for a new stack. The selected role need not exist.
    """
    prefix = roles.choose_role_prefix(account, name, stack)
    if prefix or roles.find_service_role(account):
        return prefix

    if stack is None:
        return DEFAULT_PREFIX if has_default_prefix(name) else ""
    if role_stacks.uses_role("", stack.options):
        return ""

    # The stack uses none of the service roles, so it must not block the update of one that covers its name.
    return roles.choose_role_prefix(account, name, None)


def build_unserved_stack_error(
    account: Account, name: str, stack: Stack | None, arguments: Sequence[str]
) -> CommandError:
    """Return the refusal for a stack that neither an existing role nor the default role can serve.

    ``stack`` is None for a new stack. ``arguments`` are the user's parameters and tags, which the advice repeats.
    """
    if stack is None:
        prefixes = list_possible_prefixes(name, roles.try_list_role_prefixes(account))
        if prefixes:
            return _build_refusal(
                f"no service role serves the stack {name}. To create a role that reaches the stacks and secrets"
                f" whose names begin with {prefixes[0]}, run:",
                prefixes[0],
                arguments,
            )
        reason = f"the name {name} allows no prefix for a service role. Choose another name with --stack"
    elif role_stacks.uses_role("", stack.options):
        reason = (
            f"the stack {name} cannot move to another service role, and its role {roles.ROLE_NAME} is missing"
        )
    else:
        reason = (
            f"the stack {name} exists, and a role with a prefix serves only new stacks. For a new cluster, choose"
            " another name with --stack"
        )

    return _build_refusal(f"{reason}. To create {roles.WHOLE_ACCOUNT_ROLE}, run:", "", arguments)


def require_free_default_prefix(account: Account, name: str, arguments: Sequence[str]) -> None:
    """Raise CommandError if a new default role would overlap another role, or reach a stack that does not use it.

    Call this only if the role is missing. A role that stacks still use may always be created again. A region whose
    stacks cannot be listed does not block the creation, and is reported after it.
    """
    stacks, _ = role_stacks.list_stacks(account)
    if any(role_stacks.uses_role(DEFAULT_PREFIX, stack) for stack in stacks):
        return

    prefixes = roles.list_role_prefixes(account)
    overlapping = [prefix for prefix in prefixes if find_prefix_error(DEFAULT_PREFIX, [prefix])]
    foreign = [stack for stack in stacks if role_stacks.is_foreign_stack(DEFAULT_PREFIX, stack)]
    if overlapping:
        reason = f"overlaps that of another service role: {', '.join(overlapping)}"
    elif foreign:
        locations = ", ".join(map(role_stacks.format_stack_location, foreign))
        reason = f"would let the role's functions and operators change other stacks: {locations}"
    else:
        return

    free_prefix = choose_free_prefix(name, prefixes, [stack["StackName"] for stack in stacks])
    raise _build_refusal(
        f"the prefix {DEFAULT_PREFIX} {reason}. To create a role for stacks that begin with {free_prefix}, run:",
        free_prefix,
        arguments,
    )


def choose_free_prefix(name: str, prefixes: Collection[str], stack_names: Collection[str]) -> str:
    """Return a prefix that overlaps no other, and with which no stack begins. The stack's own name is preferred."""
    alternatives = [f"{word}-etcd" for word in ("my", "our", "app", "kv")]
    for candidate in (name[:MAX_PREFIX_LENGTH], *alternatives):
        is_taken = any(stack_name.startswith(candidate) for stack_name in stack_names)
        if not (is_taken or find_prefix_error(candidate, prefixes)):
            return candidate

    raise CommandError(f"the prefix {DEFAULT_PREFIX} is in use: choose another one with --prefix")


def _build_refusal(text: str, prefix: str, arguments: Sequence[str]) -> CommandError:
    """Return an error that ends with the command which creates the role with this prefix."""
    command = f"{roles.format_role_command(prefix)} {format_command(*arguments)}".rstrip()
    return CommandError(f"nothing was created, because {text}\n  {command}", command=command)
