"""Test the hosts of presigned URLs. boto3 builds these URLs offline, so they are the same as with real S3."""

from __future__ import annotations

from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from botocore.stub import ANY, Stubber

from etcd_resize.aws.bucket import PRESIGNED_URL_SECONDS, Bucket
from etcd_resize.cloudformation.request import MAX_TIMEOUT_SECONDS
from etcd_resize.model.membership import Identity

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
        s3.add_response("put_object", {}, {"Bucket": "snapshots", "Key": ANY, "Body": b"document"})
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
