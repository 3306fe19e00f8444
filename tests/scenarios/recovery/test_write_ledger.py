"""Test that the check of acknowledged writes accepts no more than the promise allows.

These tests play the product's part by hand, so that they do not depend on a defect.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace

import pytest

from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.records import REPLACING
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_stacks import take_fake_snapshot
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.recovery.tracking_bucket import TrackingBucket
from tests.support.fakes.recovery.write_ledger import WriteLedger

GIVE_UP_ALL = "repair --give-up etcd-1,etcd-2 --give-up etcd-3"


@pytest.fixture
def world() -> SimulatedStack:
    """Return three members with one write that no snapshot has."""
    bucket = TrackingBucket()
    world = bucket.world = SimulatedStack(bucket=bucket)
    world.resize(3)
    world.write()
    world.take_snapshot()
    world.write()
    return world


@pytest.fixture
def ledger(world: SimulatedStack) -> WriteLedger:
    return WriteLedger(world)


def watch(ledger: WriteLedger, arguments: str, output: str = "") -> AbstractContextManager[None]:
    return ledger.watch_command(f"etcd-resize {arguments}", Terminal(output=output))


def terminate_instances(world: SimulatedStack) -> None:
    for instance in list(world.hosts):
        world.destroy(instance)


def set_conditions(world: SimulatedStack, **conditions: bool) -> None:
    for host in world.hosts.values():
        vars(host).update(conditions)
    world.synchronize()


def change_state(world: SimulatedStack, **changes: object) -> None:
    world.bucket.states[STATE_PREFIX] = (replace(world.state, **changes), "")


def store_last_snapshot(world: SimulatedStack, *, is_damaged: bool = False) -> None:
    database = get_host(world, 1).database
    uri = take_fake_snapshot(world, database.revision, "last-")
    world.files[get_file_name(uri)] = replace(database, is_damaged=is_damaged)


def supersede_cluster(world: SimulatedStack) -> None:
    """Let another cluster begin without any write, and leave the old disks as they are."""
    set_conditions(world, has_crashed=True)
    world.former_clusters[world.etcd.cluster_id] = {host.name for host in world.hosts.values()}
    world.etcd.cluster_id += 1


@pytest.mark.parametrize(
    ("arguments", "lost_count"),
    [
        ("repair --yes", 1),
        ("repair --give-up etcd-1,etcd-2", 1),
        ("repair --abandon etcd-1,etcd-2,etcd-3", 1),
        (GIVE_UP_ALL, 0),
        ("delete --without-snapshot", 0),
    ],
)
def test_only_giving_up_each_copy_excuses_a_loss(
    world: SimulatedStack, ledger: WriteLedger, arguments: str, lost_count: int
) -> None:
    with watch(ledger, arguments):
        terminate_instances(world)

    assert len(ledger.find_lost_writes()) == lost_count


def test_abandoning_excuses_the_instances_that_cannot_be_stopped(
    world: SimulatedStack, ledger: WriteLedger
) -> None:
    set_conditions(world, is_in_failed_zone=True)
    with watch(ledger, "repair --abandon etcd-1,etcd-2,etcd-3"):
        terminate_instances(world)

    ledger.check()


def test_consent_ends_with_a_command_that_has_changed_nothing(
    world: SimulatedStack, ledger: WriteLedger
) -> None:
    with watch(ledger, GIVE_UP_ALL):
        pass
    terminate_instances(world)

    with pytest.raises(AssertionError, match="acknowledged writes are lost"):
        ledger.check()


def test_consent_ends_when_the_members_serve_again(world: SimulatedStack, ledger: WriteLedger) -> None:
    set_conditions(world, is_disk_full=True)
    with watch(ledger, GIVE_UP_ALL):
        set_conditions(world, is_disk_full=False)
        ledger.withdraw_consent_for_returned_members()
        terminate_instances(world)

    assert len(ledger.find_lost_writes()) == 1


def test_consent_does_not_cover_new_instances_of_the_same_names(
    world: SimulatedStack, ledger: WriteLedger
) -> None:
    with watch(ledger, GIVE_UP_ALL):
        world.resize(3, Replace1="new")
        write = world.write()
        terminate_instances(world)

    assert write in ledger.find_lost_writes()


@pytest.mark.parametrize(("destroyed_count", "lost_count"), [(2, 1), (3, 0)])
def test_destruction_excuses_only_the_loss_of_the_last_copy(
    world: SimulatedStack, ledger: WriteLedger, destroyed_count: int, lost_count: int
) -> None:
    with ledger.excuse_destruction():
        for number in range(1, destroyed_count + 1):
            world.destroy(get_instance(world, number))
    terminate_instances(world)

    assert len(ledger.find_lost_writes()) == lost_count


def test_disks_that_await_their_replacement_keep_nothing(world: SimulatedStack, ledger: WriteLedger) -> None:
    addresses = tuple(host.machine.identity.address for host in world.hosts.values())
    recovery = replace(world.state.recovery, phase=REPLACING, abandoned_addresses=addresses)
    change_state(world, recovery=replace(recovery, started_at=world.clock.now))
    assert len(ledger.find_lost_writes()) == 1

    world.write()  # The old cluster has returned.
    assert not ledger.find_lost_writes()


@pytest.mark.parametrize(("arguments", "lost_count"), [("repair", 2), ("restore s3://other/old.db", 1)])
def test_expiring_snapshot_outlasts_its_cluster_only_for_a_restore(
    world: SimulatedStack, ledger: WriteLedger, arguments: str, lost_count: int
) -> None:
    with watch(ledger, arguments):
        supersede_cluster(world)

    assert len(ledger.find_lost_writes()) == lost_count


@pytest.mark.parametrize(("is_damaged", "lost_count"), [(False, 0), (True, 3)])
def test_deletion_needs_an_intact_last_snapshot_of_the_writes_before_it(
    world: SimulatedStack, ledger: WriteLedger, *, is_damaged: bool, lost_count: int
) -> None:
    world.write()
    store_last_snapshot(world, is_damaged=is_damaged)
    world.write()
    change_state(world, deleting=True)

    assert len(ledger.find_lost_writes()) == lost_count


@pytest.mark.parametrize(("output", "lost_count"), [("", 1), ("It lacks the writes of the last seconds.", 0)])
def test_restore_may_lose_the_writes_after_its_last_snapshot_only_with_a_warning(
    world: SimulatedStack, ledger: WriteLedger, output: str, lost_count: int
) -> None:
    with watch(ledger, "restore s3://other/old.db", output):
        store_last_snapshot(world)
        world.write()
        supersede_cluster(world)

    assert len(ledger.find_lost_writes()) == lost_count


def test_busy_clients_write_until_the_quorum_ends(world: SimulatedStack, ledger: WriteLedger) -> None:
    world.has_busy_clients = True
    for number in (1, 2, 3):
        world.set_power(get_instance(world, number), is_powered=False)
    assert [len(get_host(world, number).database.writes) for number in (1, 2, 3)] == [3, 4, 4]

    terminate_instances(world)
    assert len(ledger.find_lost_writes()) == 3
