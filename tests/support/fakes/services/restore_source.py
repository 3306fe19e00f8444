"""Simulate the bucket that holds the snapshot of ``RestoreFrom``."""

from __future__ import annotations

import io
from types import SimpleNamespace
from typing import Any

from botocore.exceptions import ClientError
from botocore.response import StreamingBody

from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.model.recovery.patroni import PatroniHandling
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.services.bucket import FakeBucket

SNAPSHOT_URI = "s3://earlier/etcd/snapshots/20260101T000000Z-r7-etcd-2.db"
CHECKSUM = "ab" * 32


class BucketWithSnapshot(FakeBucket):
    """A fake bucket with one snapshot. If ``data`` is given, the production code validates those bytes."""

    def __init__(self, data: bytes = b"") -> None:
        super().__init__(restorations={SNAPSHOT_URI: RestoreSnapshot(SNAPSHOT_URI, CHECKSUM, 4096)})
        self.data = data

    def describe_snapshot(self, uri: str) -> RestoreSnapshot:
        return inspect_snapshot_bytes(self.data) if self.data else super().describe_snapshot(uri)


class FakeS3Client:
    """A fake boto3 S3 client with one object. It implements only the calls that a restore needs."""

    def __init__(self, data: bytes, region: str = "eu-west-1") -> None:
        self._data, self._region = data, region
        self.meta = SimpleNamespace(region_name="eu-west-1")
        self.exceptions = SimpleNamespace(NoSuchKey=KeyError)

    def head_bucket(self, **_: str) -> None:
        """Deny the call but reveal the region, as S3 does if the function may read only the object."""
        headers = {"HTTPHeaders": {"x-amz-bucket-region": self._region}}
        raise ClientError({"Error": {"Code": "403"}, "ResponseMetadata": headers}, "HeadBucket")

    def get_object(self, Bucket: str, Key: str, Range: str = "bytes=0-") -> dict[str, Any]:  # noqa: N803 - boto3's
        if f"s3://{Bucket}/{Key}" != SNAPSHOT_URI:
            raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject")
        first, last = Range.removeprefix("bytes=").split("-")
        part = self._data[int(first) : int(last) + 1 if last else None]
        body = StreamingBody(io.BytesIO(part), len(part))
        return {"Body": body, "ContentRange": f"bytes {first}-{last}/{len(self._data)}", "ETag": "1"}

    def generate_presigned_url(self, *_: object, **__: object) -> str:
        return "https://archive/signed"


def inspect_snapshot_bytes(data: bytes, region: str = "eu-west-1") -> RestoreSnapshot:
    """Return what the production code finds out about a snapshot object with these bytes."""
    bucket = RestoreFolder("journal")
    bucket.__dict__["_s3"] = FakeS3Client(data, region)
    bucket.describe_snapshot(SNAPSHOT_URI)
    return bucket.join_snapshot_parts_and_revoke_leases(
        "etcd", [SNAPSHOT_URI], "auto", PatroniHandling(), summarize=False
    )[0]
