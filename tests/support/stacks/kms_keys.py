"""Create the user's KMS keys in the playground."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from playground.client.local import Playground
from tests.support.checkout.doc_pages import read_command_blocks

ACCOUNT = "000000000000"


def create_key(playground: Playground, *statements: Mapping[str, Any]) -> str:
    """Create a key with KMS's default policy and these further statements, and return its ARN."""
    default = {
        "Effect": "Allow",
        "Principal": {"AWS": f"arn:aws:iam::{ACCOUNT}:root"},
        "Action": "kms:*",
        "Resource": "*",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [default, *statements]})
    return str(playground.client("kms").create_key(Policy=policy)["KeyMetadata"]["Arn"])


def read_key_commands() -> list[str]:
    """Return the manual's commands that create a key, give it to the stack, and take a snapshot."""
    (commands,) = read_command_blocks("docs/guides/snapshots.md")["Encrypt the snapshots with your own key"]
    return [command.replace("123456789012", ACCOUNT) for command in commands]


def turn_on_bucket_keys(playground: Playground, bucket: str) -> None:
    """Turn on S3 Bucket Keys, and keep the bucket's default key, as a company's compliance tool does."""
    s3 = playground.client("s3")
    configuration = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    configuration["Rules"][0]["BucketKeyEnabled"] = True
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=configuration)
