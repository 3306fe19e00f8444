"""Test how and when the health function heals a failed member, and what prevents it from doing so."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.report import AutomationStatus
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Wait
from etcd_resize.model.records import Outage, StackDescription
from tests.support.events import STATE_PREFIX
from tests.support.failure_scenarios import format_problems
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack

HEAL_AFTER_SECONDS = 600.0
INSTANCE_OF = "the instance of"


class HealingCluster:
    """A cluster whose members can fail, and whose health check runs every minute."""

    def __init__(self, size: int = 3, **options: Any) -> None:
        self.world = FakeStack(clock=FakeClock(now=1_700_000_000.0), **options)
        self.world.create_cluster(size)
        self.stacks, self.ec2 = self.world.stacks, self.world.instances

    def find_member(self, number: int) -> Member:
        return next(member for member in self.world.etcd.members if member.name == f"etcd-{number}")

    def find_instance_id(self, number: int) -> str:
        return next(
            instance
            for instance, machine in self.world.machines.items()
            if machine.identity.name == f"etcd-{number}"
        )

    def hang_member(self, number: int) -> None:
        self.world.etcd.down.add(self.find_member(number).id)

    def stop_instance(self, number: int) -> None:
        self.hang_member(number)
        self.ec2.stopped.add(self.find_instance_id(number))

    def terminate_instance(self, number: int) -> None:
        self.hang_member(number)
        self.ec2.terminated.add(self.find_instance_id(number))

    def recover_member(self, number: int) -> None:
        self.world.etcd.down.discard(self.find_member(number).id)

    def run_health_checks(self, minutes: int = 1, snapshot_used: float | None = 0.5) -> AutomationStatus:
        """Run the health check once a minute, and return the healing activity of the last run."""
        for _ in range(minutes):
            self.world.clock.now += 60
            report = check_cluster_health(self.world.stack())
            assert report
            healing = heal_dead_member(
                self.world.stack(), replace(report, snapshot_age_ratio=snapshot_used), HEAL_AFTER_SECONDS
            )
        return healing

    def read_outages(self) -> tuple[Outage, ...]:
        return self.world.bucket.read_outages(STATE_PREFIX).members


@pytest.fixture
def ward() -> HealingCluster:
    return HealingCluster()


def test_healthy_cluster_is_left_alone(ward: HealingCluster) -> None:
    assert ward.run_health_checks() == AutomationStatus()
    assert STATE_PREFIX not in ward.world.bucket.stored_outages


# --- starting and restarting an instance ---


def test_stopped_instance_is_started_once(ward: HealingCluster) -> None:
    ward.stop_instance(2)
    steps = [ward.run_health_checks().step_text for _ in range(4)]
    assert ward.ec2.power_actions == [f"start {ward.find_instance_id(2)}"]
    assert steps[2] == f"start {ward.find_instance_id(2)}, {INSTANCE_OF} etcd-2"
    assert steps[3] == "wait: etcd-2 has not been healthy for 3 minutes, and is replaced after 10"
    ward.recover_member(2)
    assert ward.run_health_checks() == AutomationStatus()
    assert ward.read_outages() == ()
    assert ward.stacks.updates == []


def test_unresponsive_instance_is_rebooted_once(ward: HealingCluster) -> None:
    ward.hang_member(3)
    ward.run_health_checks()
    since = ward.world.clock.now
    for _ in range(8):
        ward.run_health_checks()
    assert ward.ec2.power_actions == [f"restart {ward.find_instance_id(3)}"]
    assert ward.read_outages() == (Outage(ward.find_instance_id(3), since, restart_attempted=True),)


def test_failed_restart_is_not_retried(ward: HealingCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function may crash right after the restart, so it records the restart first."""

    def crash(_: str) -> None:
        raise KeyboardInterrupt

    ward.hang_member(3)
    ward.run_health_checks()
    monkeypatch.setattr(ward.ec2, "reboot", crash)
    with pytest.raises(KeyboardInterrupt):
        ward.run_health_checks(2)
    monkeypatch.undo()
    ward.run_health_checks()
    assert ward.ec2.power_actions == []


@pytest.mark.parametrize("size", [1, 2, 3])
def test_no_healing_without_quorum(size: int) -> None:
    """An operator may have stopped the instance to rebuild the cluster, so starting it could create a second one."""
    ward = HealingCluster(size)
    for number in range(1, size // 2 + 2):
        ward.stop_instance(number)
    ward.stacks.stack = StackDescription("UPDATE_COMPLETE")
    step = ward.run_health_checks(60).step_text
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.read_outages()) == ([], [], ())
    if size == 3:
        down = f"{ward.find_member(1).label}, {ward.find_member(2).label}"
        assert step == (
            f"wait: the cluster has no quorum: 1 of 3 voting members answer, and 2 must; start {down}"
        )
    else:
        assert step.startswith("wait: ")


