"""Delete a bucket with all its versions, and schedule the deletion of a KMS key. Each step can be repeated."""

from __future__ import annotations

import json
import time
from collections.abc import Callable

from botocore.exceptions import ClientError

from etcd_resize.aws import ACCESS_DENIED_CODES, get_error_code
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion.purge.bucket_contents import build_bucket_request
from etcd_resize_cli.deletion.purge.facts import LeftoverBucket
from etcd_resize_cli.errors import CommandError

BATCH_SIZE = 1000
"""The most versions that one call of DeleteObjects accepts."""
KEY_DELETION_DAYS = 30
POLICY_TIMEOUT_SECONDS = 60.0
"""How long KMS may take to apply a key's new policy."""
POLICY_RETRY_SECONDS = 2.0


def delete_bucket(account: Account, bucket: LeftoverBucket, report_progress: Callable[[int], None]) -> None:
    """Delete all versions in a bucket, and then the bucket. ``report_progress`` gets the number of deleted versions.

    Raise CommandError if S3 keeps a version, or if the bucket has one that is newer than its observation.
    """
    # The on-call policy may delete versions, but no bucket. S3 checks the permission before it looks at the contents.
    if _try_to_delete_bucket(account, bucket.name):
        return

    s3, request = account.client("s3"), build_bucket_request(account, bucket.name)
    deleted_count = 0
    previous_batch: list[dict[str, str]] = []
    while batch := _list_next_batch(account, bucket):
        if batch == previous_batch:
            raise CommandError("S3 still lists the versions that it has reported as deleted")

        response = s3.delete_objects(**request, Delete={"Objects": batch, "Quiet": True})
        if errors := response.get("Errors"):
            first = errors[0]
            raise CommandError(f"S3 keeps {first.get('Key')} ({first.get('Code')}: {first.get('Message')})")

        previous_batch = batch
        deleted_count += len(batch)
        report_progress(deleted_count)

    if not _try_to_delete_bucket(account, bucket.name):
        raise CommandError("S3 reports that it is still not empty")


def _try_to_delete_bucket(account: Account, name: str) -> bool:
    """Return whether the bucket is gone, or False if it is not empty. Raise any other error."""
    try:
        account.client("s3").delete_bucket(**build_bucket_request(account, name))
    except ClientError as error:
        if get_error_code(error) == "BucketNotEmpty":
            return False
        if get_error_code(error) != "NoSuchBucket":
            raise
    return True


def _list_next_batch(account: Account, bucket: LeftoverBucket) -> list[dict[str, str]]:
    """Return the first versions and delete markers that remain. A marker for the next page could name a deleted one."""
    request = build_bucket_request(account, bucket.name)
    page = account.client("s3").list_object_versions(**request, MaxKeys=BATCH_SIZE)

    versions = page.get("Versions", [])
    last_write = bucket.contents.last_write
    for version in versions:
        if last_write is None or version["LastModified"] > last_write:
            raise CommandError(f"{version['Key']} was written after the bucket was listed")

    entries = [*versions, *page.get("DeleteMarkers", ())]
    return [{"Key": entry["Key"], "VersionId": entry["VersionId"]} for entry in entries]


def schedule_key_deletion(account: Account, key_id: str) -> None:
    """Replace a key's policy, which allows no deletion, and schedule the deletion."""
    kms = account.client("kms")
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": f"arn:{kms.meta.partition}:iam::{account.account_id}:root"},
        "Action": "kms:*",
        "Resource": "*",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    kms.put_key_policy(KeyId=key_id, PolicyName="default", Policy=policy)

    deadline = time.monotonic() + POLICY_TIMEOUT_SECONDS
    while True:
        try:
            kms.schedule_key_deletion(KeyId=key_id, PendingWindowInDays=KEY_DELETION_DAYS)
        except ClientError as error:
            if get_error_code(error) not in ACCESS_DENIED_CODES or time.monotonic() >= deadline:
                raise
            denials.dismiss(error)
            time.sleep(POLICY_RETRY_SECONDS)
        else:
            return
