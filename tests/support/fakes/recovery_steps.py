"""Create, inspect and repair the simulated stacks on which the recovery commands are tested."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from etcd_resize.model.snapshots import StoredSnapshot
from etcd_resize.recovery.procedure import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.repair.recovery import Recovery
from etcd_resize_cli.repair.workflow import RepairWorkflow
from tests.support.fakes.cloudformation import get_entry_instance
from tests.support.fakes.durations import Durations
from tests.support.fakes.simulated_recovery import (
    Host,
    SimulatedOperations,
    SimulatedStack,
)


def create_stack(size: int, **settings: str) -> SimulatedStack:
    """Create a stack that has one write before its snapshot, and one after it."""
    world = SimulatedStack(settings=settings)
    world.resize(size)
    world.write()
    world.take_snapshot()
    world.write()
    world.etcd.history.clear()
    return world


def create_slow_stack(size: int, durations: Durations, **settings: str) -> SimulatedStack:
    """Create a stack as ``create_stack`` does. Afterwards, its steps take this long, and Lambda's limit applies."""
    world = create_stack(size, **durations.build_settings() | settings)
    world.bucket.stored["etcd"] = StoredSnapshot(world.bucket.snapshots[-1], 1000, "", None)
    world.set_durations(durations)
    world.enforce_lambda_limit()
    return world


def get_instance(world: SimulatedStack, number: int) -> str:
    return get_entry_instance(world.member_entries[number - 1])


def get_host(world: SimulatedStack, number: int) -> Host:
    return world.hosts[get_instance(world, number)]


def count_writes(world: SimulatedStack) -> int:
    database = world.read_database()
    assert database, "the cluster has no quorum"
    return len(database.writes)


def repair(world: SimulatedStack, give_up: Collection[str] = ()) -> str:
    """Run a repair with ``--yes``, assert that it exits with 0, and return its output."""
    world.synchronize()
    operations = SimulatedOperations(world)
    assert RepairWorkflow(operations, give_up=give_up).run().is_complete
    return operations.output.getvalue()


def interrupt_restore(world: SimulatedStack, phase: str) -> None:
    """Start a restore, and kill the function in this phase, as soon as the new cluster runs."""
    old_cluster_id = world.etcd.cluster_id

    def interrupt() -> None:
        if world.state.recovery.phase == phase and world.etcd.cluster_id != old_cluster_id:
            raise KeyboardInterrupt

    world.before_side_effect = interrupt
    with pytest.raises(KeyboardInterrupt, match="etcd may be stopped"):
        Recovery(SimulatedOperations(world)).restore_snapshot(world.take_snapshot(), dry_run=False)
    world.before_side_effect = lambda: None
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
