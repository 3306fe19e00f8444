"""The alarms of a new stack, as CloudWatch judges them. A company's name servers do not know the stack's names."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.desk import Desk

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(600)]


def test_no_alarm_fires_for_a_new_stack_also_behind_a_company_s_dns_and_a_silent_health_check_does(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, cloudwatch = new_world(playground, "quiet"), playground.client("cloudwatch")

    def firing() -> list[str]:
        alarms = cloudwatch.describe_alarms(AlarmNamePrefix="quiet-Watch-")["MetricAlarms"]
        return [alarm["AlarmName"].split("-")[3] for alarm in alarms if alarm["StateValue"] == "ALARM"]

    with world.ordered("alarms"), world.ordered("company-dns", "on"):
        world.resize(1)
        assert firing() == []
        history = cloudwatch.describe_alarm_history()["AlarmHistoryItems"]
        changes = {entry["HistorySummary"].split()[-1] for entry in history if "quiet-" in entry["AlarmName"]}
        assert changes - {"INSUFFICIENT_DATA"} == {"OK"}
        assert playground.outputs("quiet")["ClientEndpoints"] == world.endpoints[0], "an address, and no name"
        typed = ['eval "$(etcd-resize connect)"', "etcdctl put key value", "etcd-resize status"]
        assert "quiet is fine" in Desk(world, tmp_path).type(typed)
    with world.ordered("alarms", "660"):
        assert firing() == ["HealthSilentAlarm"]
