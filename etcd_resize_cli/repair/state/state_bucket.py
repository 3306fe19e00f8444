"""Read, write and undelete the versions of a cluster's objects in S3, with the user's permissions."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.encryption import build_encryption_parameters
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state.object_versions import ObjectHistory, ObjectVersion, parse_object_histories

CA_OBJECT_NAME = "pki/authority"
FUNCTION_CERTIFICATE_OBJECT_NAME = "pki/function"
CONDITION_FAILED_CODES = {"PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey"}
"""The error codes with which S3 rejects a conditional write because the object has changed or was deleted."""
MAX_DELETE_BATCH_SIZE = 1000
"""The maximum number of objects in one DeleteObjects request to S3."""


class StateBucket:
    """The objects of a cluster in the stack's bucket, including their old and deleted versions."""

    def __init__(self, account: Account, stack: Stack) -> None:
        self._stack = stack
        self._s3 = account.client("s3")
        self._bucket = stack.get_output("SnapshotsBucket")
        self._planned_etags: dict[str, str] = {}
        """The ETag of each object's newest version at the time when the repairs were planned."""

    def build_s3_key(self, name: str) -> str:
        """Return the S3 key of an object in the cluster's folder."""
        return f"{self._stack.cluster_name}/{name}"

    @cached_property
    def object_histories(self) -> Mapping[str, ObjectHistory]:
        """Return the versions and delete markers of the cluster's objects, by S3 key."""
        pages = self._s3.get_paginator("list_object_versions")
        return parse_object_histories(
            pages.paginate(Bucket=self._bucket, Prefix=f"{self._stack.cluster_name}/")
        )

    def should_undelete(self, history: ObjectHistory) -> bool:
        """Return whether the repair should undelete this deleted S3 object.

        The temporary objects under ``restore/`` are never undeleted. A snapshot is undeleted only if all snapshots
        are deleted and it has not expired. All other objects are undeleted.
        """
        if history.key.startswith(self.build_s3_key("restore/")):
            return False

        snapshots = self.build_s3_key("snapshots/")
        if not history.key.startswith(snapshots):
            return True

        has_snapshots = any(
            history.key.startswith(snapshots) and not history.is_deleted
            for history in self.object_histories.values()
        )
        days = self._stack.parameters.snapshot_retention_days
        expires = history.key.startswith(f"{snapshots}2")  # A stack's last snapshot never expires.
        return not has_snapshots and not (
            expires and time.time() - history.versions[0].last_modified.timestamp() > days * 86400
        )

    def has_any_version(self, key: str) -> bool:
        """Return whether the object exists, or has a version that undeleting it would restore."""
        return key in self.object_histories and bool(self.object_histories[key].versions)

    def get_newest_version_id(self, key: str) -> str:
        """Return the ID of an object's newest version."""
        return self.object_histories[key].versions[0].id

    def read_object(self, key: str, version: str = "") -> bytes:
        """Return the content of one version of an object, by default the newest."""
        response = self._s3.get_object(
            Bucket=self._bucket, Key=key, VersionId=version or self.get_newest_version_id(key)
        )
        return bytes(response["Body"].read())

    def iter_json_versions(self, key: str) -> Iterator[tuple[ObjectVersion, Any]]:
        """Yield each S3 version of a JSON object with its parsed content, newest first."""
        for version in self.object_histories.get(key, ObjectHistory(key)).versions:
            yield version, json.loads(self.read_object(key, version.id))

    def record_planned_etags(self) -> None:
        """Record the current version of each object, so that ``write_json`` can detect a later change."""
        self._planned_etags = {
            key: history.versions[0].etag
            for key, history in self.object_histories.items()
            if history.versions
        }

    def write_json(self, key: str, document: Mapping[str, Any]) -> None:
        """Write a JSON object, unless somebody else has written it since the repairs were planned.

        The user may take any time to confirm, and a function may take the cluster's lock meanwhile.
        """
        body = json.dumps(document, indent=1, sort_keys=True).encode()
        etag = self._planned_etags.get(key)
        condition = {"IfMatch": etag} if etag else {"IfNoneMatch": "*"}

        try:
            self._s3.put_object(
                Bucket=self._bucket,
                Key=key,
                Body=body,
                ContentType="application/json",
                **build_encryption_parameters(),
                **condition,
            )
        except ClientError as error:
            if get_error_code(error) not in CONDITION_FAILED_CODES:
                raise
            # After a lost response, boto3 repeats the write, and S3 rejects the repetition.
            if not self._has_content(key, body):
                raise CommandError(
                    f"{key} has changed in the meantime, so it was not overwritten: run etcd-resize repair again"
                ) from error

        self.__dict__.pop("object_histories", None)  # The cached histories lack the new version.

    def _has_content(self, key: str, body: bytes) -> bool:
        """Return whether an object exists now, and has this content."""
        try:
            return bool(self._s3.get_object(Bucket=self._bucket, Key=key)["Body"].read() == body)
        except ClientError as error:
            if get_error_code(error) != "NoSuchKey":
                raise
            return False

    def undelete_objects(self, deleted: Iterable[ObjectHistory]) -> None:
        """Undelete objects by removing their delete markers."""
        self.delete_versions(
            [(history.key, marker) for history in deleted for marker in history.delete_markers], "undelete"
        )

    def delete_versions(self, versions: Iterable[tuple[str, str]], purpose: str) -> None:
        """Permanently delete object versions or delete markers, given as pairs of key and version ID.

        ``purpose`` completes the error message "cannot … <key>".
        """
        objects = [{"Key": key, "VersionId": version} for key, version in versions]
        for start in range(0, len(objects), MAX_DELETE_BATCH_SIZE):
            batch = {"Objects": objects[start : start + MAX_DELETE_BATCH_SIZE], "Quiet": True}
            response = self._s3.delete_objects(Bucket=self._bucket, Delete=batch)
            if errors := response.get("Errors"):
                raise CommandError(
                    f"cannot {purpose} {errors[0]['Key']}: {errors[0].get('Message', errors[0]['Code'])}"
                )
