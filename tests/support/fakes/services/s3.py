"""Simulate S3 in memory, for the product's own stores. This module has S3's rules, and none of the product's."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any

from botocore.exceptions import ClientError

BUCKET_NAME = "bucket"
_HTTP_STATUSES = {
    "AccessDenied": HTTPStatus.FORBIDDEN,
    "KMS.DisabledException": HTTPStatus.BAD_REQUEST,
    "NoSuchBucket": HTTPStatus.NOT_FOUND,
    "NoSuchKey": HTTPStatus.NOT_FOUND,
    "PreconditionFailed": HTTPStatus.PRECONDITION_FAILED,
}


class NoSuchKey(ClientError):  # type: ignore[misc]
    """The exception that a boto3 client offers as ``exceptions.NoSuchKey``."""


@dataclass
class FakeS3:
    """A boto3 S3 client that evaluates the preconditions of a write. It keeps no earlier versions of an object."""

    objects: dict[str, bytes] = field(default_factory=dict)
    """The objects of the stack's bucket by key, and those of other buckets by ``<bucket>/<key>``."""
    get_error_code: Callable[[], str] = field(default=str, repr=False, compare=False)
    """Returns the code with which each call fails, or an empty string."""
    before_next_write: Callable[[], object] | None = None
    """A hook that runs once, between a writer's read and its write."""

    default_key: str = ""
    """The KMS key of the bucket's default encryption, or empty for S3's own."""
    unusable_keys: set[str] = field(default_factory=set)
    object_keys: dict[str, str] = field(default_factory=dict)
    """The KMS key with which each object was written."""
    bucket_key_enabled: bool = False
    has_bucket_key: dict[str, bool] = field(default_factory=dict)
    """Whether each object was written with an S3 Bucket Key."""

    exceptions = SimpleNamespace(NoSuchKey=NoSuchKey)

    def get_object(self, **request: str) -> dict[str, Any]:
        self._raise_if_broken("GetObject")
        key = _get_location(request)
        if key not in self.objects:
            raise _build_error("NoSuchKey", "GetObject")
        self.use_key(self.object_keys.get(key, ""), "GetObject")
        return {"Body": io.BytesIO(self.objects[key]), "ETag": self.compute_etag(key)}

    def put_object(self, **request: Any) -> dict[str, str]:
        if hook := self.before_next_write:
            self.before_next_write = None
            hook()
        self._raise_if_broken("PutObject")
        key = _get_location(request)
        etag = self.compute_etag(key)
        if "IfMatch" in request and not etag:
            raise _build_error("NoSuchKey", "PutObject")
        if request.get("IfMatch", etag) != etag or ("IfNoneMatch" in request and etag):
            raise _build_error("PreconditionFailed", "PutObject")
        kms_key = request.get("SSEKMSKeyId", "") if "ServerSideEncryption" in request else self.default_key
        self.object_keys[key] = self.use_key(kms_key, "PutObject")
        self.has_bucket_key[key] = bool(kms_key) and request.get("BucketKeyEnabled", self.bucket_key_enabled)
        self.objects[key] = request["Body"]
        return {"ETag": self.compute_etag(key)}

    def get_paginator(self, operation: str) -> FakeS3:
        assert operation == "list_objects_v2"
        return self

    def paginate(self, **request: str) -> Iterator[dict[str, Any]]:
        """List the stack's bucket. A delimiter groups the keys that have it after the prefix."""
        self._raise_if_broken("ListObjectsV2")
        prefix, delimiter = request["Prefix"], request.get("Delimiter")
        names = sorted(key.removeprefix(prefix) for key in self.objects if key.startswith(prefix))
        nested = {name for name in names if delimiter and delimiter in name}
        folders = sorted({f"{prefix}{name.split(delimiter)[0]}{delimiter}" for name in nested})
        yield {
            "Contents": [{"Key": prefix + name} for name in names if name not in nested],
            "CommonPrefixes": [{"Prefix": folder} for folder in folders],
        }

    def compute_etag(self, key: str) -> str:
        """Return the ETag of an object, or an empty string if the object does not exist."""
        body = self.objects.get(key)
        return "" if body is None else _hash_body(body)

    def use_key(self, kms_key: str, operation: str) -> str:
        """Return a KMS key, or raise S3's error if it is unusable."""
        if kms_key in self.unusable_keys:
            raise _build_error("KMS.DisabledException", operation, f"{kms_key} is disabled.")
        return kms_key

    def _raise_if_broken(self, operation: str) -> None:
        if code := self.get_error_code():
            raise _build_error(code, operation)


@lru_cache(256)
def _hash_body(body: bytes) -> str:
    return f'"{hashlib.md5(body, usedforsecurity=False).hexdigest()}"'


def _get_location(request: dict[str, str]) -> str:
    return request["Key"] if request["Bucket"] == BUCKET_NAME else f"{request['Bucket']}/{request['Key']}"


def _build_error(code: str, operation: str, message: str = "") -> ClientError:
    status = _HTTP_STATUSES.get(code, HTTPStatus.SERVICE_UNAVAILABLE)
    response = {
        "Error": {"Code": code, "Message": message or status.phrase},
        "ResponseMetadata": {"HTTPStatusCode": status.value},
    }
    return (NoSuchKey if code == "NoSuchKey" else ClientError)(response, operation)
