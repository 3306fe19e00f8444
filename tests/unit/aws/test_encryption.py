"""Test which errors of S3 blame a KMS key, and the upload that tests such a key."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws.encryption import translate_data_errors
from etcd_resize.aws.multipart import probe_upload
from etcd_resize.errors import Refused
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error


@pytest.mark.parametrize(
    ("code", "message", "is_key_at_fault"),
    [
        ("KMS.DisabledException", "the key is disabled", True),
        ("AccessDenied", "User: a is not authorized to perform: kms:Decrypt on resource: b", True),
        ("AccessDenied", "The ciphertext refers to a customer master key that does not exist", True),
        ("AccessDenied", "User: a is not authorized to perform: s3:GetObject on resource: b", False),
        ("NoSuchKey", "kms:Backup.db does not exist", False),
    ],
)
def test_key_is_blamed_only_for_an_error_of_kms(code: str, message: str, *, is_key_at_fault: bool) -> None:
    with pytest.raises(Refused) as refusal, translate_data_errors("read a snapshot"):
        raise build_error(code, message)
    assert (refusal.value.problem.kind == "key") == is_key_at_fault


def test_probe_finds_a_key_that_cannot_decrypt_and_always_aborts_its_upload() -> None:
    account, destination = FakeAccount(), {"Bucket": "bucket", "Key": "key-check"}
    account.responses |= {
        "create_multipart_upload": {"UploadId": "1", "SSEKMSKeyId": "the key"},
        "upload_part": {},
        "abort_multipart_upload": {},
    }
    with account.replace_edges():
        s3 = account.connect().client("s3")
        assert probe_upload(s3, destination) == "the key"
        account.responses["upload_part"] = build_error("AccessDenied", "kms:Decrypt", 403)
        with pytest.raises(ClientError, match="kms:Decrypt"):
            probe_upload(s3, destination)
    assert [request["PartNumber"] for request in account.list_requests("upload_part")] == [1, 1]
    assert len(account.list_requests("abort_multipart_upload")) == 2
