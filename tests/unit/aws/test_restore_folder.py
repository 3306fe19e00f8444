"""Test that the preview and the recovery itself read a snapshot only once between them."""

from __future__ import annotations

import hashlib
import io
from types import SimpleNamespace
from typing import IO, Any

import pytest
from botocore.exceptions import ClientError
from botocore.response import StreamingBody

from etcd_resize.aws import restore_folder
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.model.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.snapshots import build_snapshot

KEY = "etcd/restore/a.db"
ORDERS = PatroniCluster("/service/orders/", "7000000001", "{}")


class CountingS3:
    """A fake boto3 S3 client that counts the downloads of whole snapshots."""

    def __init__(self) -> None:
        self.objects, self.downloads, self.is_writable = {KEY: build_snapshot()}, 0, True
        self.exceptions = SimpleNamespace(NoSuchKey=FileNotFoundError)

    def get_object(self, **request: str) -> dict[str, Any]:
        if (data := self.objects.get(request["Key"])) is None:
            raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject")
        self.downloads += request["Key"].endswith(".db") and "Range" not in request
        return {
            "Body": StreamingBody(io.BytesIO(data), len(data)),
            "ETag": hashlib.sha256(data).hexdigest(),
            "ContentRange": f"bytes 0-0/{len(data)}",
        }

    def put_object(self, **request: Any) -> dict[str, str]:
        if not self.is_writable:
            raise ClientError({"Error": {"Code": "AccessDenied"}}, "PutObject")
        self.objects[request["Key"]] = request["Body"]
        return {"ETag": hashlib.sha256(request["Body"]).hexdigest()}

    def upload_fileobj(self, file: IO[bytes], bucket: str, key: str, **_: object) -> None:
        self.put_object(Key=key, Body=file.read())

    def prepare(self, leases: str = "auto", live: tuple[PatroniCluster, ...] = (ORDERS,)) -> RestoreSnapshot:
        """Prepare the snapshot as a new invocation of the function does, and check the result's checksum."""
        folder = RestoreFolder("bucket")
        folder.__dict__["_s3"] = self
        snapshot, _ = folder.join_snapshot_parts_and_revoke_leases(
            "etcd",
            [f"s3://bucket/{KEY}"],
            leases,
            PatroniHandling(pause=True, live_clusters=live),
            summarize=True,
        )
        assert (
            hashlib.sha256(self.objects[snapshot.uri.removeprefix("s3://bucket/")]).hexdigest()
            == snapshot.sha256
        )
        return snapshot


def test_second_request_does_not_read_the_snapshot_again() -> None:
    s3 = CountingS3()
    assert s3.prepare() == s3.prepare()
    assert s3.downloads == 1


def test_result_is_not_used_for_other_content_leases_or_patroni_clusters() -> None:
    s3 = CountingS3()
    results = {
        s3.prepare(),
        s3.prepare("keep"),
        s3.prepare(live=(PatroniCluster("/other/", "7000000002", "{}"),)),
    }
    s3.objects[KEY] = build_snapshot(version=b"3.6.0")
    assert len({result.uri for result in (*results, s3.prepare())}) == s3.downloads == 4


@pytest.mark.parametrize("fault", ["copy deleted", "record damaged", "about to expire"])
def test_unusable_result_is_prepared_again(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    s3 = CountingS3()
    first = s3.prepare()
    if fault == "copy deleted":
        del s3.objects[first.uri.removeprefix("s3://bucket/")]
    elif fault == "record damaged":
        s3.objects |= {key: b"[" for key in s3.objects if key.endswith(".json")}
    else:
        monkeypatch.setattr(restore_folder, "CACHE_SECONDS", 0)
    assert (s3.prepare(), s3.downloads) == (first, 2)


def test_unchanged_snapshot_needs_no_permission_to_write() -> None:
    s3 = CountingS3()
    s3.is_writable = False
    assert s3.prepare("keep").uri == f"s3://bucket/{KEY}"
