"""Test that a repair does not mistake expired objects for deleted state."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.model import log_keys
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.repair.object_versions import ObjectHistory
from etcd_resize_cli.repair.state_bucket import StateBucket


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
    assert StateBucket(Mock(), stack).should_undelete(ObjectHistory(key, is_deleted=True)) == is_undeleted


@pytest.mark.parametrize("folder", [log_keys.REQUESTED_LOG_FOLDER, log_keys.SAVED_LOG_FOLDER])
@pytest.mark.parametrize("cluster", ["etcd", "logs"])
def test_logs_of_members_are_outside_the_objects_that_a_repair_examines(folder: str, cluster: str) -> None:
    account = Mock()
    list_versions = account.client("s3").get_paginator("list_object_versions").paginate
    list_versions.return_value = []
    stack = Stack("etcd", "arn", "UPDATE_COMPLETE", {"ClusterName": cluster}, {"SnapshotsBucket": "bucket"})
    assert StateBucket(account, stack).object_histories == {}
    key = log_keys.format_member_prefix(folder, cluster, f"{cluster}-1")
    assert not key.startswith(list_versions.call_args.kwargs["Prefix"])
