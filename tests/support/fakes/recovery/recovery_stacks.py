"""Build in-memory stacks that have lost members, and send the requests of ``etcd-resize repair`` and ``restore``."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from etcd_resize.model.recovery.snapshots import StoredSnapshot
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.recovery import procedure
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack

SNAPSHOT_URI = "s3://bucket/etcd/snapshots/20261221T000000Z-r50-etcd-1.db"


def request_recovery(world: FakeStack, run: str = "run-1", **request_fields: Any) -> dict[str, Any]:
    """Send a recovery request to the function, and return its response.

    Like the command, this adds the present instances of the members that the request gives up.
    """
    event = {"stack": events.STATE_PREFIX, "run": run, **request_fields}
    if names := event.get("give_up"):
        state, _ = world.bucket.states[events.STATE_PREFIX]
        instances = [managed.instance for managed in state.members if managed.name in names]
        event.setdefault("given_up_instances", instances)

    return procedure.handle_recovery_request(world.create_services(), event, 800)


def create_damaged_stack(
    size: int = 3, *, dead: tuple[int, ...] = (), gone: tuple[int, ...] = ()
) -> FakeStack:
    """Create a complete stack, and then break some of its members.

    The etcd of each ``dead`` member has crashed, and the instance of each ``gone`` member is terminated.
    """
    world = FakeStack()
    world.create_cluster(size)
    world.etcd.history.clear()
    for number in dead:
        world.kill(number)
    terminate_members(world, *gone)
    return world


def terminate_members(world: FakeStack, *numbers: int) -> None:
    """Terminate the instances of these members."""
    for instance, machine in [*world.machines.items()]:
        if (number := int(machine.identity.name[-1])) in numbers:
            world.kill(number)
            del world.machines[instance]
            world.instances.terminated.add(instance)


def get_member_machine(world: FakeStack, number: int) -> FakeMachine:
    return next(machine for machine in world.machines.values() if machine.identity.name == f"etcd-{number}")


def add_readable_snapshot(world: FakeStack, uri: str = SNAPSHOT_URI, **changes: Any) -> None:
    """Make a snapshot of the cluster readable at this URI."""
    address = next(iter(world.bucket.members)).partition("@")[2]
    size = world.bucket.snapshot_bytes or 1000
    snapshot = RestoreSnapshot(uri, "0" * 64, size, revision=50, members=(f"etcd-1@{address}",))
    world.bucket.restorations[uri] = replace(snapshot, **changes)


def take_fake_snapshot(world: FakeStack, revision: int, name_prefix: str = "", **changes: Any) -> str:
    """Add a snapshot with the current time to the bucket, and return its URI."""
    world.clock.sleep(2)
    now = datetime.fromtimestamp(world.clock.time(), UTC)
    uri = f"s3://bucket/etcd/snapshots/{name_prefix}{now:%Y%m%dT%H%M%SZ}-r{revision}-etcd-1.db"
    world.bucket.snapshots.append(uri)
    if world.bucket.snapshot_bytes:
        world.bucket.stored["etcd"] = StoredSnapshot(uri, world.bucket.snapshot_bytes, "", None)
    add_readable_snapshot(world, uri, revision=revision, **changes)
    world.clock.sleep(2)
    return uri
