"""Make ministack's S3 copy the parts of a multipart upload as AWS does, and without needless passes over the data.

The benchmarks count these passes as part of a restore's outage, whereas ministack's CopyObject needs none.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any
from xml.etree import ElementTree as ET

from playground.server import internals
from playground.server.internals import Record
from playground.server.s3.encryption import get_key_of_stored

_current_upload = ContextVar[Record | None]("current_upload", default=None)
"""The multipart upload into which the current request copies a part, or which it completes."""


def install_part_copies() -> None:
    """Patch ministack."""
    _add_checksums_to_copied_parts()
    _copy_parts_by_reference()
    _complete_uploads_from_etags()


@contextmanager
def _select_upload(query: Record) -> Iterator[Any]:
    """Make the request's multipart upload the current one, and yield it, or None if it does not exist."""
    upload = internals.s3._multipart_uploads.get(internals.s3._qp(query, "uploadId"))
    token = _current_upload.set(upload)
    try:
        yield upload
    finally:
        _current_upload.reset(token)


def _add_checksums_to_copied_parts() -> None:
    """Make UploadPartCopy report the checksum of the part if the multipart upload has an algorithm."""
    s3 = internals.s3
    copy_part = s3._upload_part_copy

    def copy_part_with_checksum(bucket: str, key: str, query: Record, headers: Record) -> Any:
        with _select_upload(query) as upload:
            status, response_headers, body = copy_part(bucket, key, query, headers)
        if status != HTTPStatus.OK:
            return status, response_headers, body

        part = upload["parts"][int(s3._qp(query, "partNumber"))]
        part["checksums"], _ = s3._resolve_part_checksums(part["body"], {}, upload)

        result = ET.Element("CopyPartResult", xmlns=s3.S3_NS)
        ET.SubElement(result, "ETag").text = part["etag"]
        ET.SubElement(result, "LastModified").text = part["last_modified"]
        for algorithm, checksum in part["checksums"].items():
            ET.SubElement(result, f"Checksum{algorithm}").text = checksum
        return status, response_headers, ET.tostring(result)

    s3._upload_part_copy = copy_part_with_checksum


def _copy_parts_by_reference() -> None:
    """Make a copied part share the memory of its source. With a KMS key, its ETag is not its MD5."""
    s3 = internals.s3
    read_body, compute_md5 = s3._read_body, s3.md5_hash

    def read_body_or_view(*arguments: Any, **options: Any) -> Any:
        body = read_body(*arguments, **options)
        return memoryview(body) if body and _current_upload.get() else body

    def compute_etag(content: bytes) -> Any:
        if get_key_of_stored(_current_upload.get()):
            return internals.new_uuid().replace("-", "")
        return compute_md5(content)

    s3._read_body, s3.md5_hash = read_body_or_view, compute_etag


def _complete_uploads_from_etags() -> None:
    """Make CompleteMultipartUpload derive the object's ETag from those of its parts, and not hash them again."""
    s3 = internals.s3
    complete_upload = s3._complete_multipart_upload

    def complete_selected_upload(
        bucket: str, key: str, body: bytes, query: Record, *arguments: Any, **options: Any
    ) -> Any:
        with _select_upload(query):
            return complete_upload(bucket, key, body, query, *arguments, **options)

    def reuse_or_compute_md5(content: bytes) -> Any:
        parts = (_current_upload.get() or {}).get("parts", {})
        if etag := next((part["etag"] for part in parts.values() if part["body"] is content), None):
            return SimpleNamespace(digest=lambda: bytes.fromhex(etag.strip('"')))
        return hashlib.md5(content, usedforsecurity=False)

    s3._complete_multipart_upload = complete_selected_upload
    s3.hashlib = SimpleNamespace(**{**vars(hashlib), "md5": reuse_or_compute_md5})
