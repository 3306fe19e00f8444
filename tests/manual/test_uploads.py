"""Test that the manual uploads no data and no private key that every reader of S3 could read."""

from __future__ import annotations

import re

from playground.host.tools import ROOT

UPLOAD_PATTERN = re.compile(r"aws s3 cp (?!--)\S+ (s3://\S+)(.*)")
STACK_BUCKET = "s3://<bucket>/"
"""The placeholder for the stack's own bucket, whose default encryption is the stack's KMS key."""


def test_each_upload_to_a_bucket_of_the_user_names_a_kms_key() -> None:
    pages = (page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md"))
    uploads = [upload for text in pages for upload in UPLOAD_PATTERN.findall(text)]
    own_uploads = [(uri, options) for uri, options in uploads if not uri.startswith(STACK_BUCKET)]

    assert own_uploads
    for uri, options in own_uploads:
        # With an empty ID, S3 would use the key aws/s3, which admits every reader of the account.
        assert '--sse aws:kms --sse-kms-key-id "${key:?}"' in options, uri