# --- replacing a member ---


def test_dead_member_is_replaced_after_heal_timeout(ward: HealingCluster) -> None:
    ward.hang_member(2)
    ward.run_health_checks()
    for _ in range(9):
        assert ward.run_health_checks().step_text.startswith(("wait", "restart"))
    assert ward.stacks.updates == []
    assert ward.run_health_checks().step_text == "replace etcd-2"
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_member_of_terminated_instance_is_replaced_at_once(ward: HealingCluster) -> None:
    ward.terminate_instance(3)
    ward.run_health_checks()
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-3"}]
    assert ward.ec2.power_actions == []


def test_instance_scheduled_for_retirement_is_replaced_early(ward: HealingCluster) -> None:
    ward.ec2.scheduled_stops[ward.find_instance_id(1)] = "2026-12-30"
    healing = ward.run_health_checks()
    assert healing.step_text == "replace etcd-1"
    assert format_problems(healing.warnings) == (
        f"AWS stops {ward.find_instance_id(1)}, {INSTANCE_OF} etcd-1, on 2026-12-30",
    )


def test_dead_member_is_replaced_before_retiring_one(ward: HealingCluster) -> None:
    ward.ec2.scheduled_stops[ward.find_instance_id(1)] = "2026-12-30"
    ward.terminate_instance(2)
    ward.run_health_checks()
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


# --- conditions that prevent healing ---


def test_two_dead_members_are_not_replaced() -> None:
    ward = HealingCluster(5)
    ward.terminate_instance(2)
    ward.terminate_instance(4)
    step = ward.run_health_checks(60).step_text
    assert ward.stacks.updates == []
    label = ward.find_member(4).label
    assert (
        step == f"wait: {label} must be healthy before etcd-2 is replaced: start it, or replace both yourself"
    )


def test_no_healing_during_stack_update(ward: HealingCluster) -> None:
    """This also protects the new member of a replacement, whose instance is still booting."""
    ward.stop_instance(2)
    ward.run_health_checks()
    ward.stacks.stack = replace(ward.stacks.stack, status="UPDATE_COMPLETE_CLEANUP_IN_PROGRESS")
    step = ward.run_health_checks(60).step_text
    assert step == "wait: the stack is being changed (UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)"
    assert (ward.ec2.power_actions, ward.stacks.updates) == ([], [])


@pytest.mark.parametrize(
    ("stack", "reason"),
    [
        (StackDescription("UPDATE_COMPLETE"), "no service role"),
        (StackDescription("UPDATE_COMPLETE", "arn:role", "arn:parent"), "nested in another one"),
        (StackDescription("UPDATE_ROLLBACK_COMPLETE", "arn:role"), "failed (UPDATE_ROLLBACK_COMPLETE)"),
        (StackDescription("UPDATE_ROLLBACK_FAILED", "arn:role"), "failed (UPDATE_ROLLBACK_FAILED)"),
    ],
)
def test_missing_replacement_capability_is_reported_early(
    ward: HealingCluster, stack: StackDescription, reason: str
) -> None:
    ward.stacks.stack = stack
    (warning,) = ward.run_health_checks().warnings
    assert reason in warning.text
    ward.terminate_instance(2)
    assert ward.run_health_checks() == AutomationStatus(Wait("stack", str(warning)), (warning,), alarm=True)
    assert ward.stacks.updates == []


def test_instances_are_started_without_service_role(ward: HealingCluster) -> None:
    ward.stacks.stack = StackDescription("UPDATE_COMPLETE")
    ward.stop_instance(2)
    ward.run_health_checks()
    ward.run_health_checks(2)
    assert ward.ec2.power_actions == [f"start {ward.find_instance_id(2)}"]


def test_no_replacement_without_recent_snapshot(ward: HealingCluster) -> None:
    ward.terminate_instance(2)
    assert (
        ward.run_health_checks(snapshot_used=1.1).step_text
        == "wait: the newest snapshot is too old to replace etcd-2"
    )
    ward.run_health_checks(snapshot_used=None)
    assert ward.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_no_replacement_during_alarm_or_member_change(ward: HealingCluster) -> None:
    ward.terminate_instance(2)
    ward.world.etcd.alarms = ("NOSPACE on etcd-1",)
    assert "etcd has raised the alarm NOSPACE" in ward.run_health_checks().step_text
    ward.world.etcd.alarms = ()
    ward.world.etcd.members.append(Member(7, "x", ("http://10.9.9.9:2380",), is_learner=True))
    assert "is still a learner" in ward.run_health_checks().step_text
    assert ward.stacks.updates == []


