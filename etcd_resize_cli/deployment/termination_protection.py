"""Refuse to delete a stack that has termination protection."""

from __future__ import annotations

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.diagnosis.actions import build_unprotect_action, format_actions
from etcd_resize_cli.errors import CommandError


def require_no_termination_protection(stack: Stack, options: str = "") -> None:
    """Raise CommandError if the stack is protected. ``options`` has the user's global options."""
    if stack.has_termination_protection:
        action = build_unprotect_action(stack.root_name)
        raise CommandError(
            f"the stack {stack.name} has termination protection. To delete the stack, first turn that off:\n"
            f"  {format_actions([action], options)}",
            command=format_actions([action]),
        )
