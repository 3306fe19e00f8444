"""Create, inspect and repair the simulated stacks on which the recovery commands are tested."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress

import pytest

from etcd_resize.model.recovery.snapshots import StoredSnapshot
from etcd_resize.recovery.procedure import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.lost_members import LostMembers
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.recovery import Recovery
from etcd_resize_cli.terminal.console import create_console
from tests.support.account.advice import run_status
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.terminal import Terminal
from tests.support.fakes.durations import Durations
from tests.support.fakes.recovery.simulated_recovery import (
    Host,
    SimulatedStack,
)
from tests.support.fakes.stacks.cloudformation import get_entry_instance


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


def run_command(world: SimulatedStack, arguments: str, terminal: Terminal | None = None) -> Terminal:
    """Run a subcommand, and raise its error message, if it prints one, as a CommandError."""
    world.synchronize()
    terminal = DamagedCluster(world).account.run(f"etcd-resize {arguments}", terminal)
    if terminal.error:
        raise CommandError(terminal.error)
    return terminal


def run_until_waiting(world: SimulatedStack, arguments: str) -> str:
    """Run a subcommand, press Ctrl-C as soon as it waits for a starting member, and return its output."""
    world.synchronize()
    account, terminal = DamagedCluster(world).account, Terminal()

    def interrupt_wait() -> None:
        if "Waiting for up to" in terminal.output:
            raise KeyboardInterrupt

    world.clock.ticks.append(interrupt_wait)
    try:
        with suppress(KeyboardInterrupt):
            account.run(f"etcd-resize {arguments}", terminal)
    finally:
        world.clock.ticks.remove(interrupt_wait)
    return terminal.output


def repair(world: SimulatedStack, give_up: Collection[str] = ()) -> str:
    """Run a repair with ``--yes``, assert that it exits with 0, and return its output."""
    terminal = run_command(world, " --give-up ".join(("repair --yes", *give_up)))
    assert terminal.exit_status == 0, terminal.output
    return terminal.output


def restore(world: SimulatedStack, options: str = "--yes", uri: str = "") -> str:
    """Restore a snapshot, by default the first, and return the output."""
    return run_command(world, f"restore {uri or world.bucket.snapshots[0]} {options}").output


def observe_cluster(world: SimulatedStack) -> Situation:
    """Run ``status``, and return what it has observed."""
    return run_status(DamagedCluster(world).account)[1].situation


@contextmanager
def open_operations(world: SimulatedStack, terminal: Terminal | None = None) -> Iterator[StackOperations]:
    """Yield the product's operations on the fake account, for a test that must stop after one stage of a command."""
    fake_account = DamagedCluster(world).account
    with fake_account.replace_edges(), (terminal or Terminal()).attach():
        account = fake_account.connect()
        yield StackOperations(
            account, get_cluster_stack(account, "etcd"), create_console(), needs_confirmation=True
        )


def restore_without_replacements(
    world: SimulatedStack, uri: str = "", terminal: Terminal | None = None, give_up: Collection[str] = ()
) -> LostMembers:
    """Restore a snapshot, by default the first, and return the members that the command would replace next."""
    with open_operations(world, terminal) as operations:
        return Recovery(operations, give_up=give_up).restore_snapshot(
            uri or world.bucket.snapshots[0], dry_run=False
        )


def recover_without_replacements(world: SimulatedStack, give_up: Collection[str] = ()) -> LostMembers:
    """Recover the quorum, and return the members that the command would replace next."""
    with open_operations(world) as operations:
        return Recovery(operations, give_up=give_up).recover_quorum(operations.fetch_health_report())


def interrupt_restore(world: SimulatedStack, phase: str) -> None:
    """Start a restore, and kill the function in this phase, as soon as the new cluster runs."""
    old_cluster_id = world.etcd.cluster_id

    def interrupt() -> None:
        if world.state.recovery.phase == phase and world.etcd.cluster_id != old_cluster_id:
            raise KeyboardInterrupt

    world.before_side_effect = interrupt
    with pytest.raises(KeyboardInterrupt, match="etcd may be stopped"):
        restore_without_replacements(world, world.take_snapshot())
    world.before_side_effect = lambda: None
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
