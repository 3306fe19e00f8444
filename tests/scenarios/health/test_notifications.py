"""Count the notifications of healthy work, and test that real trouble still sends one during an update."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import product
from unittest.mock import Mock

import pytest

from etcd_resize.errors import OutOfTime, Unreached
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.planning.changes import CLUSTER_EVENT_TIMEOUT_SECONDS
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.durations import PROFILES, SUPPORTED_PROFILES
from tests.support.fakes.recovery.recovery_steps import get_host
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.updates.alarms import AlarmWatch

pytestmark = pytest.mark.usefixtures("rare_polls")

RESTARTS = TEMPLATE_DEFAULTS | {"RestartMembers": "on"}


def create_watched_stack(size: int, profile: str, **settings: str) -> AlarmWatch:
    """Create a stack whose steps are as slow as the profile says, and whose database stays below ``QuotaAlarm``."""
    durations = PROFILES[profile]
    database_bytes = min(durations.database_bytes, int(0.75 * durations.quota_bytes))

    world = SimulatedStack(settings=durations.build_settings() | settings)
    world.set_durations(replace(durations, database_bytes=database_bytes))
    world.enforce_lambda_limit()
    watch = AlarmWatch(world, RESTARTS)

    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.CREATE_IN_PROGRESS)
    world.resize(size)
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.CREATE_COMPLETE)
    world.take_snapshot()
    return watch


def replace_all(world: SimulatedStack, **settings: str) -> None:
    size = len(world.member_entries)
    world.resize(size, **{f"Replace{number}": "new" for number in range(1, size + 1)}, **settings)


def upgrade(world: SimulatedStack) -> None:
    replace_all(world, EtcdVersion="3.7.4")


def shrink_and_grow(world: SimulatedStack) -> None:
    size = len(world.member_entries)
    world.resize(1)
    world.resize(size)


def defragment(world: SimulatedStack) -> None:
    """Defragment all members, and repeat the command as it advises if it runs out of time."""
    size = world.etcd.size
    world.etcd.sizes = {member.id: (size, int(0.9 * size)) for member in world.etcd.members}
    for _ in world.member_entries:
        with suppress(OutOfTime), world.lambda_limit.limit_invocation():
            run_maintenance_action(world.stack(), {"action": "defragment"}, world.budget)
            return
    pytest.fail("the defragmentation has not finished")


def rotate_authority(world: SimulatedStack) -> None:
    world.resize(len(world.member_entries), TlsAuthorities="1,2")


OPERATIONS = (replace_all, upgrade, shrink_and_grow, defragment, rotate_authority)
CASES_IN_CI = {(replace_all, "1.2GiB", 3), (defragment, "8GiB", 3)}


@pytest.mark.parametrize(
    ("operate", "profile", "size"),
    [
        pytest.param(*case, marks=pytest.mark.ci if case in CASES_IN_CI else pytest.mark.long)
        for case in product(OPERATIONS, SUPPORTED_PROFILES, (3, 7))
    ],
)
def test_creation_and_healthy_work_send_no_notification(
    operate: Callable[[SimulatedStack], None], profile: str, size: int
) -> None:
    settings = {"Tls": "on"} if operate is rotate_authority else {}
    watch = create_watched_stack(size, profile, EtcdVersion="3.6.17", **settings)
    watch.wait(2)

    operate(watch.world)
    watch.wait(5)

    assert watch.samples["HasLeader"]
    assert (watch.notifications, watch.world.instances.power_actions) == ([], [])
    assert (watch.samples["MembersUnhealthy"], watch.samples["MembersOff"]) == ([], [])


def test_health_check_that_outlives_a_deletion_restarts_no_stopped_member() -> None:
    """CloudFormation deletes ``Watch`` and its alarms at once, but that deletion can fail."""
    watch = create_watched_stack(3, "8GiB")
    world = watch.world
    watch.wait(2)

    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.DELETE_IN_PROGRESS)
    world.delete()
    watch.wait(5)

    assert watch.samples["HasLeader"]
    assert world.instances.power_actions == []


def interrupt_growth() -> AlarmWatch:
    """Leave an update running whose function has ended while a new member was receiving its data."""
    watch = create_watched_stack(3, "tiny")
    world = watch.world
    world.data_seconds = 10 * CLUSTER_EVENT_TIMEOUT_SECONDS
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_IN_PROGRESS)

    def interrupt() -> None:
        if any(member.is_learner for member in world.etcd.members):
            world.clock.ticks.remove(interrupt)
            raise KeyboardInterrupt

    world.clock.ticks.append(interrupt)
    with pytest.raises(KeyboardInterrupt):
        world.resize(4)
    return watch


def crash_voter(world: SimulatedStack) -> None:
    get_host(world, 2).has_crashed = True


def crash_majority(world: SimulatedStack) -> None:
    for number in (1, 2):
        get_host(world, number).has_crashed = True


def fill_database(world: SimulatedStack) -> None:
    world.etcd.alarms = (f"NOSPACE on {world.etcd.leader:x}",)


@pytest.mark.parametrize(
    ("cause_trouble", "alarm"),
    [(crash_voter, "UnhealthyMembersAlarm"), (crash_majority, "NoLeaderAlarm"), (fill_database, "EtcdAlarm")],
)
def test_trouble_fires_its_alarm_during_an_update(
    cause_trouble: Callable[[SimulatedStack], None], alarm: str
) -> None:
    watch = interrupt_growth()
    watch.wait(6)
    assert watch.notifications == []

    cause_trouble(watch.world)
    watch.wait(5)
    assert alarm in watch.notifications


def test_joining_member_is_called_unknown_only_after_its_update(monkeypatch: pytest.MonkeyPatch) -> None:
    world = interrupt_growth().world

    def describe_unexpected_member() -> str:
        report = check_cluster_health(world.stack())
        assert report
        return next(problem.text for problem in report.problems if problem.kind == "ghost")

    assert "may be joining" in describe_unexpected_member()

    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_ROLLBACK_FAILED)
    assert "no stack knows it" in describe_unexpected_member()

    monkeypatch.setattr(
        world.stacks, "describe", Mock(side_effect=Unreached("CloudFormation did not respond"))
    )
    assert "may be joining" in describe_unexpected_member()


def test_learner_is_reported_when_its_update_has_ended() -> None:
    watch = interrupt_growth()
    stacks = watch.world.stacks
    stacks.stack = replace(stacks.stack, status=StackStatus.UPDATE_ROLLBACK_FAILED)
    watch.wait(33)
    assert "MembersOffAlarm" in watch.notifications


@pytest.mark.ci
def test_learner_is_reported_when_its_update_exceeds_the_time_limit() -> None:
    watch = interrupt_growth()
    watch.wait(55)
    assert watch.notifications == []
    watch.wait(11)
    assert watch.notifications == ["UnhealthyMembersAlarm"]


def test_member_that_does_not_return_from_a_planned_restart_fires_the_alarm() -> None:
    watch = create_watched_stack(3, "tiny")
    watch.world.stack().record_planned_restart(watch.world.etcd.members[1])
    get_host(watch.world, 2).is_disk_full = True
    watch.wait(10)
    assert "UnhealthyMembersAlarm" in watch.notifications
