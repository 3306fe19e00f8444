"""Test how and when the health function heals a failed member, and what prevents it from doing so."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import ANY, Mock

import pytest

from etcd_resize.errors import Forbidden, Problem, Retryable, Unavailable
from etcd_resize.gate import DisruptionGate
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.report.results import AutomationStatus
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Wait
from etcd_resize.model.replacement import Outage, Outages
from etcd_resize.planning.replacement.healing import HEALING_GRACE_SECONDS
from tests.support.change_log import collect_changes
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.stack import FakeStack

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

    def set_stack_status(self, status: str) -> None:
        self.stacks.stack = replace(self.stacks.stack, status=status)

    def read_outages(self) -> tuple[Outage, ...]:
        return self.world.bucket.read_member_outages(STATE_PREFIX).members


@pytest.fixture
def cluster() -> HealingCluster:
    return HealingCluster()


def test_healthy_cluster_is_left_alone(cluster: HealingCluster) -> None:
    assert cluster.run_health_checks() == AutomationStatus()
    assert STATE_PREFIX not in cluster.world.bucket.stored_outages


# --- starting and restarting an instance ---


def test_stopped_instance_is_started_once(cluster: HealingCluster) -> None:
    cluster.stop_instance(2)
    with collect_changes() as changes:
        steps = [cluster.run_health_checks().step_text for _ in range(4)]
    assert changes == [("request instance start", "etcd-2", "done")]
    assert cluster.ec2.power_actions == [f"start {cluster.find_instance_id(2)}"]
    assert steps[2] == f"start {cluster.find_instance_id(2)}, {INSTANCE_OF} etcd-2"
    assert steps[3] == "wait: etcd-2 has not been healthy for 3 minutes, and is replaced after 10"
    cluster.recover_member(2)
    assert cluster.run_health_checks() == AutomationStatus()
    assert cluster.read_outages() == ()
    assert cluster.stacks.updates == []


def test_unresponsive_instance_is_rebooted_once(cluster: HealingCluster) -> None:
    cluster.hang_member(3)
    cluster.run_health_checks()
    since = cluster.world.clock.now
    for _ in range(8):
        cluster.run_health_checks()
    assert cluster.ec2.power_actions == [f"restart {cluster.find_instance_id(3)}"]
    assert cluster.read_outages() == (
        Outage(
            cluster.find_instance_id(3),
            since,
            restart_attempted=True,
            restarted_at=since + 120,
            seen_starting_at=ANY,
        ),
    )


def test_failed_restart_is_not_retried(cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function may crash right after the restart, so it records the restart first."""

    def crash(_: str) -> None:
        raise KeyboardInterrupt

    cluster.hang_member(3)
    cluster.run_health_checks()
    monkeypatch.setattr(cluster.ec2, "reboot", crash)
    with pytest.raises(KeyboardInterrupt):
        cluster.run_health_checks(2)
    monkeypatch.undo()
    cluster.run_health_checks()
    assert cluster.ec2.power_actions == []


