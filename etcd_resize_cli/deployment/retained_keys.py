"""Name the KMS keys that outlive a stack, with their price and the commands that remove them."""

from __future__ import annotations

import json
from collections.abc import Iterable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import SNAPSHOT_KEY_NAME, KeySource
from etcd_resize_cli.cloud.cloudformation.stack_outputs import format_key_arn
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.messages.costs import KMS_KEY_PRICE, KMS_ROTATION_PRICE
from etcd_resize_cli.diagnosis.actions import AwsCommand, format_actions

MAX_KEY_PRICE = KMS_KEY_PRICE + 2 * KMS_ROTATION_PRICE
"""The monthly price of a key after two yearly rotations. Further rotations are free."""


def describe_retained_keys(account: Account, stack: Stack, options: str) -> str:
    """Return the advice for each snapshot key that a deleted stack has left, or an empty string if there is none.

    Only the events show the key of a failed creation, of an update that has rolled back, and of an earlier setting.
    """
    keys = _list_current_key(stack)
    bucket = stack.outputs.get("SnapshotsBucket", "")

    with denials.skip_on_error("find the KMS keys that remain"):
        for event in iter_stack_events(account.client("cloudformation"), stack.id):
            physical_id = event["PhysicalResourceId"]
            if physical_id and event["LogicalResourceId"] == SNAPSHOT_KEY_NAME:
                keys.append(format_key_arn(stack.id, physical_id))
            elif physical_id and event["LogicalResourceId"] == "Snapshots":
                bucket = bucket or physical_id

    remaining = [key for key in dict.fromkeys(keys) if not _is_key_removed(account, key)]
    return _describe_keys(remaining, bucket, options)


def describe_current_key(stack: Stack, options: str) -> str:
    """Return the advice for the stack's current key alone, which an interrupted deletion prints."""
    return _describe_keys(_list_current_key(stack), stack.outputs.get("SnapshotsBucket", ""), options)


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


def _describe_keys(keys: Iterable[str], bucket: str, options: str) -> str:
    lines = []
    for key in keys:
        price = (
            f"costs ${KMS_KEY_PRICE:.0f} a month, or up to ${MAX_KEY_PRICE:.0f} after its yearly rotations"
        )
        condition = (
            f"The snapshots that it has encrypted are unreadable without it. Once the bucket {bucket} is deleted"
            if bucket
            else "If no bucket has snapshots that it has encrypted"
        )
        lines.append(
            f"The KMS key {key} remains, and {price}. {condition}, an administrator can remove the key:"
        )
        lines.append(f"  {_format_removal_command(key, bucket, options)}")

    return "\n".join(lines)


def _format_removal_command(key: str, bucket: str, options: str) -> str:
    """Return the command that deletes a key, unless the bucket still exists.

    The stack's key policy allows no deletion, so the command first replaces it with KMS's default policy.
    """
    _, partition, _, _, account_id, _ = key.split(":")
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": f"arn:{partition}:iam::{account_id}:root"},
        "Action": "kms:*",
        "Resource": "*",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}, separators=(",", ":"))

    commands = [
        AwsCommand(
            ("kms", "put-key-policy", "--key-id", key, "--policy-name", "default", "--policy", policy)
        ),
        AwsCommand(("kms", "schedule-key-deletion", "--key-id", key)),
    ]
    if bucket:
        commands.insert(0, AwsCommand(("s3api", "wait", "bucket-not-exists", "--bucket", bucket)))
    return format_actions(commands, options)
