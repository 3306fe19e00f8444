"""Test that new instances reboot before they join, and that this never keeps a cluster from being repaired."""

from __future__ import annotations

import pytest

from etcd_resize.planning.silence import PENDING_SHUTDOWN_REMEDY
from tests.support.fakes.recovery.recovery_stacks import (
    create_damaged_stack,
    get_member_machine,
    request_recovery,
    take_fake_snapshot,
    terminate_members,
)
from tests.support.fakes.services.restore_source import SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.stack import FakeStack

SOON_SECONDS = 120.0
TOMORROW_SECONDS = 86_400.0
REPLACE_ALL = {"Replace1": "1", "Replace2": "1", "Replace3": "1"}


def list_members_that_joined_before_their_reboot(world: FakeStack) -> list[str]:
    return [
        machine.identity.name
        for machine in world.machines.values()
        if machine.reboots_at and machine.joined_at and machine.joined_at < machine.reboots_at
    ]


@pytest.mark.parametrize("size", [3, 5])
def test_growth_waits_until_the_new_instances_have_rebooted(size: int) -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.reboot_delay = SOON_SECONDS

    assert world.deploy(size).ok
    assert len(world.list_member_names()) == size
    assert list_members_that_joined_before_their_reboot(world) == []


@pytest.mark.parametrize(("size", "parameters"), [(5, {}), (3, {"Replace2": "1"}), (3, REPLACE_ALL)])
def test_update_rolls_back_and_names_a_reboot_that_comes_too_late(
    size: int, parameters: dict[str, str]
) -> None:
    world = FakeStack()
    world.create_cluster(3)
    world.etcd.history.clear()
    world.reboot_delay = TOMORROW_SECONDS

    deployment = world.deploy(size, **parameters)

    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "cannot join before its pending reboot in 1431 min" in deployment.reason
    assert PENDING_SHUTDOWN_REMEDY in deployment.reason
    assert world.etcd.history == []


def test_creation_names_a_reboot_that_comes_too_late() -> None:
    deployment = FakeStack(reboot_delay=TOMORROW_SECONDS).deploy(3)

    assert "etcd-1 cannot join before its pending reboot" in deployment.reason


def test_instance_that_stays_off_is_not_blamed_on_its_image() -> None:
    world = FakeStack(reboot_seconds=float("inf"))
    world.create_cluster(1)
    world.reboot_delay = SOON_SECONDS

    reason = world.deploy(3).reason

    assert "etcd-2 does not answer yet, and last reported a pending reboot or shutdown" in reason
    assert PENDING_SHUTDOWN_REMEDY in reason


@pytest.mark.parametrize(
    ("delay", "timeout", "joins_first"),
    [(SOON_SECONDS, 600, False), (SOON_SECONDS, 150, True), (570, 600, True), (TOMORROW_SECONDS, 600, True)],
)
def test_replacement_of_a_dead_member_waits_only_for_a_reboot_that_ends_in_time(
    delay: float, timeout: int, *, joins_first: bool
) -> None:
    world = create_damaged_stack(dead=(2,))
    world.reboot_delay = delay

    deployment = world.deploy(3, Replace2="1", TimeoutSeconds=str(timeout))

    assert deployment.ok, deployment.reason
    assert list_members_that_joined_before_their_reboot(world) == (["etcd-2"] if joins_first else [])


def test_repair_and_its_replacements_succeed_but_a_later_growth_waits() -> None:
    world = create_damaged_stack(gone=(1, 3))
    world.reboot_delay = TOMORROW_SECONDS
    get_member_machine(world, 2).reboots_at = world.clock.now + TOMORROW_SECONDS

    assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}
    survivor = world.member_entries[1]
    world.reconcile([world.launch_member("etcd-1"), survivor, world.launch_member("etcd-3")])

    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert "pending reboot" in world.deploy(5).reason


def test_repair_does_not_wait_for_a_reboot() -> None:
    world = create_damaged_stack(gone=(1, 3))
    reboots_at = get_member_machine(world, 2).reboots_at = world.clock.now + SOON_SECONDS

    assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}
    assert world.clock.now < reboots_at


def test_recovery_on_new_instances_succeeds() -> None:
    world = create_damaged_stack()
    snapshot_uri = take_fake_snapshot(world, 100)
    terminate_members(world, 1, 2, 3)
    world.reboot_delay = TOMORROW_SECONDS

    assert request_recovery(world, snapshot=snapshot_uri) == {"Replace": "all"}
    world.create_cluster(3)

    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_creation_from_a_snapshot_succeeds_but_a_later_growth_waits() -> None:
    world = FakeStack(
        settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot(), reboot_delay=TOMORROW_SECONDS
    )

    world.create_cluster(3)

    assert len(world.list_member_names()) == 3
    assert "pending reboot" in world.deploy(5).reason
