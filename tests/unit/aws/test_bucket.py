"""Test how the functions read and write objects in S3."""

from __future__ import annotations

import hashlib
import io
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import boto3
import pytest
from botocore.exceptions import ClientError
from botocore.response import StreamingBody
from botocore.stub import ANY, Stubber

from etcd_resize.aws import restore_folder
from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.bucket.keys import KeyStore
from etcd_resize.aws.bucket.snapshots import PRESIGNED_URL_SECONDS, SnapshotStore
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.cloudformation.schemas import MAX_TIMEOUT_SECONDS
from etcd_resize.errors import Refused
from etcd_resize.model.identity import Identity
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.recovery.snapshot_names import (
    format_name,
    format_name_prefix,
    format_split_name_prefix,
)
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.builders.snapshots import build_snapshot

# Test which of the bucket's objects count as snapshots of the cluster.


def test_database_of_a_diverged_member_is_never_the_newest_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    prefixes = {100: format_name_prefix(100, last=False), 200: format_split_name_prefix(200)}
    objects = [
        {
            "Key": f"etcd/snapshots/{format_name(prefix, 7, 'etcd-1')}.db",
            "LastModified": datetime.fromtimestamp(at, UTC),
        }
        for at, prefix in prefixes.items()
    ]
    monkeypatch.setattr(SnapshotStore, "_list_objects", lambda *_: objects)
    store, uri = SnapshotStore("bucket"), f"s3://bucket/{objects[0]['Key']}"
    assert store.find_newest_snapshot("etcd") == (100, uri)
    assert store.list_snapshot_uris("etcd") == [uri]


# Test how the key store reads an object from a bucket of the user.


def test_denied_object_may_be_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    s3 = boto3.Session("testing", "testing", region_name="us-east-1").client("s3")
    monkeypatch.setattr(KeyStore, "_s3", s3)
    with Stubber(s3) as stubber:
        stubber.add_client_error("get_object", "AccessDenied", http_status_code=403)
        with pytest.raises(Refused) as raised:
            KeyStore("own").read_object_from_other_bucket("theirs/mistyped.json")
    assert "if the object does not exist" in raised.value.problem.remedy


# Test the hosts of presigned URLs. boto3 builds these URLs offline, so they are the same as with real S3.


MEMBER = Identity("etcd", "etcd-2", "10.0.0.2")
SESSION_TOKEN = "of a role"  # noqa: S105 - not a real token


@pytest.mark.parametrize(
    ("region", "host"),
    [
        ("eu-central-1", "snapshots.s3.eu-central-1.amazonaws.com"),
        ("us-east-1", "snapshots.s3.us-east-1.amazonaws.com"),
        ("cn-north-1", "snapshots.s3.cn-north-1.amazonaws.com.cn"),
    ],
)
def test_presigned_url_uses_regional_host(monkeypatch: pytest.MonkeyPatch, region: str, host: str) -> None:
    """A subnet whose only outbound route is an S3 endpoint cannot reach any other host."""
    for name, value in {
        "AWS_ACCESS_KEY_ID": "a",
        "AWS_SECRET_ACCESS_KEY": "b",
        "AWS_SESSION_TOKEN": SESSION_TOKEN,
        "AWS_DEFAULT_REGION": region,
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    # A session caches the first credentials that it finds.
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    bucket = Bucket("snapshots")
    with Stubber(bucket._s3) as s3:
        expected = {"Bucket": "snapshots", "Key": ANY, "Body": b"document", "ServerSideEncryption": "AES256"}
        s3.add_response("put_object", {}, expected)
        url = urlsplit(bucket.upload_and_presign_user_data(MEMBER, b"document"))
        s3.assert_no_pending_responses()
    query = {name: values[0] for name, values in parse_qs(url.query).items()}
    assert (url.scheme, url.netloc) == ("https", host)
    assert unquote(url.path).startswith("/etcd/userdata/etcd-2@10.0.0.2-")
    assert query["X-Amz-Algorithm"] == "AWS4-HMAC-SHA256"
    assert query["X-Amz-Expires"] == str(PRESIGNED_URL_SECONDS)
    assert query["X-Amz-Security-Token"] == SESSION_TOKEN


def test_presigned_url_outlasts_longest_join() -> None:
    assert PRESIGNED_URL_SECONDS > 2 * MAX_TIMEOUT_SECONDS


# Test that the preview and the recovery itself read a snapshot only once between them.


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
