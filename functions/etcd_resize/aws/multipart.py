"""Write large S3 objects with little CPU time, because a Lambda function has only a fraction of a vCPU.

S3 copies the bytes that it already has in other objects. That applies to most of the edited copy of a snapshot, and to
the final snapshot, which an instance has uploaded.
"""

from __future__ import annotations

import hashlib
import logging
import zlib
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import Refused
from etcd_resize.model.formats.s3_uris import parse_s3_uri

MIN_PART_BYTES = 5 * 1024 * 1024
"""S3 refuses a smaller part, unless it is the last one."""
PART_BYTES = 16 * 1024 * 1024
STREAM_PART_BYTES = 8 * 1024 * 1024
MAX_PENDING_PARTS = 4
"""How many parts are written at the same time. Each stays in memory until S3 has stored it."""
COPY_PART_BYTES = 256 * 1024 * 1024
"""S3 copies up to 5 GB in one request, but smaller parts need no long timeout and can be copied in parallel."""
MAX_PARALLEL_COPIES = 8
"""How many parts are copied at the same time."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class SourceObject:
    """An S3 object from which parts can be copied."""

    uri: str
    etag: str
    """The ETag from before the object was read. S3 refuses to copy from an object that has changed since."""
    size: int
    encryption: str = ""
    """The server-side encryption that S3 has reported, or an empty string if it is unknown."""

    def has_md5(self, md5: str) -> bool:
        """Return whether the ETag proves that the stored bytes have this MD5, which is in hexadecimal.

        The ETag is the MD5 only if the object was uploaded in one request, and is encrypted with S3-managed keys
        (https://docs.aws.amazon.com/AmazonS3/latest/API/API_Object.html).
        """
        return self.encryption == "AES256" and self.etag == f'"{md5}"'

    def build_copy_parameters(self) -> dict[str, Any]:
        """Return the parameters with which S3 copies from this object, unless it has changed."""
        bucket, key = parse_s3_uri(self.uri)
        return {"CopySource": {"Bucket": bucket, "Key": key}, "CopySourceIfMatch": self.etag}

    def build_range_parameters(self, offset: int, max_length: int) -> dict[str, Any]:
        """Return the parameters with which UploadPartCopy copies a range of this object, unless it has changed."""
        last_byte = min(offset + max_length, self.size) - 1
        return {**self.build_copy_parameters(), "CopySourceRange": f"bytes={offset}-{last_byte}"}


@dataclass(frozen=True)
class Original:
    """The file from which a new object is derived. It consists of one or more S3 objects."""

    objects: tuple[SourceObject, ...]
    has_bytes_at: Callable[[int, bytes], bool]
    """A function that returns whether the file has the given bytes at the given offset."""

    @property
    def is_worth_copying(self) -> bool:
        """Return whether the file is large enough for a multipart upload."""
        return sum(source.size for source in self.objects) > PART_BYTES

    def build_copy_parameters(self, offset: int, content: bytes) -> dict[str, Any] | None:
        """Return the parameters with which UploadPartCopy copies this part, or None if it must be uploaded."""
        # The short last part is uploaded, because S3 refuses to copy a range of an object that has less than 5 MB.
        if len(content) < PART_BYTES or not self.has_bytes_at(offset, content):
            return None
        for source in self.objects:
            if 0 <= offset <= source.size - len(content):
                return source.build_range_parameters(offset, len(content))
            offset -= source.size
        return None


def upload_stream(
    s3: Any, destination: Mapping[str, str], metadata: Mapping[str, str], chunks: Iterable[bytes]
) -> None:
    """Upload the chunks as one object, with a checksum for each part that S3 verifies.

    Nothing is stored if iterating over ``chunks`` raises an error. The errors of boto3 are not translated. boto3's own
    ``upload_fileobj`` is not used, because it copies each byte many times to append the checksums to the stream.
    """
    contents = _split_into_parts(chunks, STREAM_PART_BYTES)
    first = next(contents, b"")
    if len(first) < STREAM_PART_BYTES:
        s3.put_object(Body=first, ChecksumCRC32=_compute_crc32(first), Metadata=metadata, **destination)
        return
    with _open_multipart_upload(s3, destination, Metadata=metadata, ChecksumAlgorithm="CRC32") as upload:

        def upload_part(number: int, content: bytes) -> dict[str, Any]:
            part = {"PartNumber": number, "ChecksumCRC32": _compute_crc32(content)}
            return {**part, "ETag": s3.upload_part(Body=content, **part, **upload)["ETag"]}

        parts = _write_parts_in_parallel(upload_part, chain([first], contents))
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)


def upload_with_server_side_copies(
    s3: Any,
    destination: Mapping[str, str],
    metadata: Mapping[str, str],
    chunks: Iterable[bytes],
    original: Original,
) -> None:
    """Store the chunks as one object, and let S3 copy those parts that are the same in ``original``.

    ``destination`` has the parameters ``Bucket`` and ``Key``. Nothing is stored if iterating over ``chunks`` raises an
    error. The errors of boto3 are not translated.
    """
    with _open_multipart_upload(s3, destination, Metadata=metadata) as upload:

        def write_part(number: int, content: bytes) -> dict[str, Any]:
            copy_parameters = original.build_copy_parameters((number - 1) * PART_BYTES, content)
            return _write_part(s3, upload, number, content, copy_parameters)

        parts = _write_parts_in_parallel(write_part, _split_into_parts(chunks, PART_BYTES))
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)


def copy_object(s3: Any, source: SourceObject, destination: Mapping[str, str], **attributes: object) -> None:
    """Let S3 copy a whole object. Nothing is stored if its ETag has changed. The errors of boto3 are not translated.

    ``attributes`` are the parameters that describe the new object, such as ``Metadata``. boto3's own ``copy`` is not
    used, because it also requests tags and annotations, for which the functions have no permission.
    """
    if source.size <= COPY_PART_BYTES:
        s3.copy_object(
            MetadataDirective="REPLACE", **source.build_copy_parameters(), **destination, **attributes
        )
        return
    with _open_multipart_upload(s3, destination, **attributes) as upload:

        def copy_part_at(offset: int) -> dict[str, Any]:
            parameters = source.build_range_parameters(offset, COPY_PART_BYTES)
            return _copy_part(s3, upload, offset // COPY_PART_BYTES + 1, parameters)

        with ThreadPoolExecutor(MAX_PARALLEL_COPIES, thread_name_prefix="part") as pool:
            parts = list(pool.map(copy_part_at, range(0, source.size, COPY_PART_BYTES)))
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)


def copy_object_if_trailer_matches(
    s3: Any, source: SourceObject, trailer: bytes, destination: Mapping[str, str], **attributes: object
) -> None:
    """Let S3 copy an object that ends with ``trailer``, which must be the SHA-256 of the bytes before it.

    These bytes become the first part of the copy, and S3 reports the SHA-256 of that part with any encryption
    (https://docs.aws.amazon.com/AmazonS3/latest/API/API_CopyPartResult.html). They must be between ``MIN_PART_BYTES``
    and 5 GB long. Raises Refused, and stores nothing, unless S3 confirms the trailer. The errors of boto3 are not
    translated.
    """
    expected_checksum = b64encode(trailer).decode()
    content_range = source.build_range_parameters(0, source.size - len(trailer))

    with _open_multipart_upload(s3, destination, ChecksumAlgorithm="SHA256", **attributes) as upload:
        result = s3.upload_part_copy(PartNumber=1, **content_range, **upload)["CopyPartResult"]
        checksum = result.get("ChecksumSHA256", "no checksum")
        if checksum != expected_checksum:
            raise Refused(
                f"{source.uri} ends with the SHA-256 {expected_checksum}, but S3 reports {checksum}", ""
            )
        content_part = {"PartNumber": 1, "ChecksumSHA256": checksum, "ETag": result["ETag"]}

        trailer_part = {"PartNumber": 2, "ChecksumSHA256": _compute_sha256(trailer)}
        trailer_part["ETag"] = s3.upload_part(Body=trailer, **trailer_part, **upload)["ETag"]

        s3.complete_multipart_upload(MultipartUpload={"Parts": [content_part, trailer_part]}, **upload)


def probe_upload(s3: Any, destination: Mapping[str, str], **attributes: object) -> str:
    """Upload one part and abort the upload, and return the ARN of the KMS key that S3 has used, or an empty string.

    A part needs the key both to encrypt and to decrypt, and leaves no object behind. The errors of boto3 are not
    translated.
    """
    response = s3.create_multipart_upload(ChecksumAlgorithm="CRC32", **destination, **attributes)
    upload = {**destination, "UploadId": response["UploadId"]}
    try:
        s3.upload_part(PartNumber=1, Body=b"test", ChecksumCRC32=_compute_crc32(b"test"), **upload)
    finally:
        _try_abort_upload(s3, upload)
    return str(response.get("SSEKMSKeyId", ""))


@contextmanager
def _open_multipart_upload(
    s3: Any, destination: Mapping[str, str], **attributes: object
) -> Iterator[dict[str, str]]:
    """Begin a multipart upload, and yield the parameters that identify it. Abort it if the block raises an error."""
    upload = {**destination, "UploadId": s3.create_multipart_upload(**destination, **attributes)["UploadId"]}
    try:
        yield upload
    except BaseException:
        _try_abort_upload(s3, upload)
        raise


def _try_abort_upload(s3: Any, upload: Mapping[str, str]) -> None:
    with suppress(BotoCoreError, ClientError):  # The bucket's lifecycle rule removes the parts otherwise.
        s3.abort_multipart_upload(**upload)


def _write_parts_in_parallel(
    write_part: Callable[[int, bytes], dict[str, Any]], contents: Iterable[bytes]
) -> list[dict[str, Any]]:
    """Call ``write_part`` with the number and the content of each part, and return the results in order."""
    parts = list[dict[str, Any]]()
    pending = deque[Future[dict[str, Any]]]()
    with ThreadPoolExecutor(MAX_PENDING_PARTS, thread_name_prefix="part") as pool:
        for number, content in enumerate(contents, 1):
            if len(pending) == MAX_PENDING_PARTS:
                parts.append(pending.popleft().result())
            pending.append(pool.submit(write_part, number, content))
        return parts + [future.result() for future in pending]


def _compute_crc32(content: bytes) -> str:
    """Compute the CRC-32 in the encoding that S3 expects."""
    return b64encode(zlib.crc32(content).to_bytes(4, "big")).decode()


def _compute_sha256(content: bytes) -> str:
    """Compute the SHA-256 in the encoding that S3 expects."""
    return b64encode(hashlib.sha256(content).digest()).decode()


def _copy_part(
    s3: Any, upload: Mapping[str, str], number: int, parameters: Mapping[str, Any]
) -> dict[str, Any]:
    """Copy a part, and return its entry for CompleteMultipartUpload."""
    response = s3.upload_part_copy(PartNumber=number, **parameters, **upload)
    return {"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"]}


def _write_part(
    s3: Any, upload: Mapping[str, str], number: int, content: bytes, copy_parameters: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Copy a part, or upload it if it cannot be copied. Return its entry for CompleteMultipartUpload."""
    if copy_parameters:
        try:
            return _copy_part(s3, upload, number, copy_parameters)
        except (BotoCoreError, ClientError) as error:
            logger.warning(
                "part %d of %s is uploaded, because the copy failed: %s", number, upload["Key"], error
            )
    return {"PartNumber": number, "ETag": s3.upload_part(PartNumber=number, Body=content, **upload)["ETag"]}


def _split_into_parts(chunks: Iterable[bytes], part_bytes: int) -> Iterator[bytes]:
    """Regroup chunks of any size into parts of ``part_bytes``. Only the last part can be shorter."""
    pieces = list[memoryview]()
    missing = part_bytes

    for chunk in chunks:
        rest = memoryview(chunk)
        while len(rest) >= missing:
            yield b"".join([*pieces, rest[:missing]])
            rest = rest[missing:]
            pieces = []
            missing = part_bytes
        if rest:
            pieces.append(rest)
            missing -= len(rest)

    if pieces:
        yield b"".join(pieces)
