"""Upload the release to a bucket in the user's account, from which CloudFormation and Lambda read it.

Each object key contains a hash of the content, so an unchanged file is not uploaded again. A service role with a
prefix has its own bucket, so that the operators of other stacks cannot replace the code that its stacks run.

Each stack has its own folder in the bucket, because ``sam delete`` deletes the files that a stack's template names.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Mapping
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.release_files import MAIN_TEMPLATE_NAME

NESTED_TEMPLATE_NAMES = ("member.yaml", "watch.yaml")
STACKS_FOLDER = "_stacks"
"""The parent of the stacks' folders. No stack can have this name, so it differs from each saved ``s3_prefix``."""
NOT_FOUND_CODES = {"404", "NoSuchBucket", "NoSuchKey", "NotFound"}


def upload_release(
    account: Account, stack_name: str, release: Path, echo: Callable[[str], None], role_prefix: str = ""
) -> str:
    """Upload the packages and templates of the release for one stack, and return the URL of the main template."""
    bucket = ensure_upload_bucket(account, echo, role_prefix)
    folder = f"{STACKS_FOLDER}/{stack_name}/"

    # A package's file name already contains its hash.
    contents = {folder + package.name: package.read_bytes() for package in sorted(release.glob("*.zip"))}

    urls: dict[str, str] = {}
    # The main template is last, because it needs the others' URLs.
    for name in (*NESTED_TEMPLATE_NAMES, MAIN_TEMPLATE_NAME):
        text = (
            (release / name).read_text(encoding="utf-8").replace("s3://RELEASE/", f"s3://{bucket}/{folder}")
        )
        for nested, url in urls.items():
            text = text.replace(f"https://RELEASE/{nested}", url)
        key = folder + _format_hashed_name(name, text)
        contents[key] = text.encode()
        urls[name] = _format_url(account, bucket, key)

    _put_missing_objects(account, bucket, contents, "the release", echo)
    return urls[MAIN_TEMPLATE_NAME]


def upload_template(
    account: Account, template: str, echo: Callable[[str], None], role_prefix: str = ""
) -> str:
    """Upload the text of a single template to the account's upload bucket, and return its URL.

    The bucket is created if it does not exist.
    """
    bucket = ensure_upload_bucket(account, echo, role_prefix)
    key = _format_hashed_name(MAIN_TEMPLATE_NAME, template)
    _put_missing_objects(account, bucket, {key: template.encode()}, "the template", echo)
    return _format_url(account, bucket, key)


def _format_hashed_name(name: str, text: str) -> str:
    return f"{hashlib.sha256(text.encode()).hexdigest()[:16]}-{name}"


def _format_url(account: Account, bucket: str, key: str) -> str:
    # The host depends on the AWS partition.
    return f"{account.client('s3').meta.endpoint_url}/{bucket}/{key}"


def format_upload_bucket_name(account_id: str, region: str, role_prefix: str) -> str:
    """Return the name of the upload bucket for the stacks of one service role in one region."""
    return f"{role_prefix}-etcd-resize-{account_id}-{region}".removeprefix("-")


def ensure_upload_bucket(account: Account, echo: Callable[[str], None], role_prefix: str) -> str:
    """Return the name of the upload bucket for this account, region and prefix, and create the bucket if necessary.

    Raise ClientError if another account owns a bucket of that name.
    """
    s3 = account.client("s3")
    name = format_upload_bucket_name(account.account_id, account.region, role_prefix)

    try:
        s3.head_bucket(Bucket=name, ExpectedBucketOwner=account.account_id)
    except ClientError as error:
        if get_error_code(error) not in NOT_FOUND_CODES:
            raise
        echo(f"creating the bucket {name}, for the templates and the functions' code")
        location = {"LocationConstraint": account.region}
        s3.create_bucket(
            Bucket=name, **({} if account.region == "us-east-1" else {"CreateBucketConfiguration": location})
        )
        _require_tls(account, name, echo)

    return name


def _require_tls(account: Account, bucket: str, echo: Callable[[str], None]) -> None:
    """Give a new bucket a policy that denies requests without TLS, or print why that has failed.

    The operators' policies do not allow this, because a bucket policy could also let another account replace the
    code. The command itself always uses TLS, so it continues without the policy.
    """
    s3 = account.client("s3")
    arn = f"arn:{s3.meta.partition}:s3:::{bucket}"
    statement = {
        "Sid": "OnlyEncryptedConnections",
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:*",
        "Resource": [arn, f"{arn}/*"],
        "Condition": {"Bool": {"aws:SecureTransport": "false"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    try:
        s3.put_bucket_policy(Bucket=bucket, Policy=policy, ExpectedBucketOwner=account.account_id)
    except (BotoCoreError, ClientError) as error:
        denials.dismiss(error)
        echo(f"the bucket has no policy that requires TLS, which an administrator can add later: {error}")


def _put_missing_objects(
    account: Account,
    bucket: str,
    contents: Mapping[str, bytes],
    description: str,
    echo: Callable[[str], None],
) -> None:
    """Upload the ``contents`` by key, in their order, except those that the bucket already has.

    If anything is uploaded, print one line that has the ``description``.
    """
    s3 = account.client("s3")
    location = {"Bucket": bucket, "ExpectedBucketOwner": account.account_id}
    lookups = {key: start_read(s3.head_object, **location, Key=key) for key in contents}

    missing_keys = []
    for key, finish_lookup in lookups.items():
        try:
            finish_lookup()
        except ClientError as error:
            if get_error_code(error) not in NOT_FOUND_CODES:
                raise
            missing_keys.append(key)

    if missing_keys:
        echo(f"uploading {description} to the bucket {bucket}")
    for key in missing_keys:
        s3.put_object(**location, Key=key, Body=contents[key])
