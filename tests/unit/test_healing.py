"""What the health report does for a member that died, when it does it, and what prevents it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Wait
from etcd_resize.model.records import Deployed, Outage
from etcd_resize.upkeep.healing import heal
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import Activity
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

PATIENCE = 600.0
NAMED = "the instance of"


class Ward:
    """A cluster whose members die, and the health report, which runs every minute."""

    def __init__(self, size: int = 3, **options: Any) -> None:
        self.world = FakeStack(clock=FakeClock(now=1_700_000_000.0), **options)
        self.world.grown(size)
        self.stacks, self.ec2 = self.world.stacks, self.world.instances

    def member(self, number: int) -> Member:
        return next(member for member in self.world.etcd.members if member.name == f"etcd-{number}")

    def instance(self, number: int) -> str:
        return next(
            instance
            for instance, machine in self.world.machines.items()
            if machine.identity.name == f"etcd-{number}"
        )

    def hangs(self, number: int) -> None:
        self.world.etcd.down.add(self.member(number).id)

    def stops(self, number: int) -> None:
        self.hangs(number)
        self.ec2.stopped.add(self.instance(number))

    def is_terminated(self, number: int) -> None:
        self.hangs(number)
        self.ec2.terminated.add(self.instance(number))

    def serves(self, number: int) -> None:
        self.world.etcd.down.discard(self.member(number).id)

    def look(self, minutes: int = 1, snapshot_used: float | None = 0.5) -> Activity:
        """Run the report once a minute. Returns what the last one did."""
        for _ in range(minutes):
            self.world.clock.now += 60
            report = examine(self.world.stack())
            assert report
            healing = heal(self.world.stack(), replace(report, snapshot_used=snapshot_used), PATIENCE)
        return healing

    def outages(self) -> tuple[Outage, ...]:
        return self.world.bucket.outages(PREFIX).members


@pytest.fixture
def ward() -> Ward:
    return Ward()


def test_healthy_cluster_is_left_alone(ward: Ward) -> None:
    assert ward.look() == Activity()
    assert PREFIX not in ward.world.bucket.down


# --- starting and restarting an instance ---


def test_stopped_instance_is_started_once(ward: Ward) -> None:
    ward.stops(2)
    steps = [ward.look().now for _ in range(4)]
    assert ward.ec2.power_actions == [f"start {ward.instance(2)}"]
    assert steps[2] == f"start {ward.instance(2)}, {NAMED} etcd-2"
    assert steps[3] == "wait: etcd-2 has not been healthy for 3 minutes, and is replaced after 10"
    ward.serves(2)
    assert ward.look() == Activity()
    assert ward.outages() == ()
    assert ward.stacks.updates == []


def test_unresponsive_instance_is_rebooted_once(ward: Ward) -> None:
    ward.hangs(3)
    ward.look()
    since = ward.world.clock.now
    for _ in range(8):
        ward.look()
    assert ward.ec2.power_actions == [f"restart {ward.instance(3)}"]
    assert ward.outages() == (Outage(ward.instance(3), since, revived=True),)


def test_failed_restart_is_not_retried(ward: Ward, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function may die right after the restart, so it records the restart before."""

    def dies(_: str) -> None:
        raise KeyboardInterrupt

    ward.hangs(3)
    ward.look()
    monkeypatch.setattr(ward.ec2, "reboot", dies)
    with pytest.raises(KeyboardInterrupt):
        ward.look(2)
    monkeypatch.undo()
    ward.look()
    assert ward.ec2.power_actions == []


@pytest.mark.parametrize("size", [1, 2, 3])
def test_no_healing_without_quorum(size: int) -> None:
    """Somebody may have stopped it to rebuild the cluster from another member. A start could make a second cluster."""
    ward = Ward(size)
    for number in range(1, size // 2 + 2):
        ward.stops(number)
    ward.stacks.stack = Deployed("UPDATE_COMPLETE")
    step = ward.look(60).now
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.outages()) == ([], [], ())
    if size == 3:
        down = f"{ward.member(1).label}, {ward.member(2).label}"
        assert step == (
            f"wait: the cluster has no quorum: 1 of 3 voting members answer, and 2 must; start {down}"
        )
    else:
        assert step.startswith("wait: ")


