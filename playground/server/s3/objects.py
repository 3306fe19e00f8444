"""Patch how ministack's S3 copies objects."""

from __future__ import annotations

from http import HTTPStatus
from typing import Any
from xml.etree import ElementTree as ET

from playground.server import internals
from playground.server.internals import Record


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


def add_checksums_to_copied_parts() -> None:
    """Make UploadPartCopy report the checksum of the part if the multipart upload has an algorithm, as AWS does."""
    s3 = internals.s3
    copy_part = s3._upload_part_copy

    def copy_part_with_checksum(bucket: str, key: str, query: Record, headers: Record) -> Any:
        status, response_headers, body = copy_part(bucket, key, query, headers)
        if status != HTTPStatus.OK:
            return status, response_headers, body

        upload = s3._multipart_uploads[s3._qp(query, "uploadId")]
        part = upload["parts"][int(s3._qp(query, "partNumber"))]
        part["checksums"], _ = s3._resolve_part_checksums(part["body"], {}, upload)

        result = ET.Element("CopyPartResult", xmlns=s3.S3_NS)
        ET.SubElement(result, "ETag").text = part["etag"]
        ET.SubElement(result, "LastModified").text = part["last_modified"]
        for algorithm, checksum in part["checksums"].items():
            ET.SubElement(result, f"Checksum{algorithm}").text = checksum
        return status, response_headers, ET.tostring(result)

    s3._upload_part_copy = copy_part_with_checksum
