"""Test that an object which S3 assembles from copied and uploaded parts has exactly the intended bytes."""

from __future__ import annotations

import hashlib
import io
from base64 import b64encode
from collections.abc import Iterable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError
from botocore.response import StreamingBody

from etcd_resize.aws import multipart
from etcd_resize.aws.multipart import Original, SourceObject, upload_stream, upload_with_server_side_copies
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.errors import Retryable
from etcd_resize.etcd.snapshot_file import verify_stream

FILE = b"aaaabbbbccccddddeeeeffffgg"
"""The original file. These tests use parts of four bytes."""


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multipart, "PART_BYTES", 4)
    monkeypatch.setattr(multipart, "COPY_PART_BYTES", 200)


def compute_md5(content: bytes) -> str:
    return hashlib.md5(content, usedforsecurity=False).hexdigest()


def compute_etag(content: bytes) -> str:
    return f'"{compute_md5(content)}"'


class MultipartS3:
    """A fake boto3 S3 client that stores the original file in the given objects, and accepts one multipart upload."""

    def __init__(self, *contents: bytes) -> None:
        self.objects = {str(index): content for index, content in enumerate(contents)}
        self.original = Original(
            tuple(
                SourceObject(f"s3://bucket/{key}", compute_etag(content), len(content))
                for key, content in self.objects.items()
            ),
            lambda offset, content: b"".join(contents).startswith(content, offset),
        )
        self.parts: dict[int, bytes] = {}
        self.uploaded: set[bytes] = set()
        self.is_aborted = False

    def store(self, chunks: Iterable[bytes]) -> bytes:
        """Store the chunks as an object, and return the content that it has in S3."""
        upload_with_server_side_copies(self, {"Bucket": "bucket", "Key": "new"}, {}, chunks, self.original)
        return self.objects["new"]

    def create_multipart_upload(self, **_: object) -> dict[str, str]:
        return {"UploadId": "1"}

    def upload_part(self, **request: Any) -> dict[str, str]:
        self.parts[request["PartNumber"]] = request["Body"]
        self.uploaded.add(request["Body"])
        return {"ETag": compute_etag(request["Body"])}

    def upload_part_copy(self, **request: Any) -> dict[str, Any]:
        source = self.objects[request["CopySource"]["Key"]]
        if request["CopySourceIfMatch"] != compute_etag(source):
            raise ClientError({"Error": {"Code": "PreconditionFailed"}}, "UploadPartCopy")
        first, last = map(int, request["CopySourceRange"].removeprefix("bytes=").split("-"))
        assert 0 <= first <= last < len(source)
        self.parts[request["PartNumber"]] = source[first : last + 1]
        return {"CopyPartResult": {"ETag": compute_etag(source[first : last + 1])}}

    def complete_multipart_upload(self, **request: Any) -> None:
        assert request["MultipartUpload"]["Parts"] == [
            {"PartNumber": number, "ETag": compute_etag(content)}
            for number, content in sorted(self.parts.items())
        ]
        self.objects[request["Key"]] = b"".join(content for _, content in sorted(self.parts.items()))

    def abort_multipart_upload(self, **_: object) -> None:
        self.is_aborted = True


@pytest.mark.parametrize("chunk_bytes", [1, 3, 4, 9, 100])
def test_only_the_changed_parts_are_uploaded(chunk_bytes: int) -> None:
    s3, edited = MultipartS3(FILE), b"HEAD" + FILE[4:-2] + b"TAIL!"
    chunks = (edited[offset : offset + chunk_bytes] for offset in range(0, len(edited), chunk_bytes))
    assert s3.store(chunks) == edited
    assert s3.uploaded == {b"HEAD", b"TAIL", b"!"}


@pytest.mark.parametrize(("boundary", "uploaded"), [(8, {b"gg"}), (10, {b"cccc", b"gg"})])
def test_parts_are_copied_from_several_objects(boundary: int, uploaded: set[bytes]) -> None:
    s3 = MultipartS3(FILE[:boundary], FILE[boundary:])
    assert s3.store([FILE]) == FILE
    assert s3.uploaded == uploaded