@pytest.mark.parametrize("size", [1, 2, 3])
def test_no_healing_without_quorum(size: int) -> None:
    """An operator may have stopped the instance to rebuild the cluster, so starting it could create a second one."""
    cluster = HealingCluster(size)
    for number in range(1, size // 2 + 2):
        cluster.stop_instance(number)
    cluster.stacks.stack = StackDescription("UPDATE_COMPLETE")
    step = cluster.run_health_checks(60).step_text
    assert (cluster.ec2.power_actions, cluster.stacks.updates, cluster.read_outages()) == ([], [], ())
    if size == 3:
        down = f"{cluster.find_member(1).label}, {cluster.find_member(2).label}"
        assert step == (
            "wait: as far as the functions can see, the cluster has no quorum:"
            f" 1 of 3 voting members answer, and 2 must; start {down}"
        )
    else:
        assert step.startswith("wait: ")


# --- replacing a member ---


def test_dead_member_is_replaced_after_heal_timeout(cluster: HealingCluster) -> None:
    cluster.hang_member(2)
    cluster.run_health_checks()
    for _ in range(9):
        assert cluster.run_health_checks().step_text.startswith(("wait", "restart"))
    assert cluster.stacks.updates == []
    assert cluster.run_health_checks().step_text == "replace etcd-2"
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_member_of_terminated_instance_is_replaced_at_once(cluster: HealingCluster) -> None:
    cluster.terminate_instance(3)
    cluster.run_health_checks()
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-3"}]
    assert cluster.ec2.power_actions == []


def test_instance_scheduled_for_retirement_is_replaced_early(cluster: HealingCluster) -> None:
    cluster.ec2.scheduled_stops[cluster.find_instance_id(1)] = "2026-12-30"
    healing = cluster.run_health_checks()
    assert healing.step_text == "replace etcd-1"
    assert format_problems(healing.warnings) == (
        (
            f"AWS stops {cluster.find_instance_id(1)}, {INSTANCE_OF} etcd-1, on 2026-12-30:"
            " etcd-resize replace etcd-1 moves the member to a new instance"
        ),
    )


def test_retirement_is_reported_without_healing_unless_the_lookup_is_denied(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_health() -> tuple[str, list[str]]:
        report = check_cluster_health(cluster.world.stack(), read_only=True, on_demand=True)
        assert report
        return report.state, [warning.command for warning in report.warnings]

    assert check_health() == ("healthy", [])
    cluster.ec2.scheduled_stops[cluster.find_instance_id(2)] = "2026-12-30"
    assert check_health() == ("healthy", ["etcd-resize replace etcd-2"])
    monkeypatch.setattr(cluster.ec2, "list_scheduled_stops", Mock(side_effect=Forbidden("denied", "")))
    assert check_health() == ("healthy", [])


def test_dead_member_is_replaced_before_retiring_one(cluster: HealingCluster) -> None:
    cluster.ec2.scheduled_stops[cluster.find_instance_id(1)] = "2026-12-30"
    cluster.terminate_instance(2)
    cluster.run_health_checks()
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


# --- after a rollback ---


def test_clean_rollback_of_a_users_update_leaves_healing_on(cluster: HealingCluster) -> None:
    cluster.set_stack_status("UPDATE_ROLLBACK_COMPLETE")
    assert cluster.run_health_checks() == AutomationStatus()

    cluster.terminate_instance(2)
    cluster.run_health_checks()
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


@pytest.mark.parametrize("difference", ["missing member", "unexpected member", "size", "no quorum"])
def test_rollback_pauses_healing_unless_the_members_are_known_to_match(
    cluster: HealingCluster, difference: str
) -> None:
    cluster.set_stack_status("UPDATE_ROLLBACK_COMPLETE")
    cluster.terminate_instance(2)
    if difference == "no quorum":
        cluster.hang_member(3)
    report = check_cluster_health(cluster.world.stack())
    assert report

    reports = {
        "missing member": replace(report, missing_members=(report.observed.state.members[0].desired,)),
        "unexpected member": replace(report, unexpected_members=(cluster.find_member(1),)),
        "size": replace(report, size=4),
        "no quorum": report,
    }
    healing = heal_dead_member(cluster.world.stack(), reports[difference], HEAL_AFTER_SECONDS)

    assert "its members may differ from the cluster's" in healing.warnings[0].text
    assert (healing.alarm, cluster.stacks.updates) == (True, [])


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"])
def test_failed_replacement_is_not_repeated_until_an_update_succeeds(
    cluster: HealingCluster, status: str
) -> None:
    cluster.set_stack_status(status)
    rolled_back = replace(cluster.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    cluster.terminate_instance(2)
    cluster.run_health_checks()

    cluster.stacks.stack = rolled_back
    cluster.world.clock.now += 30 * 86400
    healing = cluster.run_health_checks(3)
    assert "an automatic update of the stack failed" in healing.step_text
    assert (healing.alarm, len(cluster.stacks.updates)) == (True, 1)

    cluster.ec2.terminated.clear()
    cluster.recover_member(2)
    assert cluster.run_health_checks().alarm

    for later_status in ("UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"):
        cluster.set_stack_status(later_status)
        assert cluster.run_health_checks() == AutomationStatus()


@pytest.mark.parametrize("is_answered", [True, False])
def test_only_a_refused_replacement_is_requested_again_after_a_rollback(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch, *, is_answered: bool
) -> None:
    cluster.set_stack_status("UPDATE_ROLLBACK_COMPLETE")
    cluster.terminate_instance(2)
    error = Forbidden("denied", "") if is_answered else Unavailable("no answer", "")
    with monkeypatch.context() as patch:
        patch.setattr(cluster.stacks, "update_parameters", Mock(side_effect=error))
        cluster.run_health_checks()

    cluster.run_health_checks()
    assert bool(cluster.stacks.updates) == is_answered


def test_replacement_does_not_start_without_its_record(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.ec2.scheduled_stops[cluster.find_instance_id(1)] = "2026-12-30"
    monkeypatch.setattr("etcd_resize.aws.bucket.state.StateStore.write_member_outages", lambda *_: False)

    assert "another health check" in cluster.run_health_checks().step_text
    assert cluster.stacks.updates == []


# --- conditions that prevent healing ---


def test_two_dead_members_are_not_replaced() -> None:
    cluster = HealingCluster(5)
    cluster.terminate_instance(2)
    cluster.terminate_instance(4)
    step = cluster.run_health_checks(60).step_text
    assert cluster.stacks.updates == []
    label = cluster.find_member(4).label
    assert (
        step == f"wait: {label} must be healthy before etcd-2 is replaced: start it, or replace both yourself"
    )


def test_an_update_that_an_outdated_status_hides_fires_no_alarm(cluster: HealingCluster) -> None:
    cluster.stacks.broken = "Stack:etcd is in UPDATE_IN_PROGRESS state and can not be updated."
    cluster.stop_instance(2)
    cluster.run_health_checks()
    busy = Wait("busy", "the stack is being changed (UPDATE_IN_PROGRESS)")
    assert cluster.run_health_checks(60) == AutomationStatus(busy)


def test_no_healing_during_stack_update(cluster: HealingCluster) -> None:
    """This also protects the new member of a replacement, whose instance is still booting."""
    cluster.stop_instance(2)
    cluster.run_health_checks()
    cluster.stacks.stack = replace(cluster.stacks.stack, status="UPDATE_COMPLETE_CLEANUP_IN_PROGRESS")
    step = cluster.run_health_checks(60).step_text
    assert step == "wait: the stack is being changed (UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)"
    assert (cluster.ec2.power_actions, cluster.stacks.updates) == ([], [])


@pytest.mark.parametrize(
    ("stack", "reason"),
    [
        (StackDescription("UPDATE_COMPLETE"), "no service role"),
        (StackDescription("UPDATE_COMPLETE", "arn:role", "arn:parent"), "nested in another one"),
        (StackDescription("UPDATE_FAILED", "arn:role"), "failed (UPDATE_FAILED)"),
        (StackDescription("UPDATE_ROLLBACK_FAILED", "arn:role"), "failed (UPDATE_ROLLBACK_FAILED)"),
    ],
)
def test_missing_replacement_capability_is_reported_early(
    cluster: HealingCluster, stack: StackDescription, reason: str
) -> None:
    cluster.stacks.stack = stack
    (warning,) = cluster.run_health_checks().warnings
    assert reason in warning.text
    cluster.terminate_instance(2)
    assert cluster.run_health_checks() == AutomationStatus(
        Wait("stack", str(warning)), (warning,), alarm=True
    )
    assert cluster.stacks.updates == []


def test_instances_are_started_without_service_role(cluster: HealingCluster) -> None:
    cluster.stacks.stack = StackDescription("UPDATE_COMPLETE")
    cluster.stop_instance(2)
    cluster.run_health_checks()
    cluster.run_health_checks(2)
    assert cluster.ec2.power_actions == [f"start {cluster.find_instance_id(2)}"]


def test_no_replacement_without_recent_snapshot(cluster: HealingCluster) -> None:
    cluster.terminate_instance(2)
    assert (
        cluster.run_health_checks(snapshot_used=1.1).step_text
        == "wait: the newest snapshot is too old to replace etcd-2"
    )
    cluster.run_health_checks(snapshot_used=None)
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_no_replacement_during_alarm_or_member_change(cluster: HealingCluster) -> None:
    cluster.terminate_instance(2)
    cluster.world.etcd.alarms = ("NOSPACE on etcd-1",)
    assert "etcd has raised the alarm NOSPACE" in cluster.run_health_checks().step_text
    cluster.world.etcd.alarms = ()
    cluster.world.etcd.members.append(Member(7, "x", ("http://10.9.9.9:2380",), is_learner=True))
    assert "is still a learner" in cluster.run_health_checks().step_text
    assert cluster.stacks.updates == []


def test_manually_removed_member_is_not_healed(cluster: HealingCluster) -> None:
    gateway = cluster.world.etcd.connect(cluster.find_member(1).client_urls)
    cluster.terminate_instance(2)
    gateway.remove(cluster.find_member(2))
    assert cluster.run_health_checks(60) == AutomationStatus()


def test_aws_error_during_healing_is_reported(cluster: HealingCluster) -> None:
    cluster.terminate_instance(2)
    cluster.stacks.broken = "cannot update the stack etcd: AccessDenied"
    refusal = Problem("refused", cluster.stacks.broken)
    assert cluster.run_health_checks() == AutomationStatus(refusal, (refusal,), alarm=True)


def test_recovered_member_resets_heal_timer(cluster: HealingCluster) -> None:
    cluster.hang_member(2)
    cluster.run_health_checks()
    cluster.run_health_checks(9)
    cluster.recover_member(2)
    cluster.run_health_checks()
    cluster.hang_member(2)
    step = cluster.run_health_checks(10).step_text
    assert "etcd-2 is not rebooted again until 60 minutes after its last reboot" in step
    assert cluster.stacks.updates == []

    cluster.run_health_checks()
    assert cluster.ec2.power_actions == [f"restart {cluster.find_instance_id(2)}"]
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_unobserved_downtime_does_not_count(cluster: HealingCluster) -> None:
    """The health check did not run for an hour, so the member may have been healthy until a moment ago."""
    cluster.hang_member(2)
    cluster.run_health_checks(9)
    cluster.world.clock.now += 3600
    assert (
        cluster.run_health_checks().step_text
        == "wait: etcd-2 has not been healthy for 0 minutes, and is replaced after 10"
    )


# --- network partitions ---


def test_leader_unreachable_only_for_function_is_not_restarted(cluster: HealingCluster) -> None:
    """The leader is healthy, because the others follow it."""
    cluster.world.etcd.hidden = {cluster.world.etcd.leader}
    assert "does not reach the leader" in cluster.run_health_checks(60).step_text
    assert (cluster.ec2.power_actions, cluster.stacks.updates, cluster.read_outages()) == ([], [], ())


def test_no_healing_if_function_reaches_no_majority() -> None:
    cluster = HealingCluster(5)
    leader = cluster.world.etcd.leader
    followers = [voter.id for voter in cluster.world.etcd.voters if voter.id != leader]
    cluster.world.etcd.hidden = set(followers[:3])
    assert "does not reach the leader and a majority" in cluster.run_health_checks(60).step_text
    cluster.world.etcd.hidden = {leader, *followers}
    assert "no member answers" in cluster.run_health_checks(60).step_text
    assert (cluster.ec2.power_actions, cluster.stacks.updates, cluster.read_outages()) == ([], [], ())


def test_brief_connection_loss_keeps_heal_timer(cluster: HealingCluster) -> None:
    cluster.hang_member(2)
    cluster.run_health_checks(5)
    cluster.world.etcd.hidden = {cluster.world.etcd.leader}
    cluster.run_health_checks(3)
    cluster.world.etcd.hidden = set()
    assert cluster.run_health_checks(3).step_text == "replace etcd-2"


# --- concurrent health checks and updates ---


def test_only_one_of_two_concurrent_reports_acts(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both health checks have read that the instance has not been restarted yet."""
    cluster.hang_member(2)
    cluster.run_health_checks(2)
    read = cluster.stacks.describe
    size = [read]  # the report looks up the size of the stack first
    second: list[AutomationStatus] = []

    def describe_during_concurrent_check(name: str) -> StackDescription:
        if size:
            return size.pop()(name)
        monkeypatch.undo()
        second.append(cluster.run_health_checks())
        return read(name)

    monkeypatch.setattr(cluster.stacks, "describe", describe_during_concurrent_check)
    first = cluster.run_health_checks()
    assert first.step_text == "wait: another health check has just handled this"
    assert second[0].step_text.startswith("restart")
    assert cluster.ec2.power_actions == [f"restart {cluster.find_instance_id(2)}"]


def test_dead_learner_is_restarted_but_not_replaced(cluster: HealingCluster) -> None:
    etcd, dead = cluster.world.etcd, cluster.find_member(3)
    etcd.members[etcd.members.index(dead)] = replace(dead, is_learner=True)
    etcd.down.add(dead.id)
    assert "is still a learner" in cluster.run_health_checks(60).step_text
    assert cluster.ec2.power_actions == [f"restart {cluster.find_instance_id(3)}"]
    assert cluster.stacks.updates == []


# --- failed availability zones ---


def test_without_capacity_the_start_is_repeated_and_nothing_is_launched(cluster: HealingCluster) -> None:
    cluster.stop_instance(2)
    cluster.ec2.has_capacity = False
    healing = cluster.run_health_checks(20)
    assert cluster.stacks.updates == []
    assert cluster.ec2.power_actions == [f"start {cluster.find_instance_id(2)}"] * 4
    assert "no capacity in the zone us-east-1b" in healing.step_text
    assert [(warning.kind, warning.member) for warning in healing.warnings] == [("capacity", "etcd-2")]
    assert healing.alarm


def test_member_is_replaced_if_it_stays_down_after_capacity_has_returned(cluster: HealingCluster) -> None:
    cluster.stop_instance(2)
    cluster.ec2.has_capacity = False
    cluster.run_health_checks(12)
    cluster.ec2.has_capacity = True
    assert cluster.run_health_checks().step_text.startswith("start")
    assert cluster.run_health_checks().step_text == "replace etcd-2"


def test_member_is_not_replaced_until_its_zone_works_again(cluster: HealingCluster) -> None:
    cluster.hang_member(2)
    cluster.ec2.failed_zones = frozenset({"us-east-1b"})
    healing = cluster.run_health_checks(30)
    assert (cluster.stacks.updates, healing.alarm) == ([], True)
    assert "the zone us-east-1b has failed" in healing.step_text
    cluster.ec2.failed_zones = frozenset({"us-east-1c"})
    cluster.run_health_checks()
    assert cluster.stacks.updates == [{"AutomaticReplacement": "1-2"}]


def test_member_is_replaced_if_the_zones_cannot_be_listed(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny() -> None:
        raise Forbidden("cannot look up the availability zones", "")

    monkeypatch.setattr(cluster.ec2, "list_failed_zones", deny)
    cluster.terminate_instance(2)
    assert cluster.run_health_checks().step_text == "replace etcd-2"


def test_instance_is_not_rebooted_if_the_gate_refuses(
    cluster: HealingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DisruptionGate, "admit", Mock(side_effect=Retryable("the quorum may depend on it")))
    cluster.hang_member(3)
    assert "the quorum may depend on it" in cluster.run_health_checks(5).step_text
    assert cluster.ec2.power_actions == []


@pytest.mark.parametrize("fault", ["hang_member", "stop_instance", "terminate_instance"])
def test_status_shows_the_step_that_is_due_but_does_not_take_it(cluster: HealingCluster, fault: str) -> None:
    getattr(cluster, fault)(2)
    world, now = cluster.world, cluster.world.clock.now
    outage = Outage(cluster.find_instance_id(2), now - HEALING_GRACE_SECONDS)
    world.bucket.write_member_outages(STATE_PREFIX, Outages((outage,), now))
    report = check_cluster_health(world.stack(), read_only=True)
    assert report
    cluster.ec2.start = cluster.ec2.reboot = power = Mock()  # type: ignore[method-assign]
    healing = heal_dead_member(world.stack(), report, HEAL_AFTER_SECONDS, read_only=True)
    assert healing.step_text.startswith(("start", "restart", "replace"))
    assert (power.call_args_list, cluster.stacks.updates) == ([], [])
    assert world.bucket.read_member_outages(STATE_PREFIX).members == (outage,)
