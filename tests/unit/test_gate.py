"""Test the gate's lock on the real state store, also while rivals write it or it cannot be reached."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.gate import LEASE_SECONDS, STEP_VISIBLE_SECONDS, DisruptionGate, LockHeld
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.disruptions import Disruption, Effect
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.views import assess_voters, select_members
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.bucket import FakeBucket

NOW = 1000.0
RIVAL = RestartLock(NOW + 100, "rival", "a rival", step_started_at=NOW - 10, members=("3",))


def stop_third_member(conditions: str = "serving serving serving") -> Disruption:
    assessment = assess_voters(conditions)
    return Disruption(Effect.STOP, tuple(select_members(assessment, "3")), assessment)


@pytest.fixture
def bucket() -> FakeBucket:
    return FakeBucket()


def open_gate(bucket: FakeBucket, lock: RestartLock | None = None, **options: Any) -> DisruptionGate:
    if lock:
        bucket.restart_locks[STATE_PREFIX] = lock
    return DisruptionGate(bucket.open_store(), STATE_PREFIX, FakeClock(NOW), "a test", **options)


def let_rival_write_first(bucket: FakeBucket) -> None:
    bucket.s3.before_next_write = lambda: bucket.write_restart_lock(STATE_PREFIX, RIVAL)


def test_lock_is_acquired_once_and_each_step_extends_it(bucket: FakeBucket) -> None:
    gate = open_gate(bucket)
    assert gate.reserve(stop_third_member())
    with pytest.raises(LockHeld):
        open_gate(bucket).reserve(stop_third_member())
    gate.clock.sleep(60)
    assert not gate.reserve(stop_third_member())
    gate.admit(stop_third_member())
    lock = bucket.restart_locks[STATE_PREFIX]
    assert (lock.until, lock.step_started_at, lock.members) == (NOW + 60 + LEASE_SECONDS, NOW + 60, ("3",))


def test_gate_acquires_the_lock_again_after_it_has_released_it(bucket: FakeBucket) -> None:
    gate = open_gate(bucket)
    for _ in range(2):
        with gate:
            assert gate.reserve(stop_third_member())
        assert bucket.restart_locks[STATE_PREFIX] == RestartLock()


def test_loser_of_the_race_for_a_free_lock_is_refused(bucket: FakeBucket) -> None:
    let_rival_write_first(bucket)
    with pytest.raises(LockHeld, match="a rival"):
        open_gate(bucket).reserve(stop_third_member())


@pytest.mark.parametrize("is_race", [False, True])
def test_overtaken_holder_neither_takes_its_step_nor_releases_the_lock(
    bucket: FakeBucket, *, is_race: bool
) -> None:
    with open_gate(bucket) as gate:
        gate.reserve(stop_third_member())
        if is_race:
            let_rival_write_first(bucket)
        else:
            bucket.restart_locks[STATE_PREFIX] = RIVAL
        with pytest.raises(Retryable):
            gate.admit(stop_third_member())
    assert bucket.restart_locks[STATE_PREFIX] == RIVAL


def test_holder_that_was_overtaken_after_its_last_step_leaves_the_lock_alone(bucket: FakeBucket) -> None:
    with open_gate(bucket) as gate:
        gate.reserve(stop_third_member())
        bucket.restart_locks[STATE_PREFIX] = RIVAL
    assert bucket.restart_locks[STATE_PREFIX] == RIVAL


@pytest.mark.parametrize(
    ("holder_is_event", "is_stack_event"), [(True, False), (False, True), (False, False)]
)
def test_only_an_event_takes_the_lock_from_an_event(
    bucket: FakeBucket, *, holder_is_event: bool, is_stack_event: bool
) -> None:
    gate = open_gate(bucket, replace(RIVAL, is_stack_event=holder_is_event), is_stack_event=is_stack_event)
    with pytest.raises(LockHeld):
        gate.reserve(stop_third_member())
    gate = open_gate(bucket, replace(RIVAL, is_stack_event=True), is_stack_event=True)
    assert gate.reserve(stop_third_member())


@pytest.mark.parametrize(
    ("changes", "seconds"),
    [
        pytest.param({}, STEP_VISIBLE_SECONDS - 10, id="a recent step"),
        pytest.param({"step_started_at": NOW - 60}, 0, id="an old step"),
        pytest.param({"step_started_at": NOW + 3600}, STEP_VISIBLE_SECONDS, id="a clock that is ahead"),
        pytest.param({"until": NOW}, 0, id="an expired lock"),
    ],
)
def test_rollback_waits_until_the_last_step_of_the_holder_is_visible(
    bucket: FakeBucket, changes: dict[str, Any], seconds: float
) -> None:
    gate = open_gate(bucket, replace(RIVAL, **changes), may_overtake=lambda: True)
    assert gate.reserve(stop_third_member())
    assert gate.clock.time() == NOW + seconds


@pytest.mark.parametrize(
    ("condition", "changes", "may_overtake"),
    [
        pytest.param("unseen", {"members": ("2",)}, False, id="the holder pauses another member"),
        pytest.param("unseen", {"until": NOW}, False, id="the lock has expired"),
        pytest.param("unseen", {}, True, id="a rollback"),
        pytest.param("down", {}, False, id="the member is down"),
    ],
)
def test_spare_member_restarts_without_the_lock_unless_the_holder_is_pausing_it(
    bucket: FakeBucket, condition: str, changes: dict[str, Any], *, may_overtake: bool
) -> None:
    with pytest.raises(LockHeld):
        open_gate(bucket, RIVAL).reserve(stop_third_member("serving serving unseen"))
    lock, restart = replace(RIVAL, **changes), stop_third_member(f"serving serving {condition}")
    with open_gate(bucket, lock, may_overtake=lambda: may_overtake) as gate:
        assert not gate.reserve(restart)
        gate.admit(restart)
    assert bucket.restart_locks[STATE_PREFIX] == lock


def test_unsafe_step_passes_only_if_the_user_has_accepted_the_outage(bucket: FakeBucket) -> None:
    gate, unsafe = open_gate(bucket), stop_third_member("serving unseen serving")
    gate.reserve(unsafe)
    with pytest.raises(Retryable, match="no quorum"):
        gate.admit(unsafe)
    gate.admit(unsafe, is_confirmed=True)
    assert bucket.restart_locks[STATE_PREFIX].members == ("3",)


@pytest.mark.parametrize("stage", ["reserve", "admit"])
def test_inaccessible_lock_stops_a_function(bucket: FakeBucket, stage: str) -> None:
    with open_gate(bucket) as gate:
        if stage == "admit":
            gate.reserve(stop_third_member())
        bucket.broken = "AccessDenied"
        with pytest.raises(Refused):
            getattr(gate, stage)(stop_third_member())


@pytest.mark.parametrize("is_reserved", [False, True])
def test_command_warns_once_of_an_inaccessible_lock_and_still_obeys_the_safety_rule(
    bucket: FakeBucket, *, is_reserved: bool
) -> None:
    warnings = list[Refused]()
    gate = open_gate(bucket, warn_without_lock=warnings.append)
    if is_reserved:
        gate.reserve(stop_third_member())
    bucket.broken = "AccessDenied"
    for _ in range(2):
        assert not gate.reserve(stop_third_member())
        gate.admit(stop_third_member())
    assert len(warnings) == 1
    with pytest.raises(Retryable, match="no quorum"):
        gate.admit(stop_third_member("serving unseen serving"))


def test_command_does_not_take_a_held_lock_for_an_inaccessible_one(bucket: FakeBucket) -> None:
    with pytest.raises(LockHeld):
        open_gate(bucket, RIVAL, warn_without_lock=lambda _: None).reserve(stop_third_member())
