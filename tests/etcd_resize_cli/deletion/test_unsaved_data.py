"""Test which instances ``etcd-resize delete`` may terminate after a failed deletion has stopped their members."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.records import DeletionStop
from tests.support.account.deletable_cluster import DeletableCluster
from tests.support.account.terminal import CommandFailedError


def fail_deletion_after_complete_snapshot() -> DeletableCluster:
    """Return a cluster whose failed deletion has stopped its member, and has saved every write."""
    cluster = DeletableCluster("DELETE_FAILED", report=None)
    cluster.accept_deletion()
    assert cluster.state
    assert cluster.snapshots

    snapshot = f"s3://bucket/etcd/snapshots/{cluster.snapshots[-1]}"
    stop = DeletionStop(("i-1",), snapshot=snapshot, is_complete=True)
    cluster.state = replace(cluster.state, deletion_stop=stop)
    return cluster


def test_complete_snapshot_covers_a_stopped_member() -> None:
    cluster = fail_deletion_after_complete_snapshot()

    cluster.run_delete()

    assert not cluster.list_remaining_instances()


def test_complete_snapshot_does_not_cover_a_diverged_member() -> None:
    cluster = fail_deletion_after_complete_snapshot()
    cluster.history = HealthHistory(divergences=(Divergence("etcd-1", "i-1", "split"),))

    with pytest.raises(CommandFailedError, match="/last-split-"):
        cluster.run_delete()

    assert cluster.list_remaining_instances() == ["i-1"]
