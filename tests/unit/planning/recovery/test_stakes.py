"""Test each fact that a recovery collects for the data gate."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.data_verdict import GIVEN_UP, NO_NEWER, DataVerdict, Waiver
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import (
    READY,
    REPLAY_FAILED,
    REPLAY_FINISHED,
    UNKNOWN,
    InstanceStatus,
)
from etcd_resize.model.records import (
    BOOTSTRAPPING,
    IDLE,
    REPLACING,
    ManagedMember,
    RecoveryCheckpoint,
    RecoveryRecord,
    State,
)
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.planning.data_gate import DataCopy
from etcd_resize.planning.recovery import stakes
from etcd_resize.planning.recovery.plans import SurvivingMembers
from tests.support.fakes.builders import views

DESIRED = [DesiredMember.parse(f"etcd-{number}@10.0.0.{number}/i-{number:08}") for number in (1, 2, 3)]
MEMBERS = tuple(map(ManagedMember, DESIRED))
FIRST = MEMBERS[0]
STATE = State(cluster_id=7, members=MEMBERS)
RUNNING = InstanceStatus(READY, "3.6.18", joined=True)
STOPPED = replace(RUNNING, stopped=True, revision=100, replay=REPLAY_FINISHED)
CRASHING = replace(RUNNING, restarts=5, fatal_error="panic: index out of range")
SOURCE = RecoverySource(FIRST.name, revision=100)


def describe(
    status: InstanceStatus = InstanceStatus(),  # noqa: B008 - It is frozen.
    ec2_state: str = "running",
    source: RecoverySource | None = None,
    state: State = STATE,
    divergences: tuple[Divergence, ...] = (),
    launched_at: float = 0.0,
) -> DataCopy:
    """Return the facts about the first member, without the texts."""
    survivors = SurvivingMembers(
        (FIRST,), {FIRST.identity: status}, {FIRST.instance: ec2_state}, {FIRST.instance: launched_at}
    )
    (copy,) = stakes.list_member_copies(state, survivors, {FIRST.name: source} if source else {}, divergences)
    return replace(copy, problem="", remedy="")


def expect(**facts: object) -> DataCopy:
    return DataCopy(FIRST.instance, FIRST.name, **facts)


@pytest.mark.parametrize(
    ("status", "ec2_state", "facts"),
    [
        (InstanceStatus(), "terminated", {"is_gone": True}),
        (InstanceStatus(), "stopped", {}),
        (InstanceStatus(), "running", {"is_out_of_reach": True}),
        (InstanceStatus(UNKNOWN), "running", {"is_out_of_reach": True}),
        (InstanceStatus(READY), "running", {"is_gone": True}),
        (InstanceStatus(READY, fatal_error="open member: input/output error"), "running", {}),
        (InstanceStatus(READY, fatal_error="no space left", data_lost=True), "running", {"is_gone": True}),
        (RUNNING, "running", {}),
        (replace(STOPPED, joined=False), "running", {"revision": 100}),
    ],
)
def test_only_evidence_makes_data_gone(
    status: InstanceStatus, ec2_state: str, facts: dict[str, object]
) -> None:
    assert describe(status, ec2_state) == expect(**facts)


@pytest.mark.parametrize(
    ("status", "facts"),
    [
        (STOPPED, {}),
        (replace(STOPPED, replay=REPLAY_FAILED), {"is_revision_lower_bound": True}),
        (CRASHING, {"is_revision_lower_bound": True}),
        (
            replace(CRASHING, fatal_error="wal: crc mismatch"),
            {"is_revision_lower_bound": True, "is_damaged": True},
        ),
        (replace(CRASHING, restarts=4), {}),
        (replace(CRASHING, fatal_error=""), {}),
        (replace(CRASHING, etcd_uptime_seconds=20), {}),
        (replace(CRASHING, has_wrong_permissions=True), {}),
        (replace(CRASHING, stopped=True, replay=REPLAY_FINISHED), {}),
    ],
)
def test_revision_is_final_only_if_etcd_can_apply_its_log(
    status: InstanceStatus, facts: dict[str, object]
) -> None:
    assert describe(status, source=SOURCE) == expect(revision=100, **facts)


def test_damage_comes_from_the_source() -> None:
    assert describe(STOPPED, source=replace(SOURCE, is_damaged=True)).is_damaged
    (copy,) = stakes.list_snapshot_copies([RecoverySource(uri="s3://b/a.db", revision=5, is_damaged=True)])
    assert copy == DataCopy("s3://b/a.db", revision=5, is_damaged=True)


@pytest.mark.parametrize("snapshot", ["", "s3://bucket/split.db"])
def test_diverged_member_is_saved_only_by_its_own_snapshot(snapshot: str) -> None:
    divergence = Divergence(FIRST.name, FIRST.instance, "split", snapshot=snapshot)
    assert describe(RUNNING, divergences=(divergence,)) == expect(is_diverged=True, is_saved=bool(snapshot))


@pytest.mark.parametrize(
    ("version", "first", "stale_addresses", "is_diverged"),
    [
        ("3.4.37", 0, ("10.0.0.2",), True),
        ("3.5.10", 0, ("10.0.0.2",), False),
        ("3.4.37", 1, ("10.0.0.2",), False),
        ("3.4.37", 0, (), False),
    ],
)
def test_first_member_of_a_restore_without_a_bump_has_another_history(
    version: str, first: int, stale_addresses: tuple[str, ...], *, is_diverged: bool
) -> None:
    recovery = RecoveryRecord(1, phase=BOOTSTRAPPING, stale_addresses=stale_addresses, verdict=DataVerdict())
    state = State(members=MEMBERS, bootstrap_member=str(MEMBERS[first].desired), recovery=recovery)
    assert describe(replace(RUNNING, version=version), state=state).is_diverged == is_diverged


WAIVER = Waiver(FIRST.instance, GIVEN_UP)
WAITING = RecoveryRecord(1, phase=REPLACING, started_at=50.0, verdict=DataVerdict((WAIVER,)))


@pytest.mark.parametrize(
    ("recovery", "ec2_state", "launched_at", "facts"),
    [
        (WAITING, "stopped", 49.0, {}),
        (WAITING, "stopped", 51.0, {"may_have_later_writes": True}),
        (WAITING, "running", 0.0, {"may_have_later_writes": True, "is_out_of_reach": True}),
        (WAITING, "terminated", 51.0, {"is_gone": True}),
        (
            replace(WAITING, unstopped_instances=(FIRST.instance,)),
            "stopped",
            0.0,
            {"may_have_later_writes": True},
        ),
        (replace(WAITING, number=2), "stopped", 51.0, {"may_have_later_writes": True, "is_diverged": True}),
        (replace(WAITING, phase=IDLE), "stopped", 51.0, {}),
    ],
)
def test_verdict_lapses_if_the_instance_may_have_run_before_any_new_cluster(
    recovery: RecoveryRecord, ec2_state: str, launched_at: float, facts: dict[str, object]
) -> None:
    copy = describe(
        ec2_state=ec2_state, state=State(members=MEMBERS, recovery=recovery), launched_at=launched_at
    )
    assert copy == expect(earlier_waiver=WAIVER, **facts)


@pytest.mark.parametrize(
    ("quorum_size", "revisions", "is_readable"),
    [
        (3, (100, 100, 100), True),
        (3, (100, 100, 0), True),
        (3, (100, 0, 0), False),
        (2, (100, 0, 100), False),
        (1, (100, 0, 0), True),
        (0, (100, 100, 100), False),
    ],
)
def test_quorum_is_readable_only_through_a_majority_or_all_of_its_members(
    quorum_size: int, revisions: tuple[int, ...], *, is_readable: bool
) -> None:
    checkpoint = RecoveryCheckpoint(
        quorum_instances=tuple(managed.instance for managed in MEMBERS[:quorum_size])
    )
    statuses = {
        managed.identity: replace(STOPPED, revision=revision)
        for managed, revision in zip(MEMBERS, revisions, strict=True)
    }
    survivors = SurvivingMembers(MEMBERS, statuses, {})
    assert stakes.is_quorum_readable(replace(STATE, checkpoint=checkpoint), survivors) == is_readable


def test_left_behind_members_are_superseded_only_while_a_newer_cluster_has_data() -> None:
    left = expect(earlier_waiver=WAIVER)
    compared = DataCopy("i-2", "etcd-2", earlier_waiver=Waiver("i-2", NO_NEWER))
    current = DataCopy("i-3", "etcd-3")

    assert stakes.find_superseded_members([left, compared, current]) == {FIRST.name}
    assert stakes.find_superseded_members([left, compared, replace(current, is_gone=True)]) == set()


@pytest.mark.parametrize(
    ("conditions", "deleted_count", "is_readable"),
    [
        ("serving serving serving", 1, True),
        ("serving serving serving", 2, False),
        ("serving serving down", 1, False),
    ],
)
def test_quorum_stays_readable_only_without_the_members_whose_files_were_deleted(
    conditions: str, deleted_count: int, *, is_readable: bool
) -> None:
    statuses = {
        managed.identity: replace(RUNNING, deleted_files=("wal",)) for managed in MEMBERS[:deleted_count]
    }
    survivors = SurvivingMembers(MEMBERS, statuses, {})
    assert stakes.would_quorum_stay_readable(views.build_view(conditions), survivors) == is_readable
