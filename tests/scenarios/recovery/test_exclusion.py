"""Test that a recovery stops only a cluster that it may stop, and that it excludes other operations meanwhile."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.engine.executor import INTERRUPTED_CHANGE_SECONDS
from etcd_resize.errors import Refused
from etcd_resize.model.records import JOINING, RESUMING
from etcd_resize.recovery.procedure import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.recovery import Recovery
from tests.support.account.terminal import create_terminal
from tests.support.fakes.recovery.recovery_stacks import request_recovery
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_host,
    get_instance,
    interrupt_restore,
    open_operations,
    restore,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.crashes import Killed, take_over_stack_lock
from tests.support.fakes.stacks.stack import FakeStack


def create_stack_whose_restore_is_undone() -> SimulatedStack:
    """Create a stack whose members cannot upload the last snapshot."""
    world = create_stack(3)
    for host in world.hosts.values():
        host.machine.unsendable = True
    return world


def test_dry_run_of_a_restore_changes_nothing() -> None:
    world = create_stack(3)
    state = world.state
    restore(world, "--dry-run")
    assert (world.state, world.etcd.history, count_writes(world)) == (state, [], 2)


def test_stack_that_has_only_joined_a_cluster_does_not_rebuild_it() -> None:
    world = FakeStack(existing={"old-1": "10.9.0.1"})
    world.resize(1)
    world.etcd.down = {member.id for member in world.etcd.members}
    assert "does not own the cluster" in request_recovery(world)["Refused"]


def test_deleted_state_is_not_mistaken_for_a_cluster_without_members() -> None:
    world = create_stack(3)
    world.bucket.states.clear()
    assert "state.json" in request_recovery(world, check=True)["Refused"]


def test_working_cluster_is_not_stopped_for_a_user_who_may_not_administer_it() -> None:
    world = create_stack(3)
    world.etcd.forbidden = "permission denied"
    with pytest.raises(CommandError, match="permission denied"):
        restore(world)
    assert world.etcd.history == []


def test_data_is_not_read_from_an_instance_that_the_stack_did_not_create() -> None:
    world = create_stack(1, Tls="on")
    get_host(world, 1).has_crashed = True
    world.synchronize()
    world.instances.foreign_instances.add(get_instance(world, 1))
    assert "did not create that instance" in request_recovery(world, check=True)["Refused"]


def test_repair_does_not_fall_back_to_older_data_than_the_user_has_confirmed() -> None:
    world = create_stack(3)
    world.destroy(get_instance(world, 1))
    get_host(world, 2).has_crashed = True
    assert world.write() is None
    get_host(world, 3).machine.revision += 1

    def lose_newest_member_and_confirm(_: str) -> bool:
        world.destroy(get_instance(world, 3))
        return True

    with open_operations(world, create_terminal(lose_newest_member_and_confirm)) as operations:
        # An unfinished recovery makes the repair skip the restarts, which would bring the quorum back.
        health = replace(operations.fetch_health_report(), recovering=True)
        with pytest.raises(CommandError, match="would now continue from older data"):
            Recovery(operations).recover_quorum(health)
    assert not any(line.startswith("begin") for line in world.etcd.history)


def test_update_is_refused_while_a_recovery_is_unfinished() -> None:
    world = create_stack(3)
    interrupt_restore(world, JOINING)
    with pytest.raises(Refused, match="a repair or restore, which has not finished"):
        world.send_settings_event(ClusterSize="5")


def test_recovery_waits_for_the_last_change_of_an_interrupted_update() -> None:
    world, stopped_at = create_stack(3), list[float]()
    world.call_after_change("snapshot etcd-2", Mock(side_effect=Killed))
    with pytest.raises(Killed):
        world.send_cluster_event(world.member_entries[:2], "shrink")
    interrupted_at = world.clock.now
    world.call_after_change("rest etcd-1", lambda: stopped_at.append(world.clock.now))
    restore(world)
    assert stopped_at[0] - interrupted_at >= INTERRUPTED_CHANGE_SECONDS


def test_second_recovery_is_refused_while_the_first_waits_for_a_slow_stop() -> None:
    world, replies = create_stack(1), list[dict[str, str]]()
    machine, stops_at = get_host(world, 1).machine, world.clock.now + 2 * HEARTBEAT_TIMEOUT_SECONDS

    def finish_stop() -> None:
        if world.clock.now >= stops_at:
            world.clock.ticks.remove(finish_stop)
            replies.append(request_recovery(world, "second run", check=True))
            machine.stopped = True

    world.call_after_change("rest etcd-1", lambda: setattr(machine, "stopped", False))
    world.clock.ticks.append(finish_stop)
    restore(world)
    assert "another etcd-resize repair or restore is running" in replies[0]["Refused"]


def test_undo_is_stored_before_the_first_member_resumes() -> None:
    world, phases = create_stack_whose_restore_is_undone(), list[str]()
    world.call_after_change("wake etcd-1", lambda: phases.append(world.state.recovery.phase))
    with pytest.raises(CommandError, match="the cluster is unchanged"):
        restore(world)
    assert phases == [RESUMING]


def test_overtaken_undo_resumes_no_further_member() -> None:
    """The new holder of the lock may be a recovery that starts another cluster."""
    world = create_stack_whose_restore_is_undone()
    world.call_after_change("wake etcd-2", lambda: take_over_stack_lock(world))
    with pytest.raises(CommandError):
        restore(world)
    assert [line for line in world.etcd.history if line.startswith("wake")] == ["wake etcd-2"]


def test_repeated_restore_still_requires_the_last_snapshot_of_the_cluster_that_it_has_stopped() -> None:
    world = create_stack_whose_restore_is_undone()
    world.call_after_change("rest etcd-3", Mock(side_effect=Killed))
    with pytest.raises(Killed):
        restore(world)
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
    reply = request_recovery(world, snapshot=world.bucket.snapshots[0], leases="keep")
    assert "cannot take the last snapshot" in reply["Refused"]
    assert count_writes(world) == 2
