"""Parse the S3 URIs that name snapshots, folders and the user's documents."""

from __future__ import annotations

from typing import NamedTuple


class S3Location(NamedTuple):
    """An object or a folder in S3."""

    bucket: str
    key: str
    """The key or the prefix, or empty for the whole bucket."""


def parse_s3_uri(uri: str) -> S3Location:
    """Split ``s3://bucket/key`` without validating it. The scheme is optional.

    Unlike in a URL, ``?``, ``#`` and ``%`` are ordinary characters of the key, so ``urlsplit`` would not do.
    """
    bucket, _, key = uri.removeprefix("s3://").partition("/")
    return S3Location(bucket, key)


def get_file_name(uri: str) -> str:
    """Return the last part of a URI or of a key."""
    return uri.rpartition("/")[2]
