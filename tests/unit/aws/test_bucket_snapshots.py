"""Test which of the bucket's objects count as snapshots of the cluster."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_resize.aws.bucket import SnapshotStore
from etcd_resize.model.snapshot_names import format_name, format_name_prefix, format_split_name_prefix


def test_database_of_a_diverged_member_is_never_the_newest_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    prefixes = {100: format_name_prefix(100, last=False), 200: format_split_name_prefix(200)}
    objects = [
        {
            "Key": f"etcd/snapshots/{format_name(prefix, 7, 'etcd-1')}.db",
            "LastModified": datetime.fromtimestamp(at, UTC),
        }
        for at, prefix in prefixes.items()
    ]
    monkeypatch.setattr(SnapshotStore, "_list_objects", lambda *_: objects)
    store, uri = SnapshotStore("bucket"), f"s3://bucket/{objects[0]['Key']}"
    assert store.find_newest_snapshot("etcd") == (100, uri)
    assert store.list_snapshot_uris("etcd") == [uri]
