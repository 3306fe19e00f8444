"""Decide whether a new stack passes over the data that a deleted stack of its name has left.

In each function, ``deleted`` holds the deleted stacks of that name, newest first.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.recovery.deleted_stacks import (
    PERMANENT_CONFIRMATION,
    DeletedStack,
    remove_confirmation,
)

DELETED_STACK_PAGE = "docs/incidents/deleted-stack.md"
TEST_CLUSTER_PAGE = "docs/guides/environments.md"


def is_unconfirmed_repetition(restore_from: str, deleted: Sequence[DeletedStack]) -> bool:
    """Return whether a deleted stack has started from the same snapshot, and no current confirmation is given."""
    if restore_from.endswith(PERMANENT_CONFIRMATION):
        return False

    snapshot = remove_confirmation(restore_from)
    is_repeated = any(remove_confirmation(stack.restore_from) == snapshot for stack in deleted)
    return is_repeated and restore_from != deleted[0].add_confirmation(snapshot)


def describe_leftover_snapshot(snapshot: str, last: DeletedStack) -> Problem:
    """Return the refusal of a ``RestoreFrom`` that is left over from the creation of a deleted stack."""
    return Problem(
        "refused",
        f"a deleted stack {parse_stack_name(last.id)} has already run from the snapshot in RestoreFrom, and may have"
        " left newer data",
        "delete this failed stack. Then set RestoreFrom to the newest snapshot, which you find with"
        " etcd-resize snapshot --list. To confirm the older data instead, set"
        f" RestoreFrom={format_command(last.add_confirmation(snapshot))} for this creation. For a test cluster that"
        f" always starts from one snapshot, see {TEST_CLUSTER_PAGE}",
    )


def describe_empty_start(last: DeletedStack) -> str:
    """Return the warning for a new, empty cluster under the name of a deleted stack."""
    location = f" in the bucket {last.bucket}" if last.bucket else ""
    return (
        f"this cluster has started empty, but the deleted stack {parse_stack_name(last.id)} may have left data"
        f"{location}: to get it back, restore that stack's last snapshot, as {DELETED_STACK_PAGE} describes under"
        " 'Find the snapshot without the stack'"
    )
