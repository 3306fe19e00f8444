"""Test what ``etcd-resize delete`` says about the loss of data, before it asks for confirmation."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.preview import LeaseSummary
from tests.support.account.deletable_cluster import SILENT_REPORT, STATE, SURVIVOR_REPORT, DeletableCluster
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_steps import repair
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.ageing import AgeingBucket, AgeingInstances, pass_days
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack

FORCE = "--without-snapshot"
HOURLY = "20261220T120000Z-r7-etcd-1.db"
TAKEN_AT = snapshot_names.extract_time(HOURLY)
RESTORED = replace(STATE, recovery=RecoveryRecord(1, started_at=TAKEN_AT + 60))
RESTORED_BY_RELEASE_0_5 = replace(STATE, recovery=RecoveryRecord(1, revision=10**9))


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "DELETE_FAILED", "DELETE_IN_PROGRESS"])
@pytest.mark.parametrize(
    ("facts", "statement"),
    [
        ({}, "The newest snapshot is 5 hours old"),
        ({}, "is unknown, and may have writes that no snapshot has"),
        ({"snapshots": []}, "the bucket has no snapshot"),
        ({"snapshots": None}, "unknown whether the cluster has any snapshot"),
        ({"snapshots": [f"last-split-{HOURLY}"]}, "no snapshot of the cluster itself"),
        ({"snapshots": ["mine.db"]}, "has data of an unknown age"),
        ({"snapshots": ["mine.db"], "state": RESTORED}, "unknown whether a restore or a repair"),
        ({"state": RESTORED}, "It is obsolete"),
        ({"state": RESTORED_BY_RELEASE_0_5}, "It is obsolete"),
        ({"state": None}, "unknown whether a restore or a repair"),
        ({"state": None}, "unknown whether a member has diverged"),
        (
            {"history": HealthHistory(divergences=(Divergence("etcd-1", "i-1", "split"),))},
            "diverged data of etcd-1",
        ),
    ],
)
def test_forced_deletion_says_what_is_saved(facts: dict[str, Any], statement: str, status: str) -> None:
    cluster = DeletableCluster(
        status, report=SILENT_REPORT, now=TAKEN_AT + 5 * 3600, **({"snapshots": [HOURLY]} | facts)
    )
    prompt = cluster.read_prompt(FORCE)
    assert statement in prompt
    assert ("newest snapshot" in prompt) == bool(cluster.snapshots)
    assert ("obsolete" in prompt) == ("state" in facts)


def test_only_a_forced_deletion_may_lose_the_newer_data_of_a_survivor() -> None:
    cluster = DeletableCluster(report=SURVIVOR_REPORT, snapshots=[HOURLY])
    assert "etcd-1 has newer data, up to revision 9" in cluster.read_prompt(FORCE)
    assert "newer data" not in cluster.read_prompt()


@pytest.mark.parametrize("options", [(), (FORCE,)])
@pytest.mark.parametrize("revision", [7, 9000, None])
def test_crashed_member_with_newer_data_is_named(revision: int | None, options: tuple[str, ...]) -> None:
    world = FakeStack()
    world.resize(1)
    world.etcd.down.add(world.etcd.members[0].id)
    build_status = world._build_status
    world._build_status = lambda identity: replace(
        build_status(identity), fatal_error="no space left on device", database_revision=revision
    )
    prompt = replace(DeletableCluster.observe(world), snapshots=[HOURLY]).read_prompt(*options)
    assert ("gets the data on the disk of etcd-1" in prompt) == (revision != 7 and not options)
    assert ("etcd-1 has newer data, up to revision 9000" in prompt) == (revision == 9000 and bool(options))
    assert ("the data on etcd-1 is unknown" in prompt) == (revision is None and bool(options))


@pytest.mark.parametrize("saved_as", ["", "s3://bucket/saved.db"])
def test_unsaved_diverged_member_is_named_beside_a_quorum(saved_as: str) -> None:
    world = FakeStack()
    world.resize(3)
    assert "diverged" not in DeletableCluster.observe(world).read_prompt()
    world.kill(3)
    instance = get_entry_instance(world.member_entries[2])
    divergence = Divergence("etcd-3", instance, "ahead", revision=10**6, snapshot=saved_as)
    history = HealthHistory(world.etcd.cluster_id, divergences=(divergence,))
    world.bucket.write_health_history(events.STATE_PREFIX, history)
    assert ("diverged data of etcd-3 is saved" in DeletableCluster.observe(world).read_prompt()) == (
        not saved_as
    )


@pytest.mark.parametrize("days", [0, 2])
def test_promised_copy_is_made_after_the_data_of_a_failed_repair_has_expired(days: int) -> None:
    """The repair has started from an edited copy, which expires after a day."""
    world = SimulatedStack(bucket=AgeingBucket(), instances=AgeingInstances())
    world.resize(1)
    world.write()
    uri = world.take_snapshot()
    world.bucket.surveys[uri] = LeaseSummary(revoked=1)
    world.clock.sleep(600)
    world.destroy(get_entry_instance(world.member_entries[0]))
    world.install_error = "E: no such package"
    with pytest.raises(Exception, match="could not install etcd"):
        repair(world)
    pass_days(world, days, {"ClusterName": "etcd", "SnapshotRetentionDays": "14"})
    cluster = DeletableCluster.observe(world)
    assert "keeps its newest snapshot forever" in cluster.read_prompt()
    world.send_cluster_event(world.member_entries, action="Delete")
    assert world.bucket.snapshots[-1].endswith(f"/last-{uri.rpartition('/')[2]}")
