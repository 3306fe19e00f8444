"""Write a large S3 object of which most bytes are already stored in other objects.

A recovery writes two such objects: the edited copy of a snapshot, and the final snapshot, which joins the parts that an
instance has uploaded. A Lambda function with a fraction of a vCPU uploads slowly, so S3 copies the unchanged parts on
the server side.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

PART_BYTES = 16 * 1024 * 1024
MAX_PENDING_PARTS = 4
"""How many parts are written at the same time. Each stays in memory until S3 has stored it."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class SourceObject:
    """An S3 object from which parts can be copied."""

    uri: str
    etag: str
    """The ETag from before the object was read. S3 refuses to copy from an object that has changed since."""
    size: int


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
                bucket, _, key = source.uri.removeprefix("s3://").partition("/")
                return {
                    "CopySource": {"Bucket": bucket, "Key": key},
                    "CopySourceIfMatch": source.etag,
                    "CopySourceRange": f"bytes={offset}-{offset + len(content) - 1}",
                }
            offset -= source.size
        return None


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
    upload = {
        **destination,
        "UploadId": s3.create_multipart_upload(Metadata=metadata, **destination)["UploadId"],
    }
    try:
        parts, pending = list[dict[str, Any]](), deque[Future[dict[str, Any]]]()
        with ThreadPoolExecutor(MAX_PENDING_PARTS, thread_name_prefix="part") as pool:
            for index, content in enumerate(_split_into_parts(chunks)):
                if len(pending) == MAX_PENDING_PARTS:
                    parts.append(pending.popleft().result())
                copy_parameters = original.build_copy_parameters(index * PART_BYTES, content)
                pending.append(pool.submit(_write_part, s3, upload, index + 1, content, copy_parameters))
            parts += [future.result() for future in pending]
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)
    except BaseException:
        with suppress(BotoCoreError, ClientError):  # The bucket's lifecycle rule removes the parts otherwise.
            s3.abort_multipart_upload(**upload)
        raise


def _write_part(
    s3: Any, upload: Mapping[str, str], number: int, content: bytes, copy_parameters: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Copy a part, or upload it if it cannot be copied. Return its entry for CompleteMultipartUpload."""
    if copy_parameters:
        try:
            response = s3.upload_part_copy(PartNumber=number, **copy_parameters, **upload)
            return {"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"]}
        except (BotoCoreError, ClientError) as error:
            logger.warning(
                "part %d of %s is uploaded, because the copy failed: %s", number, upload["Key"], error
            )
    return {"PartNumber": number, "ETag": s3.upload_part(PartNumber=number, Body=content, **upload)["ETag"]}


def _split_into_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup chunks of any size into parts of ``PART_BYTES``. Only the last part can be shorter."""
    pieces, missing = list[memoryview](), PART_BYTES
    for chunk in chunks:
        rest = memoryview(chunk)
        while len(rest) >= missing:
            yield b"".join([*pieces, rest[:missing]])
            rest, pieces, missing = rest[missing:], [], PART_BYTES
        if rest:
            pieces.append(rest)
            missing -= len(rest)
    if pieces:
        yield b"".join(pieces)
