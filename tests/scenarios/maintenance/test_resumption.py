"""Test that the scheduled work resumes by itself after a recovery, an incomplete rollback or a crash."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.instance_protection import reconcile_protection_of_all_stacks
from etcd_resize.model.records import JOINING
from etcd_resize.planning.changes import CLUSTER_EVENT_TIMEOUT_SECONDS
from etcd_resize_cli.repair.lost_members import LostMembers
from tests.support.fakes.recovery.recovery_steps import (
    create_stack,
    get_instance,
    interrupt_restore,
    restore_without_replacements,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.crashes import Killed


@pytest.fixture
def world() -> SimulatedStack:
    return create_stack(3, EtcdVersion="3.6.17")


def is_defragmented_automatically(world: SimulatedStack) -> bool:
    world.etcd.sizes = {member.id: (10**9, 10**7) for member in world.etcd.members}
    return bool(run_maintenance_action(world.stack(), {"action": "tidy"}, 800)["Defragmented"] != "none")


def is_protected_again(world: SimulatedStack, number: int = 1) -> bool:
    world.instances.protected.discard(get_instance(world, number))
    reconcile_protection_of_all_stacks(world.create_services())
    return get_instance(world, number) in world.instances.protected


def restore(world: SimulatedStack) -> LostMembers:
    return restore_without_replacements(world, world.take_snapshot())


def crash_during_growth(world: SimulatedStack) -> None:
    size = len(world.state.members)

    def crash() -> None:
        if len(world.state.members) > size:
            raise Killed

    world.before_side_effect = crash
    with pytest.raises(Killed):
        world.deploy(4)
    world.before_side_effect = lambda: None


def roll_back_without_quorum(world: SimulatedStack) -> None:
    crash_during_growth(world)
    for instance in world.hosts:
        world.set_power(instance, is_powered=False)
    world.roll_back_cluster(world.member_entries)
    for instance in world.hosts:
        world.set_power(instance, is_powered=True)


def test_work_resumes_as_soon_as_a_restore_has_finished(world: SimulatedStack) -> None:
    restore(world)
    assert not world.state.settled, "earlier releases rely on this flag to reconcile the members"
    assert is_protected_again(world)
    assert is_defragmented_automatically(world)


def test_defragmentation_sends_clients_away_after_a_restore(world: SimulatedStack) -> None:
    restore(world)
    world.etcd.sizes = {member.id: (10**9, 4 * 10**8) for member in world.etcd.members}
    run_maintenance_action(world.stack(), {"action": "defragment"}, 800)
    assert all(machine.drained_at for machine in world.machines.values())


@pytest.mark.parametrize("fail", [crash_during_growth, roll_back_without_quorum])
def test_work_resumes_when_an_unfinished_event_has_timed_out(
    world: SimulatedStack, fail: Callable[[SimulatedStack], None]
) -> None:
    restore(world)  # Its heartbeat must not count for the later event.
    fail(world)
    assert not is_protected_again(world)
    assert not is_defragmented_automatically(world)
    world.clock.sleep(CLUSTER_EVENT_TIMEOUT_SECONDS)
    assert is_protected_again(world)
    assert is_defragmented_automatically(world)


def test_unfinished_recovery_holds_the_work_back_without_a_timeout(world: SimulatedStack) -> None:
    interrupt_restore(world, JOINING)
    world.clock.sleep(100 * CLUSTER_EVENT_TIMEOUT_SECONDS)
    assert not is_protected_again(world)
    assert not is_defragmented_automatically(world)


def test_instance_that_a_recovery_has_abandoned_stays_unprotected(world: SimulatedStack) -> None:
    world.set_power(get_instance(world, 3), is_powered=False)
    assert restore(world) == LostMembers(("etcd-3",))
    assert not is_protected_again(world, 3)
    assert is_protected_again(world, 2)


def test_terminated_instance_does_not_keep_the_others_unprotected(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def protect(instance: str) -> None:
        if instance in world.instances.terminated:
            raise Refused(f"cannot protect {instance}: IncorrectInstanceState", remedy="")
        world.instances.protected.add(instance)

    monkeypatch.setattr(world.instances, "protect", protect)
    world.destroy(get_instance(world, 1))
    assert is_protected_again(world, 3)
