"""The hosts of presigned URLs. boto3 makes these URLs without a call, so the test sees those of real S3."""

from __future__ import annotations

from urllib.parse import parse_qs, unquote, urlsplit

import pytest
from botocore.stub import ANY, Stubber

from etcd_resize.aws.bucket import URL_SECONDS, Bucket
from etcd_resize.cloudformation.request import LONGEST_TIMEOUT
from etcd_resize.model.membership import Identity

MEMBER = Identity("etcd", "etcd-2", "10.0.0.2")
SESSION = "of a role"


@pytest.mark.parametrize(
    ("region", "host"),
    [
        ("eu-central-1", "snapshots.s3.eu-central-1.amazonaws.com"),
        ("us-east-1", "snapshots.s3.us-east-1.amazonaws.com"),
        ("cn-north-1", "snapshots.s3.cn-north-1.amazonaws.com.cn"),
    ],
)
def test_a_presigned_url_names_the_region_s_own_host(
    monkeypatch: pytest.MonkeyPatch, region: str, host: str
) -> None:
    """A subnet whose only way out is an S3 endpoint reaches no other host."""
    for name, value in {
        "AWS_ACCESS_KEY_ID": "a",
        "AWS_SECRET_ACCESS_KEY": "b",
        "AWS_SESSION_TOKEN": SESSION,
        "AWS_DEFAULT_REGION": region,
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)  # a session keeps the first credentials that it finds
    bucket = Bucket("snapshots")
    with Stubber(bucket._s3) as s3:
        s3.add_response("put_object", {}, {"Bucket": "snapshots", "Key": ANY, "Body": b"document"})
        url = urlsplit(bucket.keep(MEMBER, b"document"))
        s3.assert_no_pending_responses()
    query = {name: values[0] for name, values in parse_qs(url.query).items()}
    assert (url.scheme, url.netloc) == ("https", host)
    assert unquote(url.path).startswith("/etcd/userdata/etcd-2@10.0.0.2-")
    assert query["X-Amz-Algorithm"] == "AWS4-HMAC-SHA256"
    assert query["X-Amz-Expires"] == str(URL_SECONDS)
    assert query["X-Amz-Security-Token"] == SESSION


def test_a_url_lives_longer_than_a_join_may_take() -> None:
    assert URL_SECONDS > 2 * LONGEST_TIMEOUT
