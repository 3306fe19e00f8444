"""Test that a repair does not mistake expired objects for deleted state."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.repair.object_versions import ObjectHistory
from etcd_resize_cli.repair.state_repair import StoredState


@pytest.mark.parametrize(
    ("key", "is_undeleted"),
    [
        ("etcd/restore/write-check", False),
        ("etcd/restore/0123-auto/snapshot.db", False),
        ("etcd/stacks/restore/state.json", True),
    ],
)
def test_temporary_objects_of_a_restore_are_not_undeleted(key: str, *, is_undeleted: bool) -> None:
    stack = Stack("restore", "arn", "UPDATE_COMPLETE", {}, {"SnapshotsBucket": "bucket"})
    assert StoredState(Mock(), stack)._should_undelete(ObjectHistory(key, is_deleted=True)) == is_undeleted
