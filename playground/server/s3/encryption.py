"""Make ministack's S3 encrypt objects as AWS does, and consult KMS, which ministack never does.

This module checks the keys themselves, for every caller. ``iam.call_log`` checks a role's permission to use them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any
from xml.etree import ElementTree as ET

from playground.server import internals
from playground.server.internals import Record

ENCRYPTION_HEADER = "x-amz-server-side-encryption"
KMS_KEY_HEADER = f"{ENCRYPTION_HEADER}-aws-kms-key-id"
BUCKET_KEY_HEADER = f"{ENCRYPTION_HEADER}-bucket-key-enabled"
AWS_MANAGED_KEY_ALIAS = "alias/aws/s3"
"""The key that S3 uses if a request asks for KMS, but names no key. All principals of the account may use it."""
KMS_ERRORS_BY_KEY_STATE = {
    "Disabled": ("KMS.DisabledException", "disabled"),
    "PendingDeletion": ("KMS.KMSInvalidStateException", "pending deletion"),
}
"""S3's error code and the end of its error message, for each state in which a KMS key is unusable."""
_WITHOUT_DECRYPTION, _WITH_KMS_KEY = "playground-without-decryption", "playground-with-kms-key"
"""The headers by which one patched function tells a later one about the request."""


def install_encryption() -> None:
    """Patch ministack."""
    _apply_bucket_encryption()
    _encrypt_objects_by_default()
    _accept_kms_without_key_id()
    _check_keys_of_whole_objects()
    _check_keys_of_copies_and_parts()


def find_kms_key(name: str) -> Record | None:
    """Return the KMS key with this ID, alias or ARN. An ARN can name any region and account."""
    if not name.startswith("arn:"):
        return internals.kms._resolve_key(name) or None
    region, account = name.split(":")[3:5]
    with internals.request_scope(account, region):
        return internals.kms._resolve_key(name) or None


def find_bucket(name: str) -> Record:
    """Return the bucket with this name, in any account, or an empty dictionary if it is missing."""
    return next(
        (bucket for (_, other), bucket in list(internals.s3._buckets._data.items()) if other == name), {}
    )


def find_object(arn: str, version: str = "") -> Record | None:
    """Return the current object with this ARN, or one of its versions, in any account. Return None if it is missing."""
    bucket, _, name = arn.partition(":::")[2].partition("/")
    current: Record | None = find_bucket(bucket).get("objects", {}).get(name)
    # An object from before the versioning has the version "null", and is not in the list of versions.
    if not version or (current and version == (current.get("version_id") or "null")):
        return current
    for (_, location), versions in list(internals.s3._object_versions._data.items()):
        if location == (bucket, name):
            return next((entry for entry in versions if entry["version_id"] == version), None)
    return None


def get_key_of_write(headers: Mapping[str, str], bucket: str) -> str:
    """Return the KMS key of a new object, or an empty string. The request overrides the bucket's default."""
    effective = headers if ENCRYPTION_HEADER in headers else internals.s3._bucket_default_sse_headers(bucket)
    return effective.get(KMS_KEY_HEADER, "")


def get_key_of_stored(stored: Record | None) -> str:
    """Return the KMS key of an object or of a multipart upload, or an empty string."""
    return str((stored or {}).get("preserved_headers", {}).get(KMS_KEY_HEADER, ""))


def write_uses_bucket_key(headers: Mapping[str, str], bucket: str) -> bool:
    """Return whether a new object with a KMS key gets an S3 Bucket Key. The request overrides the bucket's setting."""
    is_default = "BucketKeyEnabled>true<" in str(internals.s3._bucket_encryption.get(bucket))
    return headers.get(BUCKET_KEY_HEADER, str(is_default)).lower() == "true"


def has_bucket_key(stored: Record | None) -> bool:
    """Return whether an object or a multipart upload has an S3 Bucket Key."""
    return BUCKET_KEY_HEADER in (stored or {}).get("preserved_headers", {})


def _apply_bucket_encryption() -> None:
    """Make CloudFormation set the default encryption of a bucket. Like AWS, it accepts any key."""
    apply = internals.provisioners._s3_apply_configurations

    def apply_configurations(name: str, properties: Record, *old: Any) -> None:
        apply(name, properties, *old)
        for rule in properties.get("BucketEncryption", {}).get("ServerSideEncryptionConfiguration", ()):
            root = ET.Element("ServerSideEncryptionConfiguration")
            element = ET.SubElement(root, "Rule")
            ET.SubElement(element, "BucketKeyEnabled").text = str(rule.get("BucketKeyEnabled", False)).lower()
            default = ET.SubElement(element, "ApplyServerSideEncryptionByDefault")
            for field, value in rule["ServerSideEncryptionByDefault"].items():
                ET.SubElement(default, field).text = value
            internals.s3._bucket_encryption[name] = ET.tostring(root, encoding="unicode")

    internals.provisioners._s3_apply_configurations = apply_configurations


