"""Uploads the release into a bucket of the account, from which CloudFormation and Lambda read it.

Each file's name has a hash of its content. So a file that has not changed is not uploaded again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path

from botocore.exceptions import ClientError

from etcd_resize.aws import code
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.files import TEMPLATE

NESTED = ("member.yaml", "watch.yaml")
MISSING = {"404", "NoSuchBucket", "NoSuchKey", "NotFound"}


def upload(account: Account, release: Path, say: Callable[[str], None]) -> str:
    """Upload the release, and return the URL of its template."""
    bucket = _bucket(account, say)
    for package in sorted(release.glob("*.zip")):  # the name has its hash already
        _put(account, bucket, package.name, package.read_bytes(), say)
    urls: dict[str, str] = {}
    for name in (*NESTED, TEMPLATE):  # the last one has the URLs of the others
        text = (release / name).read_text(encoding="utf-8").replace("s3://RELEASE/", f"s3://{bucket}/")
        for nested, url in urls.items():
            text = text.replace(f"https://RELEASE/{nested}", url)
        urls[name] = _put_template(account, bucket, name, text, say)
    return urls[TEMPLATE]


def upload_template(account: Account, template: str, say: Callable[[str], None]) -> str:
    """Upload a template that is not of the release, and return its URL."""
    return _put_template(account, _bucket(account, say), TEMPLATE, template, say)


def _put_template(account: Account, bucket: str, name: str, text: str, say: Callable[[str], None]) -> str:
    key = f"{hashlib.sha256(text.encode()).hexdigest()[:16]}-{name}"
    _put(account, bucket, key, text.encode(), say)
    return f"{account.client('s3').meta.endpoint_url}/{bucket}/{key}"  # the host depends on the partition


def _bucket(account: Account, say: Callable[[str], None]) -> str:
    """The bucket of this account and region, created if necessary.

    Raises ClientError if another account has a bucket of that name.
    """
    s3, name = account.client("s3"), f"etcd-resize-{account.number}-{account.region}"
    try:
        s3.head_bucket(Bucket=name, ExpectedBucketOwner=account.number)
    except ClientError as error:
        if code(error) not in MISSING:
            raise
        say(f"creating the bucket {name}, from which Lambda takes the functions")
        place = {"LocationConstraint": account.region}
        s3.create_bucket(
            Bucket=name, **({} if account.region == "us-east-1" else {"CreateBucketConfiguration": place})
        )
    return name


def _put(account: Account, bucket: str, key: str, content: bytes, say: Callable[[str], None]) -> None:
    s3, where = account.client("s3"), {"Bucket": bucket, "Key": key, "ExpectedBucketOwner": account.number}
    try:
        s3.head_object(**where)
    except ClientError as error:
        if code(error) not in MISSING:
            raise
        say(f"uploading {key}")
        s3.put_object(**where, Body=content)
