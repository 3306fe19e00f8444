"""Test the upload of a release to S3, whose host name depends on the AWS partition."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import boto3
import pytest

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.uploads import NESTED_TEMPLATE_NAMES, upload_release


class FakeUploadAccount:
    """A fake account whose S3 accepts every request. ``stored`` holds the objects by key."""

    account_id = "123456789012"

    def __init__(self, region: str) -> None:
        self.region, self.stored = region, dict[str, bytes]()
        real = boto3.client("s3", region, aws_access_key_id="a", aws_secret_access_key="b")
        self._s3 = SimpleNamespace(
            meta=real.meta,
            head_bucket=lambda **_: None,
            head_object=lambda **request: self.stored.setdefault(request["Key"], b""),
        )

    def client(self, _: str) -> Any:
        return self._s3


@pytest.mark.parametrize(
    ("region", "host"),
    [
        ("eu-west-1", "s3.eu-west-1.amazonaws.com"),
        ("cn-north-1", "s3.cn-north-1.amazonaws.com.cn"),
        ("eusc-de-east-1", "s3.eusc-de-east-1.amazonaws.eu"),
    ],
)
def test_template_url_uses_the_s3_host_of_the_partition(tmp_path: Path, region: str, host: str) -> None:
    for name in (*NESTED_TEMPLATE_NAMES, "template.yaml"):
        (tmp_path / name).write_text("", encoding="utf-8")
    account = FakeUploadAccount(region)
    url = upload_release(cast("Account", account), tmp_path, lambda _: None)
    assert url.startswith(f"https://{host}/etcd-resize-123456789012-{region}/")
