"""Decide whether a stack may write copies of its snapshots without ``SnapshotCopyKeyArn``."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_resize.errors import Problem
from etcd_resize.model.aws.kms_keys import COPY_KEY_PARAMETER

COPY_BUCKET_PARAMETER = "SnapshotCopyBucket"
COPIES_HELP = "docs/guides/snapshots.md#copy-snapshots-to-another-region"


def find_copy_bucket_without_key(parameters: Mapping[str, object]) -> str:
    """Return the bucket for copies if the stack writes them without a KMS key, or else an empty string."""
    if parameters.get(COPY_KEY_PARAMETER):
        return ""
    return str(parameters.get(COPY_BUCKET_PARAMETER, ""))


def find_missing_copy_key_problem(
    before: Mapping[str, object], after: Mapping[str, object]
) -> Problem | None:
    """Return a problem if a change of the parameters begins to write copies without a KMS key.

    A stack that already writes such copies to the same bucket may go on. ``before`` is empty for a new stack.
    """
    bucket = find_copy_bucket_without_key(after)
    if not bucket or bucket == find_copy_bucket_without_key(before):
        return None

    return Problem(
        "refused",
        f"without {COPY_KEY_PARAMETER}, every role that may read the bucket {bucket} would get all data, and the CA's"
        " private key if there is one",
        f"set {COPY_KEY_PARAMETER} to a KMS key in that bucket's region, or clear {COPY_BUCKET_PARAMETER}."
        f" See {COPIES_HELP}",
    )


def describe_omitted_copies(parameters: Mapping[str, object]) -> str:
    """Return the sentence for a restore command that omits the copies without a key, or else an empty string."""
    if not (bucket := find_copy_bucket_without_key(parameters)):
        return ""
    return (
        f"The new stack makes no copies, because they need a KMS key. To keep them, add"
        f" {COPY_BUCKET_PARAMETER}={bucket} and {COPY_KEY_PARAMETER} to the command"
    )
