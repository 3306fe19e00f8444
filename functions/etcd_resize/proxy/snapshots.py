"""Stream a member's snapshot into the bucket, because it is too large for a Lambda response."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from itertools import chain
from typing import Any

from etcd_resize.aws.bucket.snapshots import SnapshotUploadStore
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import proxy_operations as operations
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.recovery import snapshot_names

SnapshotUploader = Callable[..., str]
"""The type of ``SnapshotStore.upload_snapshot``, which returns a URI."""

logger = logging.getLogger(__name__)


def stream_snapshot_to_bucket(
    etcd: EtcdClient, upload: SnapshotUploader, request: operations.StoreSnapshot
) -> str:
    """Stream a snapshot of the member ``source`` into the bucket, and return its URI.

    The name consists of ``name_prefix``, a revision that the snapshot contains, and the member's name. With
    ``comparable``, the member's number of keys is stored too.
    """
    source = request.source
    revision = etcd.read_revision(source)
    name = snapshot_names.format_name(request.name_prefix, revision, source.name)
    chunks = etcd.stream_snapshot(source)

    contents = None
    if request.comparable:
        # Start the snapshot now, so that a later compaction does not affect it.
        chunks = chain([next(chunks)], chunks)
        try:
            contents = etcd.summarize_keyspace(source, revision)
        except (Refused, Retryable) as error:
            logger.warning("%s can be restored, but not compared: %s", name, error)

    return upload(request.cluster, name, chunks, source.health.version, contents)


def upload_snapshot(*arguments: Any) -> str:
    """Upload a snapshot with a new S3 client, because an earlier one's connections may have died during a freeze."""
    return SnapshotUploadStore(os.environ["BUCKET"]).upload_snapshot(*arguments)


def probe_encryption(folder: str) -> str:
    """Store a test object in a folder of the bucket, and return the ARN of its KMS key, or an empty string."""
    return SnapshotUploadStore(os.environ["BUCKET"]).probe_encryption(folder)
