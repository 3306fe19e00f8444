"""Test that the reason of a failed update, and ``status`` during it, name what holds up a learner."""

from __future__ import annotations

import logging
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import LearnerBehind, OutOfTime, Refused, Retryable, Unanswered, Unfinished
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.plan import DIAGNOSIS_LOG_PREFIX
from etcd_resize.model.probes.load import CpuSample
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.fakes.builders.situations import format_headline, parse_situation
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack

GIB = 1024**3
LEADER_ADDRESS, LEARNER_ADDRESS = "10.0.0.2", "10.0.0.3"
RUNNING = {"etcd_uptime_seconds": 60, "fatal_error": "", "inbound_peer_connections": 3}


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> MonitoredStack:
    """Return a stack with one member, whose learners never catch up."""
    world = MonitoredStack(1, boot_seconds=0)
    behind = LearnerBehind("cannot promote etcd-2: it is still catching up", "wait", 1)
    monkeypatch.setattr(FakeGateway, "promote", Mock(side_effect=behind))
    return world


def fail_to_grow(world: MonitoredStack, **answer: Any) -> str:
    """Run all attempts of an update that adds etcd-2, whose agent gives this answer, and return the reason."""
    members = [*world.member_entries, world.launch_member("etcd-2")]
    world.call_after_change(
        f"add http://{LEARNER_ADDRESS}:2380", lambda: world.agent_answers.update({"etcd-2": RUNNING | answer})
    )
    for _ in range(2):
        with pytest.raises(Unfinished):
            world.send_cluster_event(members, "growth", budget=60)
    with pytest.raises(OutOfTime) as failure:
        world.send_cluster_event(members, "growth", budget=90)
    return str(failure.value)


def run_status(world: MonitoredStack) -> str:
    """Return what ``status`` prints during the update, and assert that it exits with 0."""
    report = serialize_report(world.build_health_report())
    situation = parse_situation(report, status="UPDATE_IN_PROGRESS")
    assert situation.is_healthy
    headline = format_headline(report, status="UPDATE_IN_PROGRESS")
    assert headline.endswith("1 of 1 voters are healthy, and 1 learner has no vote yet.")
    return "\n".join(map(str, diagnose_problems(situation)))


@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize(
    ("answer", "cause", "remedy"),
    [
        ({"memory_kills": 2}, "the kernel has killed etcd 2 times", "InstanceType"),
        ({"fatal_error": "fatal error: runtime: out of memory"}, "too little memory", "InstanceType"),
        ({"disk_free_bytes": 0}, "its disk is full", "VolumeSize"),
        ({"logged_slow_syncs": 3}, "its volume is slow", "InstanceType"),
        ({"cpu": CpuSample(90, 300)}, "too little CPU time", "InstanceType"),
        ({"inbound_peer_connections": 0}, "no connection reaches its port 2380", "security group"),
        ({"stalled_peers": (LEADER_ADDRESS,)}, "between it and the leader is broken", "port 2380"),
        ({"lossy_peers": (LEADER_ADDRESS,)}, "loses packets", "SubnetIds"),
    ],
)
def test_reason_status_and_log_name_the_cause_and_what_helps(
    world: MonitoredStack,
    caplog: pytest.LogCaptureFixture,
    answer: dict[str, Any],
    cause: str,
    remedy: str,
    *,
    has_data: bool,
) -> None:
    caplog.set_level(logging.INFO)
    world.data_seconds = 0 if has_data else float("inf")
    reason = fail_to_grow(world, **answer)
    logged = [message for message in caplog.messages if message.startswith(DIAGNOSIS_LOG_PREFIX)][-1]
    for text in (reason, run_status(world), logged):
        assert all(part in text for part in ("etcd-2", cause, remedy)), text


def test_lost_response_to_a_promotion_makes_the_rollback_wait_although_a_cause_is_known(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def lose_response_after_each_diagnosis(*_: object) -> None:
        is_diagnosed = any(message.startswith(DIAGNOSIS_LOG_PREFIX) for message in caplog.messages)
        caplog.clear()
        raise Unanswered("the response was lost") if is_diagnosed else Retryable("it is still catching up")

    caplog.set_level(logging.INFO)
    monkeypatch.setattr(ProxyGateway, "promote", lose_response_after_each_diagnosis)
    fail_to_grow(world, memory_kills=2)
    assert not world.stack().state.lock.ended


def test_slow_volume_of_a_learner_shows_in_its_metrics(world: MonitoredStack) -> None:
    def count_slow_fsyncs() -> None:
        for member in world.etcd.members[1:]:
            world.etcd.metrics[member.id] = {"started_at": started_at, "slow_fsyncs": 20}

    started_at = world.clock.time()
    world.clock.ticks.append(count_slow_fsyncs)
    for text in (fail_to_grow(world), run_status(world)):
        assert "its volume is slow (20 fsyncs" in text
        assert "InstanceType" in text
    assert world.collect_cluster_metrics()["MembersUnstable"] == 0


def test_packet_loss_that_only_the_leader_notices_is_named(world: MonitoredStack) -> None:
    world.agent_answers["etcd-1"] = {"lossy_peers": (LEARNER_ADDRESS,)}
    assert "loses packets" in fail_to_grow(world)


@pytest.mark.parametrize(("total", "is_blamed"), [(20 * GIB, True), (2 * GIB, False)])
def test_disk_is_too_small_only_if_it_is_nearly_full_while_the_database_arrives(
    world: MonitoredStack, total: int, *, is_blamed: bool
) -> None:
    world.data_seconds, world.etcd.size = float("inf"), GIB
    reason = fail_to_grow(world, disk_free_bytes=GIB // 2, disk_total_bytes=total)
    assert ("too little room for the database (512 MiB free)" in reason) == is_blamed


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param({"fatal_error": "member count is unequal"}, id="error from before it was added"),
        pytest.param({"etcd_uptime_seconds": 1, "inbound_peer_connections": 0}, id="just started"),
        pytest.param({"stalled_peers": ("10.0.0.9",), "lossy_peers": ("10.0.0.9",)}, id="another peer"),
    ],
)
def test_no_cause_is_named_without_evidence(world: MonitoredStack, answer: dict[str, Any]) -> None:
    assert fail_to_grow(world, **answer) == "cannot promote etcd-2: it is still catching up (timed out): wait"
    assert "etcd-2" not in run_status(world)


def test_failed_examination_does_not_fail_a_slow_join(monkeypatch: pytest.MonkeyPatch) -> None:
    world = MonitoredStack(1, data_seconds=40)
    examine = Mock(side_effect=Retryable("no answer in time"))
    monkeypatch.setattr(ProxyGateway, "examine_with_statuses", examine)
    world.reconcile([*world.member_entries, world.launch_member("etcd-2")])
    assert (examine.call_count, len(world.etcd.voters)) == (2, 2)


@pytest.mark.parametrize("size", [1, 3])
def test_reason_names_the_cause_if_a_new_member_fails_just_after_its_promotion(size: int) -> None:
    world, new = MonitoredStack(size, boot_seconds=0), size + 1
    members = [
        *world.member_entries,
        world.launch_member(f"etcd-{new}"),
        world.launch_member(f"etcd-{new + 1}"),
    ]
    world.call_after_change(f"promote etcd-{new}", lambda: world.stop_etcd(new, disk_free_bytes=0))
    with pytest.raises(Refused, match=f"on etcd-{new}, its disk is full"):
        world.send_cluster_event(members, "growth")
