"""Ask the user to confirm a change that cannot be taken back."""

from __future__ import annotations

import sys

from etcd_resize_cli.cloud import denials
from etcd_resize_cli.errors import CommandError


def confirm_with_stack_name(
    name: str, action: str = "do this", abort_message: str = "nothing was changed"
) -> None:
    """Ask the user to type the name of the stack as confirmation. Raise CommandError for any other input."""
    denials.warn_about_skipped_steps()
    print(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    user_input = sys.stdin.readline()
    if not user_input:
        raise CommandError(f"\n{abort_message}: without a terminal, add --yes")
    if user_input.strip() != name:
        raise CommandError(abort_message)
