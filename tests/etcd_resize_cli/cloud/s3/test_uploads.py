"""Test the upload of a release to S3, whose host name depends on the AWS partition, and the policy of its bucket."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from etcd_resize_cli.cloud.s3.uploads import NESTED_TEMPLATE_NAMES, upload_release, upload_template
from etcd_resize_cli.cloud.session import denials
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID, build_error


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
    url = upload_release(account.connect(), "etcd", tmp_path, lambda _: None)
    assert url.startswith(f"https://{host}/etcd-resize-{ACCOUNT_ID}-{region}/")


def test_upload_of_a_release_takes_one_line(tmp_path: Path) -> None:
    for name in ("code.zip", *NESTED_TEMPLATE_NAMES, "template.yaml"):
        (tmp_path / name).touch()
    account = FakeAccount("eu-west-1")
    bucket = f"etcd-resize-{ACCOUNT_ID}-eu-west-1"
    account.s3.create_bucket({"Bucket": bucket})
    lines: list[str] = []

    upload_release(account.connect(), "etcd", tmp_path, lines.append)

    assert lines == [f"uploading the release to the bucket {bucket}"]


def test_two_stacks_share_no_file_and_use_no_folder_of_sam(tmp_path: Path) -> None:
    """``sam delete`` deletes the files that a stack's template names, and the folder that has a stack's name."""
    (tmp_path / "code.zip").touch()
    for name in (*NESTED_TEMPLATE_NAMES, "template.yaml"):
        (tmp_path / name).write_text("s3://RELEASE/code.zip", encoding="utf-8")

    keys: list[str] = []
    for stack in ("etcd", "etcd-dev"):
        account = FakeAccount("eu-west-1")
        upload_release(account.connect(), stack, tmp_path, lambda _: None, "etcd")
        keys += [request["Key"] for request in account.list_requests("put_object")]

    assert len(set(keys)) == 8
    assert not [key for key in keys if key.startswith(("etcd/", "etcd-dev/"))]


@pytest.mark.parametrize(("region", "partition"), [("us-east-1", "aws"), ("cn-north-1", "aws-cn")])
def test_new_bucket_denies_all_requests_without_tls(region: str, partition: str) -> None:
    account, bucket = FakeAccount(region), f"etcd-resize-{ACCOUNT_ID}-{region}"
    upload_template(account.connect(), "", lambda _: None)
    (statement,) = json.loads(account.s3.policies[bucket])["Statement"]
    assert (statement["Effect"], statement["Principal"], statement["Action"]) == ("Deny", "*", "s3:*")
    assert statement["Resource"] == [f"arn:{partition}:s3:::{bucket}", f"arn:{partition}:s3:::{bucket}/*"]
    assert statement["Condition"] == {"Bool": {"aws:SecureTransport": "false"}}


def test_existing_bucket_keeps_its_policy() -> None:
    account, bucket = FakeAccount("eu-west-1"), f"etcd-resize-{ACCOUNT_ID}-eu-west-1"
    account.s3.create_bucket({"Bucket": bucket})
    account.s3.policies[bucket] = "the user's policy"
    upload_template(account.connect(), "", lambda _: None)
    assert account.s3.policies == {bucket: "the user's policy"}


@pytest.mark.parametrize(("code", "status"), [("AccessDenied", 403), ("OperationAborted", 409)])
def test_upload_continues_with_one_notice_if_the_policy_cannot_be_set(
    code: str, status: int, capsys: pytest.CaptureFixture[str]
) -> None:
    account, lines = FakeAccount("eu-west-1"), list[str]()
    denials.reset()
    account.fail_once("put_bucket_policy", build_error(code, status=status))
    upload_template(account.connect(), "", lines.append)
    denials.warn_about_skipped_steps()
    (notice,) = [line for line in lines if "TLS" in line]
    assert code in notice
    assert len(account.list_requests("put_object")) == 1
    assert not capsys.readouterr().err
