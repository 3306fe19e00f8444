"""Test how CloudWatch evaluates the alarms of a new stack, behind company DNS that lacks the stack's names."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(600)]


def test_no_alarm_fires_for_a_new_stack_until_the_health_check_stops_reporting(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, cloudwatch = new_world(playground, "quiet"), playground.client("cloudwatch")

    def list_firing_alarms() -> list[str]:
        alarms = cloudwatch.describe_alarms(AlarmNamePrefix="quiet-Watch-")["MetricAlarms"]
        return [alarm["AlarmName"].split("-")[3] for alarm in alarms if alarm["StateValue"] == "ALARM"]

    with world.inject_fault("alarms"), world.inject_fault("company-dns", "on"):
        world.resize(1)
        assert list_firing_alarms() == []
        history = cloudwatch.describe_alarm_history()["AlarmHistoryItems"]
        changes = {entry["HistorySummary"].split()[-1] for entry in history if "quiet-" in entry["AlarmName"]}
        assert changes - {"INSUFFICIENT_DATA"} == {"OK"}
        assert playground.get_outputs("quiet")["ClientEndpoints"] == world.endpoints[0], (
            "an address, and no name"
        )
        commands = ['eval "$(etcd-resize connect)"', "etcdctl put key value", "etcd-resize status"]
        assert "quiet is fine" in DocShell(world, tmp_path).run_commands(commands)
    with world.inject_fault("alarms", "660"):
        assert list_firing_alarms() == ["HealthSilentAlarm"]
