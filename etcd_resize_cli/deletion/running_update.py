"""Refuse to delete a stack that CloudFormation is updating. This module does no I/O."""

from __future__ import annotations

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.diagnosis.actions import AwsCommand, Subcommand, format_actions
from etcd_resize_cli.errors import CommandError


def require_no_running_update(stack: Stack, options: str) -> None:
    """Raise CommandError if AWS would refuse the deletion for now. ``options`` has the user's global options."""
    if not stack.status.blocks_deletion:
        return

    status = format_actions([Subcommand(("status",))], options)
    message = (
        f"nothing was deleted, because CloudFormation is changing the stack {stack.name}: {stack.status}. Wait until"
        f" that change has ended, and run this command again. To see the current step, run:\n  {status}"
    )

    # CloudFormation cancels neither a rollback nor a cleanup. The update of a nested stack may be that of its parent.
    if stack.status == StackStatus.UPDATE_IN_PROGRESS and not stack.root_id:
        cancel = AwsCommand(("cloudformation", "cancel-update-stack", "--stack-name", stack.name))
        command = format_actions([cancel], options)
        message += f"\nTo cancel the update, run this, and wait for the rollback:\n  {command}"

    raise CommandError(message)
