"""Explains the last failure of a stack."""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile

from botocore.exceptions import ClientError

from etcd_resize.aws import entries
from etcd_resize.aws.apis import list_stack_events
from etcd_resize_cli import files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import begins
from etcd_resize_cli.cloud.reasons import Failure, last_failure
from etcd_resize_cli.diagnosis.advice import advice


def explained(account: Account, stack: str) -> str:
    """Why the last failed operation failed, and what to do."""
    failed = last_failure(account.client("cloudformation"), stack)
    why = text(failed, files.error_messages()) or f"nothing has failed in the stack {stack}"
    return "\n".join(filter(None, (why, left_bucket(account, stack))))


def left_bucket(account: Account, stack: str) -> str:
    """What to do with the bucket that the stack's last operation has left, if it has no snapshot; else empty.

    The function has written into it by then, so a rollback that tried to delete it would fail.
    """
    with suppress(ClientError):
        events = takewhile(
            lambda event: not begins(event), list_stack_events(account.client("cloudformation"), stack)
        )
        for event in events:
            is_kept = (event["ResourceType"], event["ResourceStatus"]) == (
                "AWS::S3::Bucket",
                "DELETE_SKIPPED",
            )
            if is_kept and (bucket := event["PhysicalResourceId"]):  # it has no ID if its creation has failed
                stored = entries(account.client("s3"), "list_object_versions", "Versions", Bucket=bucket)
                if not any("/snapshots/" in entry["Key"] for entry in stored):
                    return (
                        f"The bucket {bucket} is left. It has no snapshot, and the next deploy creates another one."
                        " To remove it, choose Empty and then Delete in the S3 console."
                    )
    return ""


def text(failed: list[Failure], page: str) -> str:
    """Each error message with its stack and resource, and for those of AWS the advice of the page. PURE."""
    lines = []
    for failure in failed:
        lines += [
            f"{failure.at.astimezone():%Y-%m-%d %H:%M:%S}  {failure.stack} {failure.resource}".rstrip(),
            failure.message,
        ]
        if hint := advice(failure.message, page).remedy:
            lines.append(f"What to do: {hint}")
    return "\n".join(lines)
