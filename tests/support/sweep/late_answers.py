"""Change the world while a command waits for the user's answer, or between two commands."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.support.fakes.recovery.simulated_recovery import Host

if TYPE_CHECKING:
    from tests.support.sweep.operations import Operation

HESITATION_SECONDS = 600.0


@dataclass(frozen=True)
class WorldChange:
    """Something that happens between a question and its answer."""

    name: str
    apply: Callable[[Operation], bool | None]
    """Changes the world, and returns True if the answer may no longer stop a member that works."""
    is_harmless: bool = False
    """Whether the operation must go on as if nothing had happened."""


def _take_snapshot(operation: Operation) -> None:
    operation.world.clock.sleep(HESITATION_SECONDS)
    operation.world.take_snapshot()


def _cure_members(operation: Operation) -> bool:
    """Remove the causes of the outage. A repair has then lost its reason, if the quorum returns."""
    world = operation.world
    had_quorum = world.etcd.has_quorum and not world.etcd.hidden
    world.etcd.elects_at = 0.0
    for instance, host in world.hosts.items():
        host.has_crashed = host.is_disk_full = host.is_firewalled = host.is_in_failed_zone = False
        if not host.is_powered and host.database.cluster_id == world.etcd.cluster_id:
            world.set_power(instance, is_powered=True)

    has_quorum = world.write() is not None
    return has_quorum and not had_quorum and " repair" in operation.command


def _run_as_colleague(operation: Operation, line: str) -> bool:
    """Run another command. It outdates the confirmation if it recovers the cluster."""
    world = operation.world
    cluster_id = world.etcd.cluster_id
    operation.run_command(line)
    world.clock.sleep(HESITATION_SECONDS)
    return world.etcd.cluster_id != cluster_id and " delete" not in operation.command


def _repeat_command(operation: Operation) -> bool:
    return _run_as_colleague(operation, operation.command)


def _repair_cluster(operation: Operation) -> bool:
    return _run_as_colleague(operation, "etcd-resize repair --yes")


def _begin_update(operation: Operation) -> bool:
    operation.cluster.stack.set_status("UPDATE_IN_PROGRESS")
    return True


def _hide_members(operation: Operation) -> None:
    for host in operation.world.hosts.values():
        host.is_firewalled = True


def _list_newest_instances(operation: Operation) -> dict[str, Host]:
    """Let the last member fall behind if there is a quorum, and return the instances with the newest data."""
    world = operation.world
    if world.read_database() and len(world.list_serving_hosts()) >= 3:
        last_host = world.list_serving_hosts()[-1]
        last_host.has_crashed = True
        world.write()

    revision = max((host.database.revision for host in world.hosts.values()), default=0)
    return {instance: host for instance, host in world.hosts.items() if host.database.revision == revision}


def _fill_newest_disks(operation: Operation) -> None:
    hosts = _list_newest_instances(operation).values()
    with operation.ledger.excuse_destruction():  # A deleted database file ends with its etcd.
        for host in hosts:
            host.is_disk_full = True
        operation.world.synchronize()


def _stop_newest_instances(operation: Operation) -> None:
    instances = _list_newest_instances(operation)
    with operation.ledger.excuse_destruction(), operation.world.pause_clients():
        for instance in instances:
            operation.world.set_power(instance, is_powered=False)


def _terminate_newest_instances(operation: Operation) -> None:
    instances = _list_newest_instances(operation)
    with operation.ledger.excuse_destruction():
        for instance in instances:
            operation.world.destroy(instance)


NO_CHANGE = WorldChange("no-change", lambda _: None)
WORLD_CHANGES = (
    WorldChange("new-snapshot", _take_snapshot, is_harmless=True),
    WorldChange("cured-members", _cure_members),
    WorldChange("same-command", _repeat_command),
    WorldChange("other-repair", _repair_cluster),
    WorldChange("stack-update", _begin_update),
    WorldChange("hidden-members", _hide_members),
    WorldChange("full-disks", _fill_newest_disks),
    WorldChange("stopped-instances", _stop_newest_instances),
    WorldChange("terminated-instances", _terminate_newest_instances),
)