# --- replacing a member ---


def test_dead_member_is_replaced_after_heal_timeout(ward: Ward) -> None:
    ward.hangs(2)
    ward.look()
    for _ in range(9):
        assert ward.look().now.startswith(("wait", "restart"))
    assert ward.stacks.updates == []
    assert ward.look().now == "replace etcd-2"
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_member_of_terminated_instance_is_replaced_at_once(ward: Ward) -> None:
    ward.is_terminated(3)
    ward.look()
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-3"}]
    assert ward.ec2.power_actions == []


def test_instance_scheduled_for_retirement_is_replaced_early(ward: Ward) -> None:
    ward.ec2.ends[ward.instance(1)] = "2026-12-30"
    healing = ward.look()
    assert healing.now == "replace etcd-1"
    assert texts(healing.warnings) == (f"AWS stops {ward.instance(1)}, {NAMED} etcd-1, on 2026-12-30",)


def test_dead_member_is_replaced_before_retiring_one(ward: Ward) -> None:
    ward.ec2.ends[ward.instance(1)] = "2026-12-30"
    ward.is_terminated(2)
    ward.look()
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


# --- what prevents it ---


def test_two_dead_members_are_not_replaced() -> None:
    ward = Ward(5)
    ward.is_terminated(2)
    ward.is_terminated(4)
    step = ward.look(60).now
    assert ward.stacks.updates == []
    label = ward.member(4).label
    assert (
        step == f"wait: {label} must be healthy before etcd-2 is replaced: start it, or replace both yourself"
    )


def test_no_healing_during_stack_update(ward: Ward) -> None:
    """Also not for the new member of a replacement, whose instance still boots."""
    ward.stops(2)
    ward.look()
    ward.stacks.stack = replace(ward.stacks.stack, status="UPDATE_COMPLETE_CLEANUP_IN_PROGRESS")
    step = ward.look(60).now
    assert step == "wait: the stack is being changed (UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)"
    assert (ward.ec2.power_actions, ward.stacks.updates) == ([], [])


@pytest.mark.parametrize(
    ("stack", "reason"),
    [
        (Deployed("UPDATE_COMPLETE"), "no service role"),
        (Deployed("UPDATE_COMPLETE", "arn:role", "arn:parent"), "nested in another one"),
        (Deployed("UPDATE_ROLLBACK_COMPLETE", "arn:role"), "failed (UPDATE_ROLLBACK_COMPLETE)"),
        (Deployed("UPDATE_ROLLBACK_FAILED", "arn:role"), "failed (UPDATE_ROLLBACK_FAILED)"),
    ],
)
def test_missing_replacement_capability_is_reported_early(ward: Ward, stack: Deployed, reason: str) -> None:
    ward.stacks.stack = stack
    (warning,) = ward.look().warnings
    assert reason in warning.text
    ward.is_terminated(2)
    assert ward.look() == Activity(Wait("stack", str(warning)), (warning,), alarm=True)
    assert ward.stacks.updates == []


def test_instances_are_started_without_service_role(ward: Ward) -> None:
    ward.stacks.stack = Deployed("UPDATE_COMPLETE")
    ward.stops(2)
    ward.look()
    ward.look(2)
    assert ward.ec2.power_actions == [f"start {ward.instance(2)}"]


def test_no_replacement_without_recent_snapshot(ward: Ward) -> None:
    ward.is_terminated(2)
    assert ward.look(snapshot_used=1.1).now == "wait: the newest snapshot is too old to replace etcd-2"
    ward.look(snapshot_used=None)
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_no_replacement_during_alarm_or_member_change(ward: Ward) -> None:
    ward.is_terminated(2)
    ward.world.etcd.alarms = ("NOSPACE on etcd-1",)
    assert "etcd has raised the alarm NOSPACE" in ward.look().now
    ward.world.etcd.alarms = ()
    ward.world.etcd.members.append(Member(7, "x", ("http://10.9.9.9:2380",), is_learner=True))
    assert "is still a learner" in ward.look().now
    assert ward.stacks.updates == []


