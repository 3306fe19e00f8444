"""Stacks in memory that have lost members, and the requests of ``etcd-resize repair`` and ``restore``."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from etcd_resize import recovery
from etcd_resize.model.specs import Restoration
from tests.support import events
from tests.support.fake_stack import FakeStack

SNAPSHOT = "s3://bucket/etcd/snapshots/20261221T000000Z-r50-etcd-1.db"


def recovered(world: FakeStack, run: str = "run-1", **asked: Any) -> dict[str, Any]:
    """Ask the function to bring the cluster back."""
    return recovery.handle(world.services(), {"stack": events.PREFIX, "run": run, **asked}, 800)


def stack_of(size: int = 3, *, dead: tuple[int, ...] = (), gone: tuple[int, ...] = ()) -> FakeStack:
    """A complete stack. The instances of ``gone`` are terminated, and the etcd of ``dead`` has crashed."""
    world = FakeStack()
    world.grown(size)
    world.etcd.history.clear()
    for number in dead:
        world.kill(number)
    lose(world, *gone)
    return world


def lose(world: FakeStack, *numbers: int) -> None:
    """Terminate the instances of these members."""
    for instance, etcd in [*world.machines.items()]:
        if (number := int(etcd.identity.name[-1])) in numbers:
            world.kill(number)
            del world.machines[instance]
            world.instances.terminated.add(instance)


def machine(world: FakeStack, number: int) -> Any:
    return next(etcd for etcd in world.machines.values() if etcd.identity.name == f"etcd-{number}")


def with_snapshot(world: FakeStack, uri: str = SNAPSHOT, **changes: Any) -> None:
    """Let a snapshot of the cluster be readable."""
    address = next(iter(world.bucket.members)).partition("@")[2]
    snapshot = Restoration(uri, "0" * 64, 1000, revision=50, members=(f"etcd-1@{address}",))
    world.bucket.restorations[uri] = replace(snapshot, **changes)


def taken(world: FakeStack, revision: int, mark: str = "", **changes: Any) -> str:
    """Take a snapshot now, and return its URI."""
    world.clock.sleep(2)
    now = datetime.fromtimestamp(world.clock.time(), UTC)
    uri = f"s3://bucket/etcd/snapshots/{mark}{now:%Y%m%dT%H%M%SZ}-r{revision}-etcd-1.db"
    world.bucket.snapshots.append(uri)
    with_snapshot(world, uri, revision=revision, **changes)
    world.clock.sleep(2)
    return uri
