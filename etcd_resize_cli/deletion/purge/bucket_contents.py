"""Read what a bucket contains, one page at a time, so that the memory does not grow with the number of versions."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.model.maintenance.log_keys import LOG_FOLDER
from etcd_resize.model.recovery import snapshot_names
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import ReadPool
from etcd_resize_cli.deletion.purge.facts import BucketContents, SnapshotVersion

CONCURRENT_READS = 10
"""The size of botocore's connection pool."""
MAX_NAMES_PER_FOLDER = 20
"""How many foreign objects of one top-level folder are named, so that a large folder does not hide the others."""
MAX_NAMES = 200
_STATE_PATTERN = re.compile(r"[^/]+/stacks/[^/]+(?=/)")
_SNAPSHOT_PATTERN = re.compile(r"[^/]+/snapshots/.+\.db")
_COPY_PATTERN = re.compile(r"(.*/)?[0-9]{12}/[a-z]+(-[a-z]+)+-[0-9]+/")
"""Matches the folder ``<account>/<region>/``, in which a stack stores its copies."""
_STACK_FOLDERS = ("client", "etcd", "members", "pki", "restore", "stacks", "userdata")
_GENERATED_SNAPSHOT_PATTERN = r"snapshots/(last-(partial-|split-)?)?[0-9]{8}T[0-9]{6}Z-r[0-9]+-[^/]+\.db"


class _ForeignObjects:
    """A count of the objects whose names a cluster's stack does not use, with a limited number of these names."""

    def __init__(self, cluster: str) -> None:
        cluster_objects = rf"({'|'.join(_STACK_FOLDERS)})/.+|{_GENERATED_SNAPSHOT_PATTERN}"
        self._own_pattern = re.compile(
            rf"{LOG_FOLDER}/(requested|saved)/.+|{re.escape(cluster)}/({cluster_objects})"
        )
        self._previous_key = ""
        self._counts_by_folder = Counter[str]()
        self.count = 0
        self.names: list[str] = []

    def add_version(self, key: str) -> None:
        """Count the object of a version if it is foreign. S3 lists the versions of an object one after another."""
        if key == self._previous_key or self._own_pattern.fullmatch(key):
            return

        self._previous_key = key
        self.count += 1
        if len(self.names) == MAX_NAMES:
            return

        folder = key.partition("/")[0] if "/" in key else ""
        self._counts_by_folder[folder] += 1
        if self._counts_by_folder[folder] <= MAX_NAMES_PER_FOLDER:
            self.names.append(key)


def build_bucket_request(account: Account, bucket: str) -> dict[str, str]:
    """Return the arguments with which S3 refuses a call if another account has taken the bucket's name."""
    return {"Bucket": bucket, "ExpectedBucketOwner": account.account_id}


def summarize_contents(account: Account, bucket: str, cluster: str) -> BucketContents:
    """List all versions of a bucket, and return their summary. ``cluster`` is the ``ClusterName`` of its stack."""
    count = size = 0
    last_write: datetime | None = None
    snapshots: list[SnapshotVersion] = []
    newest: SnapshotVersion | None = None
    state_prefixes = set()
    has_copies = False
    foreign = _ForeignObjects(cluster)

    for page in _iter_pages(account, bucket):
        count += len(page.get("DeleteMarkers", ()))
        for version in page.get("Versions", ()):
            key, written_at = version["Key"], version["LastModified"]
            count += 1
            size += version["Size"]
            last_write = max(last_write or written_at, written_at)
            foreign.add_version(key)

            if state := _STATE_PATTERN.match(key):
                state_prefixes.add(state[0])
            if _COPY_PATTERN.match(key):
                has_copies = True
            if not _SNAPSHOT_PATTERN.fullmatch(key):
                continue

            snapshot = SnapshotVersion(key, snapshot_names.get_time_taken(key, written_at), version["Size"])
            if snapshot_names.is_permanent(key):
                snapshots.append(snapshot)
            elif newest is None or snapshot.taken_at > newest.taken_at:
                newest = snapshot

    if newest and all(newest.taken_at > snapshot.taken_at for snapshot in snapshots):
        snapshots.append(newest)

    return BucketContents(
        count,
        size,
        last_write,
        tuple(snapshots),
        frozenset(state_prefixes),
        has_copies,
        foreign.count,
        tuple(foreign.names),
    )


def read_default_keys(account: Account, bucket: str) -> set[str]:
    """Return the KMS keys of a bucket's default encryption."""
    try:
        response = account.client("s3").get_bucket_encryption(**build_bucket_request(account, bucket))
    except ClientError as error:
        if get_error_code(error) == "ServerSideEncryptionConfigurationNotFoundError":
            return set()
        raise

    rules = response["ServerSideEncryptionConfiguration"]["Rules"]
    return {
        rule.get("ApplyServerSideEncryptionByDefault", {}).get("KMSMasterKeyID", "") for rule in rules
    } - {""}


def read_snapshot_keys(account: Account, bucket: str) -> set[str]:
    """Return the KMS keys of all snapshots in a bucket. A snapshot keeps its key when the bucket gets another one."""
    keys = set[str]()
    with ReadPool(CONCURRENT_READS) as pool:
        for page in _iter_pages(account, bucket):
            snapshots = [version for version in page.get("Versions", ()) if version["Key"].endswith(".db")]
            keys.update(pool.map(partial(_read_key_of_version, account, bucket), snapshots))
    return keys - {""}


def _read_key_of_version(account: Account, bucket: str, version: Mapping[str, Any]) -> str:
    request = build_bucket_request(account, bucket)
    try:
        response = account.client("s3").head_object(
            **request, Key=version["Key"], VersionId=version["VersionId"]
        )
    except ClientError as error:
        if get_error_code(error) == "404":  # The version has expired since the listing.
            return ""
        raise
    return str(response.get("SSEKMSKeyId", ""))


def _iter_pages(account: Account, bucket: str) -> Iterator[Mapping[str, Any]]:
    paginator = account.client("s3").get_paginator("list_object_versions")
    yield from paginator.paginate(**build_bucket_request(account, bucket))
