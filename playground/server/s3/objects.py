"""Patch how ministack's S3 copies objects."""

from __future__ import annotations

from typing import Any

from playground.server import internals


def allow_cross_account_copy() -> None:
    """Let S3 copy an object into another account's bucket.

    ministack would only search the destination account for the source. At that point, it has already checked that
    the caller may read the object.
    """
    buckets = internals.s3._buckets

    def find_bucket(name: str) -> Any:
        matches = (bucket for (_, bucket_name), bucket in list(buckets._data.items()) if bucket_name == name)
        return buckets.get(name) or next(matches, None)

    internals.s3._ensure_bucket = find_bucket
