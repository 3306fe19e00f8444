"""Name the bucket and the KMS keys that outlive a stack, with the keys' price and the command that removes them."""

from __future__ import annotations

from collections.abc import Sequence

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import SNAPSHOT_KEY_NAME, KeySource
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stack_outputs import format_key_arn
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.messages.costs import KMS_KEY_PRICE, KMS_ROTATION_PRICE
from etcd_resize_cli.diagnosis.actions import Subcommand, format_actions

MAX_KEY_PRICE = KMS_KEY_PRICE + 2 * KMS_ROTATION_PRICE
"""The monthly price of a key after two yearly rotations. Further rotations are free."""


def describe_retained_resources(account: Account, stack: Stack, options: str) -> str:
    """Return the advice for the bucket and the snapshot keys that a deleted stack has left, or an empty string.

    Only the events show the key of a failed creation, of an update that has rolled back, and of an earlier setting.
    """
    keys = _list_current_key(stack)
    bucket = _get_own_bucket(stack)

    with denials.skip_on_error("find the KMS keys that remain"):
        for event in iter_stack_events(account.client("cloudformation"), stack.id):
            physical_id = event["PhysicalResourceId"]
            if physical_id and event["LogicalResourceId"] == SNAPSHOT_KEY_NAME:
                keys.append(format_key_arn(stack.id, physical_id))
            elif event["LogicalResourceId"] == "Snapshots" and event["ResourceStatus"] == "DELETE_SKIPPED":
                bucket = bucket or physical_id

    remaining = [key for key in dict.fromkeys(keys) if not _is_key_removed(account, key)]
    lines = _describe_resources(remaining, bucket)

    # After a failed creation, the user may still need an earlier stack's snapshot, so no purge is advised.
    if bucket and stack.has_cluster and stack.kind != StackKind.OWN_TEMPLATE:
        command = format_actions([Subcommand(("purge", bucket))], options)
        lines.append(
            "To destroy this stack's data for good, with its bucket and its keys, an administrator can later run"
            f" {command}"
        )

    return "\n".join(lines)


def describe_current_resources(stack: Stack) -> str:
    """Name the stack's bucket and its current key alone, which an interrupted deletion prints."""
    return "\n".join(_describe_resources(_list_current_key(stack), _get_own_bucket(stack)))


def _get_own_bucket(stack: Stack) -> str:
    """Return the bucket that the stack is known to retain. A template of the user's can treat its bucket otherwise."""
    return "" if stack.kind == StackKind.OWN_TEMPLATE else stack.outputs.get("SnapshotsBucket", "")


def _list_current_key(stack: Stack) -> list[str]:
    key = stack.snapshot_key
    return [key.arn] if key.source == KeySource.STACK else []


def _is_key_removed(account: Account, key: str) -> bool:
    """Return whether a key is known to be deleted, or scheduled for deletion. It then costs nothing."""
    try:
        state = account.client("kms").describe_key(KeyId=key)["KeyMetadata"]["KeyState"]
    except (BotoCoreError, ClientError) as error:
        denials.dismiss(error)
        return get_error_code(error) == "NotFoundException"
    return bool(state == "PendingDeletion")


def _describe_resources(keys: Sequence[str], bucket: str) -> list[str]:
    lines = [f"The deletion keeps the bucket {bucket}."] if bucket else []

    price = f"costs ${KMS_KEY_PRICE:.0f} a month, or up to ${MAX_KEY_PRICE:.0f} after its yearly rotations"
    lines += [
        f"The KMS key {key} remains, and {price}. Its snapshots are unreadable without it." for key in keys
    ]
    return lines
