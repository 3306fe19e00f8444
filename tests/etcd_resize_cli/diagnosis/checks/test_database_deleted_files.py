"""Test what ``status`` and ``restart`` do about files that were deleted under a running etcd."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.planning.maintenance.restarts import RestartRefusal, plan_next_restart
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack


def observe_deleted_files(world: MonitoredStack, file: str, version: str = "3.6.17") -> Situation:
    """Return the situation after a file of etcd-1 and etcd-2 was deleted."""
    for name in ("etcd-1", "etcd-2"):
        world.agent_answers.setdefault(name, {}).update(deleted_files=(file,), version=version)
    return parse_situation(serialize_report(world.build_health_report()))


@pytest.mark.parametrize(
    ("file", "version", "first_step"),
    [("database", "3.6.17", ""), ("database", "3.5.16", "etcd-resize defragment && "), ("wal", "3.5.16", "")],
)
def test_data_is_saved_before_the_members_are_replaced(file: str, version: str, first_step: str) -> None:
    findings = diagnose_problems(observe_deleted_files(MonitoredStack(), file, version))
    assert findings[0].members == ("etcd-1", "etcd-2")
    assert (
        choose_next_command(findings)
        == f"{first_step}etcd-resize snapshot && etcd-resize replace etcd-1 etcd-2"
    )


@pytest.mark.parametrize(("snapshot_age", "command"), [(3000.0, "snapshot"), (10.0, "restart etcd-3")])
def test_dead_member_delays_the_replacement_but_not_the_snapshot(snapshot_age: float, command: str) -> None:
    world = MonitoredStack()
    world.kill(3)
    situation = observe_deleted_files(world, "database")
    situation = replace(situation, report=replace(situation.report, snapshot_age=snapshot_age))
    assert choose_next_command(diagnose_problems(situation)) == f"etcd-resize {command}"


def test_restart_is_refused_only_while_the_data_can_be_saved() -> None:
    world = MonitoredStack()
    world.stop_etcd(2)
    assessment = observe_deleted_files(world, "database").assessment
    refusal = plan_next_restart(assessment, ["etcd-1"])
    assert isinstance(refusal, RestartRefusal)
    assert "a restart would lose its data" in refusal.reason
    assert not isinstance(plan_next_restart(assessment, ["etcd-2"]), RestartRefusal)


@pytest.mark.parametrize(("version", "is_refused"), [("3.5.16", True), ("3.6.17", False)])
def test_snapshot_is_not_requested_from_a_member_that_it_could_crash(
    version: str, *, is_refused: bool
) -> None:
    world = MonitoredStack()
    world.etcd.versions = {member.id: version for member in world.etcd.members}
    observe_deleted_files(world, "database", version)
    with pytest.raises(Refused, match="run etcd-resize defragment first") if is_refused else nullcontext():
        run_maintenance_action(world.stack(), {"action": "snapshot"}, 60.0)
    assert ("snapshot etcd-2" in world.etcd.history) != is_refused
