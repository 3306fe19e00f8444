"""A bucket in another region or account, with copies that nobody can delete before their time.

S3 copies the snapshots itself: their bytes never pass through the function. boto3's own ``copy`` would also
ask for tags and annotations, for which the functions have no permission.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import code, lazy, refusing
from etcd_resize.aws.bucket import region_of
from etcd_resize.errors import Refused

PART_BYTES = 256 * 1024 * 1024
"""S3 copies up to 5 GB in one request. Smaller parts need no long timeout, and are copied side by side."""
PARTS_AT_ONCE = 8
ENCRYPTED = {"ServerSideEncryption": "AES256"}
"""S3's own encryption. A KMS key could be lost together with the region."""


class CopyBucket:
    """The bucket of ``SnapshotCopyBucket``. Every method raises Refused, or Retryable if not permitted."""

    _s3 = lazy("s3")  # which S3 leads to the bucket's region

    def __init__(self, name: str) -> None:
        self._name = name

    def check(self, account: str) -> None:
        """Raise Refused if copies could be deleted, or lost with the region. ``account``: of the stack."""
        with self._calling("use"):
            lock = self._lock()
        if "DefaultRetention" not in lock.get("Rule", {}):
            raise Refused(
                f"SnapshotCopyBucket {self._name} has no Object Lock with a default retention, so copies could"
                " be deleted",
                "set it with aws s3api put-object-lock-configuration",
            )
        if region_of(self._s3, self._name) == self._s3.meta.region_name and self._is_of(account):
            raise Refused(
                f"SnapshotCopyBucket {self._name} is in the region and the account of the stack, and would be"
                " lost with them",
                "name a bucket in another region",
            )

    def write(self, key: str, body: bytes) -> None:
        """Store a document."""
        with self._calling(f"write {key} to"):
            # Object Lock demands a checksum
            self._s3.put_object(
                Bucket=self._name, Key=key, Body=body, ChecksumAlgorithm="SHA256", **ENCRYPTED
            )

    def copy(self, uri: str, key: str) -> None:
        """Copy the object at ``s3://bucket/key``, with its metadata."""
        bucket, _, name = uri.removeprefix("s3://").partition("/")
        source = {"Bucket": bucket, "Key": name}
        to = {"Bucket": self._name, "Key": key}
        with self._calling(f"copy {uri} to"):
            head = self._s3.head_object(**source)
            if head["ContentLength"] <= PART_BYTES:
                self._s3.copy_object(CopySource=source, **to, **ENCRYPTED)
            else:
                self._copy_parts(source, to, head)

    def _copy_parts(self, source: dict[str, str], to: dict[str, str], head: dict[str, Any]) -> None:
        upload = self._s3.create_multipart_upload(Metadata=head["Metadata"], **to, **ENCRYPTED)["UploadId"]
        size = head["ContentLength"]

        def copy_part(number: int) -> dict[str, object]:
            begin = (number - 1) * PART_BYTES
            copied = self._s3.upload_part_copy(
                CopySource=source,
                CopySourceRange=f"bytes={begin}-{min(begin + PART_BYTES, size) - 1}",
                PartNumber=number,
                UploadId=upload,
                **to,
            )
            return {"PartNumber": number, "ETag": copied["CopyPartResult"]["ETag"]}

        try:
            with ThreadPoolExecutor(PARTS_AT_ONCE) as pool:
                parts = [*pool.map(copy_part, range(1, -(-size // PART_BYTES) + 1))]
            self._s3.complete_multipart_upload(UploadId=upload, MultipartUpload={"Parts": parts}, **to)
        except BaseException:
            self._s3.abort_multipart_upload(UploadId=upload, **to)
            raise

    def _lock(self, **owner: str) -> dict[str, Any]:
        try:
            answer = self._s3.get_object_lock_configuration(Bucket=self._name, **owner)
        except ClientError as problem:
            if code(problem) != "ObjectLockConfigurationNotFoundError":
                raise
            return {}
        return dict(answer["ObjectLockConfiguration"])

    def _is_of(self, account: str) -> bool:
        try:
            return bool(self._lock(ExpectedBucketOwner=account))
        except ClientError:  # S3 has just allowed the same request without this condition
            return False

    def _calling(self, action: str) -> AbstractContextManager[None]:
        return refusing(
            f"{action} SnapshotCopyBucket {self._name}", "see docs/lost-region.md", passing="AccessDenied"
        )
