"""Test how the key store reads an object from a bucket of the user."""

from __future__ import annotations

import boto3
import pytest
from botocore.stub import Stubber

from etcd_resize.aws.bucket import KeyStore
from etcd_resize.errors import Refused


def test_denied_object_may_be_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    s3 = boto3.Session("testing", "testing", region_name="us-east-1").client("s3")
    monkeypatch.setattr(KeyStore, "_s3", s3)
    with Stubber(s3) as stubber:
        stubber.add_client_error("get_object", "AccessDenied", http_status_code=403)
        with pytest.raises(Refused) as raised:
            KeyStore("own").read_object_from_other_bucket("theirs/mistyped.json")
    assert "check that this object exists" in raised.value.problem.remedy
