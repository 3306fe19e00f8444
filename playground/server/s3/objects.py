"""Patch how ministack's S3 copies and encrypts objects."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from playground.server import internals

KMS_ERRORS_BY_KEY_STATE = {
    "Disabled": ("KMS.DisabledException", "disabled"),
    "PendingDeletion": ("KMS.KMSInvalidStateException", "pending deletion"),
}
"""S3's error code and the end of its error message, for each state in which a KMS key is unusable."""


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


def encrypt_objects_by_default() -> None:
    """Make S3 report S3-managed encryption for an object that has no other, as AWS does for every bucket."""
    get_configured = internals.s3._bucket_default_sse_headers
    internals.s3._bucket_default_sse_headers = lambda bucket: (
        get_configured(bucket) or {"x-amz-server-side-encryption": "AES256"}
    )


def enforce_kms_key_state() -> None:
    """Make S3 reject access to objects whose KMS key is disabled or scheduled for deletion.

    ministack never consults KMS. A key that was deleted along with its stack keeps working, so that tests can
    connect to the members after a failed stack deletion.
    """
    s3, header = internals.s3, "x-amz-server-side-encryption-aws-kms-key-id"
    check_read, resolve_write = s3._check_sse_read_headers, s3._resolve_sse_write_headers

    def check_key_state(headers: Mapping[str, str]) -> Any:
        key = internals.kms._resolve_key(headers.get(header)) or {}
        code, state = KMS_ERRORS_BY_KEY_STATE.get(key.get("KeyState", ""), ("", ""))
        return s3._error(code, f"{key['Arn']} is {state}.", 400) if code and "_left" not in key else None

    s3._check_sse_read_headers = lambda headers, stored: (
        check_key_state(stored.get("preserved_headers", {})) or check_read(headers, stored)
    )
    s3._resolve_sse_write_headers = lambda headers, bucket: (
        (None, error_response)
        if (error_response := check_key_state(headers))
        else resolve_write(headers, bucket)
    )
