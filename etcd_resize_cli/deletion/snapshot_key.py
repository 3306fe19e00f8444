"""Find out whether a stack's ``SnapshotKeyArn`` still works, without the functions, which a deletion removes."""

from __future__ import annotations

from etcd_resize.aws.bucket import SnapshotStore
from etcd_resize.errors import Refused
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account


def find_key_error(account: Account, stack: Stack, bucket: str) -> Refused | None:
    """Return the error if KMS rejects the user's upload into the bucket. Any other failure says nothing about it."""
    if not (stack.parameters.snapshot_key and bucket):
        return None
    try:
        store = SnapshotStore(bucket, client=account.client("s3"))
        store.probe_encryption(f"{stack.cluster_name}/{SNAPSHOTS_PREFIX}")
    except Refused as error:
        denials.dismiss(error)
        return error if error.problem.kind == "key" else None
    return None
