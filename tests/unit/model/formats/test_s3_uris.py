"""Test the parsing of S3 URIs."""

from __future__ import annotations

import pytest

from etcd_resize.model.formats.s3_uris import parse_s3_uri


@pytest.mark.parametrize(
    ("uri", "bucket", "key"),
    [
        ("s3://backups/etcd/snapshots/monday.db", "backups", "etcd/snapshots/monday.db"),
        ("backups/monday.db", "backups", "monday.db"),
        ("s3://backups", "backups", ""),
        ("s3://backups/", "backups", ""),
        ("s3://backups//why?#1%20.db", "backups", "/why?#1%20.db"),
    ],
)
def test_key_is_everything_after_the_first_slash(uri: str, bucket: str, key: str) -> None:
    assert parse_s3_uri(uri) == (bucket, key)