def test_nothing_is_copied_from_an_object_that_was_overwritten_after_it_was_read() -> None:
    s3 = MultipartS3(FILE)
    s3.objects["0"] = FILE.upper()
    assert s3.store([FILE]) == FILE


def test_nothing_is_stored_if_the_verification_fails_after_the_last_chunk() -> None:
    def stream_damaged_snapshot() -> Iterator[bytes]:
        yield FILE[:-2]
        raise Retryable("the snapshot is damaged")

    s3 = MultipartS3(FILE[:-2])
    with pytest.raises(Retryable):
        s3.store(stream_damaged_snapshot())
    assert s3.is_aborted
    assert "new" not in s3.objects


def test_streamed_parts_have_checksums(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multipart, "STREAM_PART_BYTES", 9)
    s3 = Mock(wraps=MultipartS3(), complete_multipart_upload=Mock())
    upload_stream(s3, {}, {}, [b"1234", b"567891", b"23456789"])
    checksum = "y/Q5Jg=="  # This is 0xCBF43926, the check value of CRC-32.
    assert [call.kwargs["ChecksumCRC32"] for call in s3.upload_part.call_args_list] == [checksum] * 2
    assert s3.complete_multipart_upload.call_args.kwargs["MultipartUpload"]["Parts"] == [
        {"PartNumber": number, "ChecksumCRC32": checksum, "ETag": compute_etag(b"123456789")}
        for number in (1, 2)
    ]


