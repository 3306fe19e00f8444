"""Test the upload of a release to S3, whose host name depends on the AWS partition."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize_cli.cloud.uploads import NESTED_TEMPLATE_NAMES, upload_release
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID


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
    account = FakeAccount(region)
    url = upload_release(account.connect(), tmp_path, lambda _: None)
    assert url.startswith(f"https://{host}/etcd-resize-{ACCOUNT_ID}-{region}/")
