"""Find out whether the key of a stack's snapshots still works, without the functions, which a deletion removes."""

from __future__ import annotations

from etcd_resize.aws.bucket.snapshots import SnapshotStore
from etcd_resize.aws.encryption import translate_data_errors
from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import NO_KEY
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account


def find_key_error(account: Account, stack: Stack, bucket: str) -> Refused | None:
    """Return the error if KMS rejects the user's upload into the bucket. Any other failure says nothing about it."""
    if not bucket or stack.snapshot_key == NO_KEY:
        return None
    try:
        store = SnapshotStore(bucket, client=account.client("s3"))
        store.probe_encryption(f"{stack.cluster_name}/{SNAPSHOTS_PREFIX}")
    except (Refused, Retryable) as error:
        return _select_key_error(error)
    return None


def find_decryption_error(account: Account, uri: str) -> Refused | None:
    """Return the error if KMS does not decrypt a snapshot for the user. Its key may be an earlier one of the stack."""
    bucket, key = parse_s3_uri(uri)
    try:
        with translate_data_errors(f"read {uri}"):
            account.client("s3").get_object(Bucket=bucket, Key=key, Range="bytes=0-0")["Body"].close()
    except (Refused, Retryable) as error:
        return _select_key_error(error)
    return None


def _select_key_error(error: Refused | Retryable) -> Refused | None:
    """Return the error of a probe if it comes from KMS. In any case, suppress the warning about a denial."""
    denials.dismiss(error)
    return error if isinstance(error, Refused) and error.problem.kind == "key" else None