@pytest.mark.parametrize("size", [3, 4, 8, len(FILE)])
def test_damaged_stream_is_not_stored(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr(multipart, "STREAM_PART_BYTES", 4)
    s3 = MultipartS3()
    with pytest.raises(Retryable, match="incomplete or damaged"):
        upload_stream(s3, {"Key": "new"}, {}, verify_stream([FILE[:size]]))
    assert (s3.objects, s3.is_aborted) == ({}, size >= 4)


# Test when the data that an instance has uploaded becomes a snapshot without a download.


def append_sha256(database: bytes) -> bytes:
    return database + hashlib.sha256(database).digest()


SNAPSHOT = append_sha256(bytes(range(256)) * 4)
SNAPSHOT_MD5, SNAPSHOT_KEY = compute_md5(SNAPSHOT), "etcd/snapshots/last.db"


class UploadedS3(MultipartS3):
    """A fake boto3 S3 client that also serves its objects. Its ETags stay those of the initial contents."""

    encryption, downloads = "AES256", 0

    def get_object(self, **request: str) -> dict[str, Any]:
        content = self.objects[request["Key"]]
        self.downloads += "Range" not in request
        return {
            "Body": StreamingBody(io.BytesIO(content), len(content)),
            "ETag": self.original.objects[int(request["Key"])].etag,
            "ContentRange": f"bytes 0-0/{len(content)}",
            **({"ServerSideEncryption": self.encryption} if self.encryption else {}),
        }

    def verify_and_store(self, md5: str) -> bytes:
        """Store the objects as a snapshot, and return the content that it has in S3."""
        uris = [source.uri for source in self.original.objects]
        RestoreFolder("bucket", client=self).verify_and_store_snapshot("etcd", "last", uris, "3.6.0", md5)
        return self.objects[SNAPSHOT_KEY]


@pytest.mark.parametrize(
    ("md5", "encryption", "downloads"),
    [
        pytest.param(SNAPSHOT_MD5, "AES256", 0, id="proven"),
        pytest.param("", "AES256", 1, id="older agent"),
        pytest.param("0" * 32, "AES256", 1, id="mismatch"),
        pytest.param(SNAPSHOT_MD5, "aws:kms", 1, id="other encryption"),
        pytest.param(SNAPSHOT_MD5, "", 1, id="unknown encryption"),
    ],
)
def test_upload_is_downloaded_unless_its_etag_proves_it_intact(
    md5: str, encryption: str, downloads: int
) -> None:
    s3 = UploadedS3(SNAPSHOT)
    s3.encryption = encryption
    assert (s3.verify_and_store(md5), s3.downloads) == (SNAPSHOT, downloads)


@pytest.mark.parametrize(
    ("parts", "md5"),
    [
        pytest.param([b"!" + SNAPSHOT[1:]], SNAPSHOT_MD5, id="damaged upload"),
        pytest.param([SNAPSHOT[:-512]], SNAPSHOT_MD5, id="truncated upload"),
        pytest.param([append_sha256(FILE)], compute_md5(append_sha256(FILE)), id="truncated database"),
        pytest.param([SNAPSHOT, bytes(512)], SNAPSHOT_MD5, id="further part"),
    ],
)
def test_damaged_upload_does_not_become_a_snapshot(parts: list[bytes], md5: str) -> None:
    s3 = UploadedS3(*parts)
    with pytest.raises(Retryable, match="incomplete or damaged"):
        s3.verify_and_store(md5)
    assert SNAPSHOT_KEY not in s3.objects


def test_upload_that_is_overwritten_after_its_etag_was_read_is_verified_again() -> None:
    s3 = UploadedS3(SNAPSHOT)
    s3.objects["0"] = SNAPSHOT[::-1]
    with pytest.raises(Retryable, match="incomplete or damaged"):
        s3.verify_and_store(SNAPSHOT_MD5)
    assert SNAPSHOT_KEY not in s3.objects


# Test the verification of an upload with a KMS key, whose ETag proves nothing.


class EncryptedS3(UploadedS3):
    """A fake boto3 S3 client whose objects have a KMS key. It reports the SHA-256 of a copied part."""

    encryption = "aws:kms"

    def get_object(self, **request: str) -> dict[str, Any]:
        response = super().get_object(**request)
        if "Range" in request:
            first, last = map(int, request["Range"].removeprefix("bytes=").split("-"))
            response["Body"] = io.BytesIO(self.objects[request["Key"]][first : last + 1])
        return response

    def upload_part_copy(self, **request: Any) -> dict[str, Any]:
        result = super().upload_part_copy(**request)["CopyPartResult"]
        digest = hashlib.sha256(self.parts[request["PartNumber"]]).digest()
        return {"CopyPartResult": {**result, "ChecksumSHA256": b64encode(digest).decode()}}

    def complete_multipart_upload(self, **request: Any) -> None:
        numbers = [part["PartNumber"] for part in request["MultipartUpload"]["Parts"]]
        self.objects[request["Key"]] = b"".join(self.parts[number] for number in numbers)


class EncryptedS3WithoutChecksums(EncryptedS3):
    """A fake boto3 S3 client that reports no checksum for a copied part."""

    def upload_part_copy(self, **request: Any) -> dict[str, Any]:
        return MultipartS3.upload_part_copy(self, **request)


class EncryptedS3WithSlowCopies(EncryptedS3):
    """A fake boto3 S3 client whose copies time out."""

    def upload_part_copy(self, **_: Any) -> dict[str, Any]:
        raise ReadTimeoutError(endpoint_url="s3")


@pytest.mark.parametrize(
    ("client_class", "downloads"),
    [(EncryptedS3, 0), (EncryptedS3WithoutChecksums, 1), (EncryptedS3WithSlowCopies, 1)],
)
def test_encrypted_upload_is_downloaded_unless_s3_confirms_its_sha256(
    monkeypatch: pytest.MonkeyPatch, client_class: type[EncryptedS3], downloads: int
) -> None:
    monkeypatch.setattr("etcd_resize.aws.restore_folder.MIN_PART_BYTES", 512)
    s3 = client_class(SNAPSHOT)
    assert (s3.verify_and_store(md5=""), s3.downloads) == (SNAPSHOT, downloads)

    for damaged in (b"!" + SNAPSHOT[1:], SNAPSHOT[:-1] + b"!", SNAPSHOT[:-512]):
        s3 = client_class(damaged)
        with pytest.raises(Retryable, match="incomplete or damaged"):
            s3.verify_and_store(SNAPSHOT_MD5)
        assert SNAPSHOT_KEY not in s3.objects
