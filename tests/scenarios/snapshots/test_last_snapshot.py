"""Test when a deletion adds a second snapshot, and when that one counts as having every write."""

from __future__ import annotations

from tests.support.sweep.delete_events import list_last_snapshots, list_stopped_members, send_delete
from tests.support.sweep.worlds import situations


def test_stopped_members_without_newer_data_add_no_snapshot_while_another_one_runs() -> None:
    world = situations.create_healthy_stack()
    situations.break_hosts(world, 3, has_deleted_database=True)

    send_delete(world)

    assert list_stopped_members(world) == ["etcd-1", "etcd-2"]
    assert len(list_last_snapshots(world)) == 1


def test_snapshot_that_is_gone_has_no_writes() -> None:
    world = situations.create_healthy_stack()
    send_delete(world)
    snapshot = world.state.find_complete_snapshot(world.bucket.snapshots)

    world.bucket.snapshots.remove(snapshot)

    assert not world.state.find_complete_snapshot(world.bucket.snapshots)


def test_snapshot_of_an_earlier_attempt_does_not_cover_members_that_have_served_again() -> None:
    world = situations.create_healthy_stack()
    send_delete(world, "earlier")
    earlier = world.state.find_complete_snapshot(world.bucket.snapshots)
    assert earlier

    for host in world.hosts.values():  # An administrator starts etcd by hand.
        host.machine.stopped = False
    world.synchronize()
    assert world.write()
    situations.terminate_members(world, 2, 3)
    world.clock.sleep(3600)

    send_delete(world)

    assert world.state.find_complete_snapshot(world.bucket.snapshots) != earlier
