"""Send a deletion's event to a simulated stack, and inspect what its last step has done."""

from __future__ import annotations

from etcd_resize.model.recovery import snapshot_names
from tests.support.sweep.stack import SweptStack


def send_delete(world: SweptStack, event: str = "delete", status: str = "DELETE_IN_PROGRESS") -> None:
    with world._in_status(status):
        world.send_cluster_event(world.member_entries, event, "Delete")
    world.write()  # CloudFormation needs some time to terminate the instances.


def list_last_snapshots(world: SweptStack) -> list[str]:
    return [uri for uri in world.bucket.snapshots if snapshot_names.is_permanent(uri)]


def list_stopped_members(world: SweptStack) -> list[str]:
    return sorted(host.name for host in world.hosts.values() if host.machine.stopped)