def test_manually_removed_member_is_not_healed(ward: HealingCluster) -> None:
    gateway = ward.world.etcd.connect(ward.find_member(1).client_urls)
    ward.terminate_instance(2)
    gateway.remove(ward.find_member(2))
    assert ward.run_health_checks(60) == AutomationStatus()


def test_aws_error_during_healing_is_reported(ward: HealingCluster) -> None:
    ward.terminate_instance(2)
    ward.stacks.broken = "cannot update the stack etcd: AccessDenied"
    refusal = Problem("refused", ward.stacks.broken)
    assert ward.run_health_checks() == AutomationStatus(refusal, (refusal,), alarm=True)


def test_recovered_member_resets_heal_timer(ward: HealingCluster) -> None:
    ward.hang_member(2)
    ward.run_health_checks()
    ward.run_health_checks(9)
    ward.recover_member(2)
    ward.run_health_checks()
    ward.hang_member(2)
    ward.run_health_checks(10)
    assert ward.ec2.power_actions == [f"restart {ward.find_instance_id(2)}"] * 2
    assert ward.stacks.updates == []


def test_unobserved_downtime_does_not_count(ward: HealingCluster) -> None:
    """The health check did not run for an hour, so the member may have been healthy until a moment ago."""
    ward.hang_member(2)
    ward.run_health_checks(9)
    ward.world.clock.now += 3600
    assert (
        ward.run_health_checks().step_text
        == "wait: etcd-2 has not been healthy for 0 minutes, and is replaced after 10"
    )


# --- network partitions ---


def test_leader_unreachable_only_for_function_is_not_restarted(ward: HealingCluster) -> None:
    """The leader is healthy, because the others follow it."""
    ward.world.etcd.hidden = {ward.world.etcd.leader}
    assert "does not reach the leader" in ward.run_health_checks(60).step_text
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.read_outages()) == ([], [], ())


def test_no_healing_if_function_reaches_no_majority() -> None:
    ward = HealingCluster(5)
    leader = ward.world.etcd.leader
    followers = [voter.id for voter in ward.world.etcd.voters if voter.id != leader]
    ward.world.etcd.hidden = set(followers[:3])
    assert "does not reach the leader and a majority" in ward.run_health_checks(60).step_text
    ward.world.etcd.hidden = {leader, *followers}
    assert "no member answers" in ward.run_health_checks(60).step_text
    assert (ward.ec2.power_actions, ward.stacks.updates, ward.read_outages()) == ([], [], ())


def test_brief_connection_loss_keeps_heal_timer(ward: HealingCluster) -> None:
    ward.hang_member(2)
    ward.run_health_checks(5)
    ward.world.etcd.hidden = {ward.world.etcd.leader}
    ward.run_health_checks(3)
    ward.world.etcd.hidden = set()
    assert ward.run_health_checks(3).step_text == "replace etcd-2"


# --- concurrent health checks and updates ---


def test_only_one_of_two_concurrent_reports_acts(
    ward: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both health checks have read that the instance has not been restarted yet."""
    ward.hang_member(2)
    ward.run_health_checks(2)
    read = ward.stacks.describe
    size = [read]  # the report looks up the size of the stack first
    second: list[AutomationStatus] = []

    def describe_during_concurrent_check(name: str) -> StackDescription:
        if size:
            return size.pop()(name)
        monkeypatch.undo()
        second.append(ward.run_health_checks())
        return read(name)

    monkeypatch.setattr(ward.stacks, "describe", describe_during_concurrent_check)
    first = ward.run_health_checks()
    assert first.step_text == "wait: another health check has just handled this"
    assert second[0].step_text.startswith("restart")
    assert ward.ec2.power_actions == [f"restart {ward.find_instance_id(2)}"]


def test_dead_learner_is_restarted_but_not_replaced(ward: HealingCluster) -> None:
    etcd, dead = ward.world.etcd, ward.find_member(3)
    etcd.members[etcd.members.index(dead)] = replace(dead, is_learner=True)
    etcd.down.add(dead.id)
    assert "is still a learner" in ward.run_health_checks(60).step_text
    assert ward.ec2.power_actions == [f"restart {ward.find_instance_id(3)}"]
    assert ward.stacks.updates == []
