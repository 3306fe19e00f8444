"""Test that the playground's S3 needs a KMS key for the same calls as AWS's."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from tests.support.stacks.kms_keys import create_key, turn_on_bucket_keys
from tests.support.stacks.permissions import create_client, create_role

pytestmark = [pytest.mark.ci, pytest.mark.stack]


def create_bucket(playground: Playground, name: str, key: str) -> dict[str, str]:
    """Create a bucket with this default key, and return the location of an object in it."""
    s3, default = playground.client("s3"), {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key}
    s3.create_bucket(Bucket=name)
    s3.put_bucket_encryption(
        Bucket=name,
        ServerSideEncryptionConfiguration={"Rules": [{"ApplyServerSideEncryptionByDefault": default}]},
    )
    return {"Bucket": name, "Key": "object"}


def create_s3_client(playground: Playground, *kms_actions: str) -> Any:
    statement = {"Effect": "Allow", "Action": ["s3:*", *kms_actions], "Resource": "*"}
    create_role(playground, "encrypting", {"Statement": [statement]})
    return create_client(playground, "s3", "encrypting")


def test_disabled_key_blocks_the_data_but_not_the_metadata_or_another_encryption(
    playground: Playground,
) -> None:
    s3, key = playground.client("s3"), create_key(playground)
    location = create_bucket(playground, "disabled-default", key)
    etag = s3.put_object(**location, Body=b"data")["ETag"]
    assert hashlib.md5(b"data", usedforsecurity=False).hexdigest() not in etag
    upload = {**location, "UploadId": s3.create_multipart_upload(**location)["UploadId"], "PartNumber": 1}
    playground.client("kms").disable_key(KeyId=key)
    plain = {"Bucket": location["Bucket"], "Key": "plain", "ServerSideEncryption": "AES256"}
    for call, arguments in (
        (s3.get_object, location),
        (s3.put_object, location),
        (s3.create_multipart_upload, location),
        (s3.upload_part, upload),
        (s3.copy_object, {**plain, "CopySource": location}),
    ):
        with pytest.raises(ClientError, match=r"KMS\.DisabledException"):
            call(**arguments)
    assert s3.head_object(**location)["SSEKMSKeyId"] == key
    assert s3.put_object(**plain)["ServerSideEncryption"] == "AES256"


def test_default_key_needs_the_permission_to_encrypt_and_a_part_also_to_decrypt(
    playground: Playground,
) -> None:
    location = create_bucket(playground, "guarded-default", create_key(playground))
    with pytest.raises(ClientError, match="kms:GenerateDataKey"):
        create_s3_client(playground).put_object(**location)
    s3 = create_s3_client(playground, "kms:GenerateDataKey")
    upload_id = s3.create_multipart_upload(**location)["UploadId"]
    with pytest.raises(ClientError, match="kms:Decrypt"):
        s3.upload_part(**location, UploadId=upload_id, PartNumber=1)


def test_key_of_another_account_must_allow_the_caller(playground: Playground) -> None:
    command = "AWS_ACCESS_KEY_ID=222222222222 aws kms create-key --query KeyMetadata.Arn --output text"
    location = create_bucket(
        playground, "foreign-default", playground.run_command("sh", "-c", command, timeout=60).stdout.strip()
    )
    with pytest.raises(ClientError, match="no resource-based policy allows"):
        create_s3_client(playground, "kms:*").put_object(**location)


def test_bucket_key_makes_the_bucket_the_encryption_context_unless_a_write_opts_out(
    playground: Playground,
) -> None:
    administrator, key = playground.client("s3"), create_key(playground)
    location = create_bucket(playground, "bucket-keys", key)
    turn_on_bucket_keys(playground, "bucket-keys")
    for_objects = {"StringLike": {"kms:EncryptionContext:aws:s3:arn": "arn:aws:s3:::bucket-keys/*"}}
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Allow", "Action": "kms:*", "Resource": "*", "Condition": for_objects},
    ]
    create_role(playground, "by-object", {"Statement": statements})
    s3 = create_client(playground, "s3", "by-object")
    administrator.put_object(**location)
    assert s3.head_object(**location)["BucketKeyEnabled"]
    upload_id = administrator.create_multipart_upload(**location)["UploadId"]
    for call, arguments in (
        (s3.get_object, {}),
        (s3.put_object, {}),
        (s3.upload_part, {"UploadId": upload_id, "PartNumber": 1}),
    ):
        with pytest.raises(ClientError, match="kms:"):
            call(**location, **arguments)
    s3.put_object(**location, ServerSideEncryption="aws:kms", SSEKMSKeyId=key, BucketKeyEnabled=False)
    assert "BucketKeyEnabled" not in s3.get_object(**location)


def test_earlier_version_needs_its_own_key(playground: Playground) -> None:
    administrator, key = playground.client("s3"), create_key(playground)
    location = create_bucket(playground, "keyed-versions", key)
    administrator.put_bucket_versioning(
        Bucket="keyed-versions", VersioningConfiguration={"Status": "Enabled"}
    )
    earlier = {**location, "VersionId": administrator.put_object(**location)["VersionId"]}
    administrator.put_object(**location, ServerSideEncryption="AES256")
    copy = {**location, "Key": "copy", "ServerSideEncryption": "AES256", "CopySource": earlier}
    s3 = create_s3_client(playground)
    assert s3.get_object(**location)["ServerSideEncryption"] == "AES256"
    for call, arguments in ((s3.get_object, earlier), (s3.copy_object, copy)):
        with pytest.raises(ClientError, match="kms:Decrypt"):
            call(**arguments)
    playground.client("kms").disable_key(KeyId=key)
    with pytest.raises(ClientError, match=r"KMS\.DisabledException"):
        administrator.copy_object(**copy)