def _encrypt_objects_by_default() -> None:
    """Make S3 report S3-managed encryption for an object that has no other, as AWS does for every bucket."""
    get_configured = internals.s3._bucket_default_sse_headers
    internals.s3._bucket_default_sse_headers = lambda bucket: (
        get_configured(bucket) or {ENCRYPTION_HEADER: "AES256"}
    )


def _accept_kms_without_key_id() -> None:
    """Make S3 accept a write that asks for KMS without naming a key, as the CDK's uploads do."""
    resolve_write = internals.s3._resolve_sse_write_headers

    def resolve_write_with_default_key(headers: Record, bucket: str) -> Any:
        if headers.get(ENCRYPTION_HEADER) == "aws:kms" and not headers.get(KMS_KEY_HEADER):
            arn = f"arn:aws:kms:{internals.get_region()}:{internals.get_account_id()}:{AWS_MANAGED_KEY_ALIAS}"
            headers = {**headers, KMS_KEY_HEADER: arn}
        return resolve_write(headers, bucket)

    internals.s3._resolve_sse_write_headers = resolve_write_with_default_key


def _find_key_error(name: str, bucket: str = "") -> Any:
    """Return S3's response if it cannot use this key, or None. Pass the ``bucket`` for a new object."""
    if not name or name.endswith(AWS_MANAGED_KEY_ALIAS):
        return None
    error, key = internals.s3._error, find_kms_key(name)
    if key is None:
        return error("KMS.NotFoundException", f"Key '{name}' does not exist", 400)
    region = key["Arn"].split(":")[3]
    if bucket and region != (find_bucket(bucket).get("region") or internals.get_region()):
        return error("KMS.NotFoundException", f"Invalid arn {region}", 400)
    if key.get("KeySpec", "SYMMETRIC_DEFAULT") != "SYMMETRIC_DEFAULT":
        return error("KMS.InvalidKeyUsageException", f"{key['Arn']} is no symmetric encryption key.", 400)
    code, state = KMS_ERRORS_BY_KEY_STATE.get(key["KeyState"], ("", ""))
    return error(code, f"{key['Arn']} is {state}.", 400) if code else None


def _check_keys_of_whole_objects() -> None:
    """Check the key in reads and writes, but not in a plain HEAD. With a key, an object's ETag is not its MD5."""
    s3 = internals.s3
    check_read, resolve_write = s3._check_sse_read_headers, s3._resolve_sse_write_headers
    head_object, build_record = s3._head_object, s3._build_object_record

    def head_without_decryption(
        bucket: str, key: str, headers: Record | None = None, query: Any = None
    ) -> Any:
        marker = {} if "x-amz-checksum-mode" in (headers or {}) else {_WITHOUT_DECRYPTION: "true"}
        return head_object(bucket, key, {**(headers or {}), **marker}, query)

    def check_key_and_read(headers: Record, stored: Record) -> Any:
        key = "" if _WITHOUT_DECRYPTION in headers else get_key_of_stored(stored)
        return _find_key_error(key) or check_read(headers, stored)

    def check_key_and_resolve_write(headers: Record, bucket: str) -> Any:
        key = headers[_WITH_KMS_KEY] = get_key_of_write(headers, bucket)
        if error := _find_key_error(key, bucket):
            return None, error
        stored_headers, error = resolve_write(headers, bucket)
        if stored_headers and key and write_uses_bucket_key(headers, bucket):
            stored_headers[BUCKET_KEY_HEADER] = "true"
        return stored_headers, error

    def build_record_with_etag(body: bytes, headers: Record, **options: Any) -> Any:
        if headers.get(_WITH_KMS_KEY):
            options["etag"] = f'"{internals.new_uuid().replace("-", "")}"'
        return build_record(body, headers, **options)

    s3._check_sse_read_headers, s3._resolve_sse_write_headers = (
        check_key_and_read,
        check_key_and_resolve_write,
    )
    s3._head_object, s3._build_object_record = head_without_decryption, build_record_with_etag


def _check_keys_of_copies_and_parts() -> None:
    """Check the key of a copy's source, and that of a multipart upload for each part and for its completion."""
    s3 = internals.s3

    def get_key_of_source(headers: Record) -> str:
        source = internals.iam_actions._s3_source_object(headers)
        return get_key_of_stored(find_object(*source)) if source else ""

    def get_key_of_upload(query: Record) -> str:
        return get_key_of_stored(s3._multipart_uploads.get(s3._qp(query, "uploadId")))

    def guard(name: str, list_keys: Callable[..., list[str]]) -> None:
        handle = getattr(s3, name)

        def check_keys_and_handle(*arguments: Any, **options: Any) -> Any:
            errors = filter(None, map(_find_key_error, list_keys(*arguments[2:])))
            return next(errors, None) or handle(*arguments, **options)

        setattr(s3, name, check_keys_and_handle)

    guard("_copy_object", lambda headers: [get_key_of_source(headers)])
    guard("_upload_part_copy", lambda query, headers: [get_key_of_upload(query), get_key_of_source(headers)])
    guard("_upload_part", lambda _body, query, *_: [get_key_of_upload(query)])
    guard("_complete_multipart_upload", lambda _body, query, *_: [get_key_of_upload(query)])
