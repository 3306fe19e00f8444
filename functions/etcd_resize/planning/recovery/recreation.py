"""Decide whether a new stack passes over the data that a deleted stack of its name has left.

In each function, ``deleted`` holds the deleted stacks of that name, newest first.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.recovery.deleted_stacks import DeletedStack, remove_confirmation
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX, STACK_BUCKET_PATTERN

DELETED_STACK_PAGE = "docs/incidents/deleted-stack.md"


def is_unconfirmed_repetition(restore_from: str, deleted: Sequence[DeletedStack]) -> bool:
    """Return whether a deleted stack has started from the same snapshot, and no current confirmation is given."""
    snapshot = remove_confirmation(restore_from)
    is_repeated = any(remove_confirmation(stack.restore_from) == snapshot for stack in deleted)
    return is_repeated and restore_from != deleted[0].add_confirmation(snapshot)


def is_snapshot_of_earlier_stack(snapshot: str, deleted: Sequence[DeletedStack]) -> bool:
    """Return whether the location of a snapshot proves that a stack of this name, account and region has taken it."""
    bucket, key = parse_s3_uri(snapshot)
    if any(stack.bucket == bucket for stack in deleted):
        return is_snapshot_key(key)

    region, account = deleted[0].id.split(":")[3:5]
    copy_folder = f"{account}/{region}/{parse_stack_name(deleted[0].id)}/{SNAPSHOTS_PREFIX}"
    return key.startswith(copy_folder)


def may_be_snapshot_of_earlier_stack(snapshot: str, deleted: Sequence[DeletedStack]) -> bool:
    """Return whether a stack of this name has taken a snapshot, though possibly in another account.

    The bucket's name outlasts the 90 days for which CloudFormation remembers a deleted stack.
    """
    bucket, key = parse_s3_uri(snapshot)
    has_matching_name = is_bucket_named_after_stack(bucket, parse_stack_name(deleted[0].id))
    return (has_matching_name and is_snapshot_key(key)) or is_snapshot_of_earlier_stack(snapshot, deleted)


def is_snapshot_key(key: str) -> bool:
    """Return whether an S3 key is in the folder in which a stack stores its own snapshots."""
    return re.fullmatch(rf"[^/]+/{SNAPSHOTS_PREFIX}[^/]+", key) is not None


def is_bucket_named_after_stack(bucket: str, stack_name: str) -> bool:
    """Return whether CloudFormation could have chosen this name for a stack's snapshot bucket, in any account."""
    match = STACK_BUCKET_PATTERN.fullmatch(bucket)
    return match is not None and match["stack"] == stack_name.lower()


def describe_leftover_snapshot(snapshot: str, last: DeletedStack) -> Problem:
    """Return the refusal of a ``RestoreFrom`` that is left over from the creation of a deleted stack."""
    return Problem(
        "refused",
        f"a deleted stack {parse_stack_name(last.id)} has already run from the snapshot in RestoreFrom, and may have"
        " left newer data",
        "delete this failed stack. Then set RestoreFrom to the newest snapshot, which you find with"
        " etcd-resize snapshot --list. To confirm the older data instead, set"
        f" RestoreFrom={format_command(last.add_confirmation(snapshot))}",
    )


def describe_empty_start(last: DeletedStack) -> str:
    """Return the warning for a new, empty cluster under the name of a deleted stack."""
    location = f" in the bucket {last.bucket}" if last.bucket else ""
    return (
        f"this cluster has started empty, but the deleted stack {parse_stack_name(last.id)} may have left data"
        f"{location}: to get it back, restore that stack's last snapshot, as {DELETED_STACK_PAGE} describes under"
        " 'Find the snapshot without the stack'"
    )
