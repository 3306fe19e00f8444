"""Choose how S3 encrypts an object, and recognize the failures of a KMS key.

The snapshots' key protects etcd's data, and never the means to operate the stack. Data is written without a header, so
that it gets the bucket's default, as the presigned uploads of the agents do. Everything else names its encryption.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from etcd_resize.aws import get_error_code, translate_aws_errors
from etcd_resize.errors import Forbidden, Refused
from etcd_resize.model.aws.denials import DenialHint
from etcd_resize.model.aws.kms_keys import UNUSABLE_KEY_REMEDY, append_key_recovery

_KMS_DENIAL_PATTERN = re.compile(r"\bkms:[A-Z]|customer master key")
"""Matches the denials that S3 passes on from KMS. KMS also denies the decryption with a key that was deleted."""


def build_encryption_parameters(kms_key: str = "") -> dict[str, str | bool]:
    """Return the parameters of a write that uses this KMS key, or else S3's own, whatever the bucket's default is.

    The write opts out of S3 Bucket Keys, with which the encryption context would be the bucket's ARN. The policy of
    the certificates' key, and the operators' policies for the copies, need the ARN of the object.
    """
    if kms_key:
        return {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": kms_key, "BucketKeyEnabled": False}
    return {"ServerSideEncryption": "AES256"}


@contextmanager
def translate_data_errors(action: str, remedy: str = "", hints: Iterable[DenialHint] = ()) -> Iterator[None]:
    """Translate errors as ``translate_aws_errors`` does, but give the kind "key" to those that come from KMS."""
    try:
        with translate_aws_errors(action, remedy, hints):
            yield
    except Refused as error:
        is_denial = isinstance(error, Forbidden)
        if not (
            get_error_code(error).startswith("KMS.")
            or (is_denial and _KMS_DENIAL_PATTERN.search(str(error.__cause__)))
        ):
            raise

        remedy = f"{error.problem.remedy}. Or {UNUSABLE_KEY_REMEDY}" if is_denial else UNUSABLE_KEY_REMEDY
        remedy = append_key_recovery(remedy, error.problem.text)
        raise error.from_problem(replace(error.problem, kind="key", remedy=remedy)) from error.__cause__
