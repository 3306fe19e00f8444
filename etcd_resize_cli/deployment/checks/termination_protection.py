"""Refuse to delete a stack that has termination protection."""

from __future__ import annotations

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.diagnosis.actions import build_protection_action, format_actions
from etcd_resize_cli.errors import CommandError


def require_no_termination_protection(stack: Stack, options: str = "") -> None:
    """Raise CommandError if the stack is protected. ``options`` has the user's global options."""
    if not stack.has_termination_protection:
        return

    unprotect, protect = (build_protection_action(stack.root_name, enabled=value) for value in (False, True))
    if stack.root_id:
        raise CommandError(
            f"the stack {stack.name} is nested in {stack.root_name}, whose termination protection also guards its other"
            f" resources. To delete {stack.name}, first turn that off:\n  {format_actions([unprotect], options)}\n"
            f"After the deletion, turn it on again:\n  {format_actions([protect], options)}"
        )
    raise CommandError(
        f"the stack {stack.name} has termination protection. To delete the stack, first turn that off:\n"
        f"  {format_actions([unprotect], options)}",
        command=format_actions([unprotect]),
    )
