"""Test that each automatic restart fires an alarm, and that ``status`` tells of it afterwards."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Forbidden, NoCapacity, Refused, Unavailable
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.fakes.updates.alarms import AlarmWatch
from tests.support.fakes.updates.schedules import invoke_health_function
from tests.support.sweep.worlds import situations

RESTARTS = TEMPLATE_DEFAULTS | {"RestartMembers": "on"}
DAY_SECONDS = 86400


@pytest.fixture
def watch() -> AlarmWatch:
    return AlarmWatch(situations.create_healthy_stack(), RESTARTS)


def crash_and_wait(watch: AlarmWatch, number: int = 2, minutes: int = 4) -> None:
    get_host(watch.world, number).has_crashed = True
    watch.wait(minutes)


def run_status(watch: AlarmWatch, parameters: Mapping[str, str] = RESTARTS) -> str:
    """Return the output of ``status`` on one line."""
    account = DamagedCluster(watch.world).account
    account.lambda_.functions["etcd-etcd-health"] = partial(invoke_health_function, watch.world, parameters)
    return " ".join(account.run("etcd-resize status").stdout.split())


@pytest.mark.parametrize("is_stopped", [False, True])
def test_restart_that_works_fires_only_its_own_alarm(watch: AlarmWatch, *, is_stopped: bool) -> None:
    watch.world.set_power(get_instance(watch.world, 2), is_powered=not is_stopped)
    crash_and_wait(watch)
    assert watch.list_firing_alarms() == ["AutomaticRestartAlarm"]

    watch.wait(12)
    assert (watch.notifications, watch.list_firing_alarms()) == (["AutomaticRestartAlarm"], [])


def test_one_restart_is_a_notice_for_more_than_a_day(watch: AlarmWatch) -> None:
    crash_and_wait(watch, minutes=3)
    time = f"{datetime.fromtimestamp(watch.world.clock.now, UTC):%Y-%m-%d %H:%M} UTC"

    watch.skip(DAY_SECONDS + 1800)
    for parameters in (RESTARTS, RESTARTS | {"RestartMembers": "off"}):
        status = run_status(watch, parameters)
        assert status.startswith("etcd is fine")
        assert f"etcd-2 was restarted automatically at {time}" in status
        assert "etcd-resize logs etcd-2 --hours 26 shows its log from before" in status

    watch.skip(DAY_SECONDS)
    assert "restarted" not in run_status(watch)


def test_restarts_of_different_members_stay_notices(watch: AlarmWatch) -> None:
    for number in (2, 3):
        crash_and_wait(watch, number)
    status = run_status(watch)
    assert status.startswith("etcd is fine")
    assert re.findall(r"(etcd-\d) was restarted", status) == ["etcd-2", "etcd-3"]


def test_daily_restarts_are_a_warning_until_its_advice_is_followed(watch: AlarmWatch) -> None:
    for _ in range(3):
        crash_and_wait(watch)
        watch.skip(DAY_SECONDS)
    assert watch.notifications.count("AutomaticRestartAlarm") == 3

    status = run_status(watch)
    assert status.startswith("etcd works, but needs attention")
    assert "That makes 3 restarts in 7 days" in status

    (command,) = re.findall(r"If you find no cause, (.+?) moves it", status)
    assert DamagedCluster(watch.world).account.run(command).exit_status == 0
    status = run_status(watch)
    assert status.startswith("etcd is fine")
    assert "etcd-resize logs etcd-2 --saved" in status


def test_member_that_a_shrink_has_removed_is_not_called_replaced(watch: AlarmWatch) -> None:
    crash_and_wait(watch, 3)
    watch.world.resize(2)

    status = run_status(watch)
    assert re.search(r"etcd-3 was restarted .* has left the cluster since", status)
    assert "been replaced" not in status


def test_restart_is_still_told_after_the_quorum_is_lost(watch: AlarmWatch) -> None:
    crash_and_wait(watch)
    for number in (1, 2, 3):
        watch.world.set_power(get_instance(watch.world, number), is_powered=False)
    assert "etcd-2 was restarted automatically" in run_status(watch)


@pytest.mark.parametrize(
    ("error_type", "is_told"), [(NoCapacity, False), (Forbidden, False), (Unavailable, True)]
)
def test_start_is_told_unless_ec2_has_refused_it(
    watch: AlarmWatch, monkeypatch: pytest.MonkeyPatch, error_type: type[Refused], *, is_told: bool
) -> None:
    monkeypatch.setattr(watch.world.instances, "start", Mock(side_effect=error_type("no start", "")))
    watch.world.set_power(get_instance(watch.world, 2), is_powered=False)
    watch.wait(9)

    assert "UnhealthyMembersAlarm" in watch.notifications
    assert ("AutomaticRestartAlarm" in watch.notifications) == is_told
    assert ("was restarted automatically" in run_status(watch)) == is_told