def test_manually_removed_member_is_not_healed(ward: Ward) -> None:
    gateway = ward.world.etcd.connect(ward.member(1).client_urls)
    ward.is_terminated(2)
    gateway.remove(ward.member(2))
    assert ward.look(60) == Activity()


def test_aws_error_during_healing_is_reported(ward: Ward) -> None:
    ward.is_terminated(2)
    ward.stacks.broken = "cannot update the stack etcd: AccessDenied"
    refusal = Problem("refused", ward.stacks.broken)
    assert ward.look() == Activity(refusal, (refusal,), alarm=True)


def test_recovered_member_resets_heal_timer(ward: Ward) -> None:
    ward.hangs(2)
    ward.look()
    ward.look(9)
    ward.serves(2)
    ward.look()
    ward.hangs(2)
    ward.look(10)
    assert ward.ec2.power_actions == [f"restart {ward.instance(2)}"] * 2
    assert ward.stacks.updates == []


def test_unobserved_downtime_does_not_count(ward: Ward) -> None:
    """The report did not run for an hour. The member may have been healthy until a moment ago."""
    ward.hangs(2)
    ward.look(9)
    ward.world.clock.now += 3600
    assert ward.look().now == "wait: etcd-2 has not been healthy for 0 minutes, and is replaced after 10"


# --- a network that is broken ---


def test_leader_unreachable_only_for_function_is_not_restarted(ward: Ward) -> None:
    """The leader is healthy, because the others follow it."""
    ward.world.etcd.hidden = {ward.world.etcd.leader}
    assert "does not reach the leader" in ward.look(60).now
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.outages()) == ([], [], ())


def test_no_healing_if_function_reaches_no_majority() -> None:
    ward = Ward(5)
    leader = ward.world.etcd.leader
    followers = [voter.id for voter in ward.world.etcd.voters if voter.id != leader]
    ward.world.etcd.hidden = set(followers[:3])
    assert "does not reach the leader and a majority" in ward.look(60).now
    ward.world.etcd.hidden = {leader, *followers}
    assert "no member answers" in ward.look(60).now
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.outages()) == ([], [], ())


def test_brief_connection_loss_keeps_heal_timer(ward: Ward) -> None:
    ward.hangs(2)
    ward.look(5)
    ward.world.etcd.hidden = {ward.world.etcd.leader}
    ward.look(3)
    ward.world.etcd.hidden = set()
    assert ward.look(3).now == "replace etcd-2"


# --- other reports and updates ---


def test_only_one_of_two_concurrent_reports_acts(ward: Ward, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both reports have read that the instance was not restarted yet."""
    ward.hangs(2)
    ward.look(2)
    read = ward.stacks.deployed
    size = [read]  # the report looks up the size of the stack first
    second: list[Activity] = []

    def deployed(name: str) -> Deployed:
        if size:
            return size.pop()(name)
        monkeypatch.undo()
        second.append(ward.look())
        return read(name)

    monkeypatch.setattr(ward.stacks, "deployed", deployed)
    first = ward.look()
    assert first.now == "wait: another report has just looked after this"
    assert second[0].now.startswith("restart")
    assert ward.ec2.power_actions == [f"restart {ward.instance(2)}"]


def test_dead_learner_is_restarted_but_not_replaced(ward: Ward) -> None:
    etcd, dead = ward.world.etcd, ward.member(3)
    etcd.members[etcd.members.index(dead)] = replace(dead, is_learner=True)
    etcd.down.add(dead.id)
    assert "is still a learner" in ward.look(60).now
    assert ward.ec2.power_actions == [f"restart {ward.instance(3)}"]
    assert ward.stacks.updates == []
