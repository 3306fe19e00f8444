"""Test the pauses of the control loop, and which steps it begins after its deadline."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

import pytest

from etcd_resize.engine import control_loop
from etcd_resize.engine.control_loop import POLL_INTERVAL_SECONDS, ControlLoop
from etcd_resize.errors import GaveUp, OutOfTime
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import (
    Defragment,
    DisarmAlarm,
    Drain,
    MoveLeader,
    Plan,
    Promote,
    RemoveMember,
    RestartMember,
    Step,
    StopEtcd,
    UnprotectInstance,
    Wait,
    WaitUntilStable,
)
from etcd_resize.planning.rules import Progress
from tests.support.fakes.clock import FakeClock

LEADER, FOLLOWER = (Member(number, f"etcd-{number}", (f"http://10.0.0.{number}:2380",)) for number in (1, 2))
DESIRED = DesiredMember(Identity("etcd", "etcd-1", "10.0.0.1"), "i-1")
RESTARTS = [
    RestartMember(FOLLOWER),
    Drain(FOLLOWER),
    Defragment(FOLLOWER),
    StopEtcd(DESIRED, is_serving=True),
]
DEPARTURE = [MoveLeader(LEADER, FOLLOWER), RemoveMember(LEADER)]
CLEANUP = [
    RemoveMember(replace(FOLLOWER, is_learner=True)),
    UnprotectInstance("i-1"),
    DisarmAlarm(),
    StopEtcd(DESIRED),
]


def run_after_deadline(remaining: list[Step], *, is_undoing: bool = False) -> None:
    """Run a loop whose deadline has passed. Each step that it applies is removed from ``remaining``."""
    clock, handlers = FakeClock(), dict.fromkeys(map(type, remaining), remaining.remove)
    loop = ControlLoop(handlers, clock, clock.now - 1, is_undoing=is_undoing)
    loop.run(lambda: None, lambda *_: Plan("test", tuple(remaining)))


@pytest.mark.parametrize("step", [*RESTARTS, *DEPARTURE], ids=str)
def test_no_disruption_begins_after_the_deadline(step: Step) -> None:
    remaining = [step]
    with pytest.raises(OutOfTime, match="no time was left"):
        run_after_deadline(remaining)
    assert remaining == [step]


def test_cleanup_runs_after_the_deadline() -> None:
    remaining = [*CLEANUP]
    run_after_deadline(remaining)
    assert not remaining


def test_rollback_removes_members_after_the_deadline_but_repeats_no_transfer() -> None:
    remaining = [*DEPARTURE, *DEPARTURE]
    with pytest.raises(OutOfTime):
        run_after_deadline(remaining, is_undoing=True)
    assert remaining == DEPARTURE


@pytest.mark.parametrize(("poll_quickly", "shortest", "fraction"), [(False, 0.1, 0.1), (True, 0.02, 0.03)])
def test_pauses_grow_with_the_wait_up_to_a_second(
    monkeypatch: pytest.MonkeyPatch, shortest: float, fraction: float, *, poll_quickly: bool
) -> None:
    monkeypatch.setattr(
        control_loop, "POLL_INTERVAL_SECONDS", POLL_INTERVAL_SECONDS
    )  # The scenarios lengthen it.
    clock, polls = FakeClock(now=0.0), list[float]()
    plan = Plan("test", (Wait("boot", "an instance boots", 60, poll_quickly=poll_quickly),))
    with pytest.raises(GaveUp):
        ControlLoop({}, clock, 100).run(lambda: polls.append(clock.now), lambda *_: plan)
    assert polls[1] == pytest.approx(shortest)
    assert next(later / earlier for earlier, later in pairwise(polls) if earlier > 5) == pytest.approx(
        1 + fraction
    )
    assert polls[-1] - polls[-2] == pytest.approx(1)


def test_each_promotion_restarts_the_stabilization() -> None:
    clock, promoted_at = FakeClock(), list[float]()

    def plan_promotions(_: None, progress: Progress) -> Plan:
        step = Promote(FOLLOWER) if progress.healthy_for >= 30 else WaitUntilStable(30)
        return Plan("grow", (step,) if len(promoted_at) < 2 else ())

    loop = ControlLoop({Promote: lambda _: promoted_at.append(clock.now)}, clock, clock.now + 800)
    loop.run(lambda: None, plan_promotions)
    assert promoted_at[1] - promoted_at[0] >= 30
