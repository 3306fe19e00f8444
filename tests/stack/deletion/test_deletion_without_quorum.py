"""Test with real etcd what a deletion does to a survivor whose etcd does not answer."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.long, pytest.mark.stack]


def leave_silent_survivor(world: World, shell: DocShell) -> None:
    """Write a key that no snapshot has, power off one of two members, and terminate the other."""
    world.resize(2)
    shell.run_commands(["etcd-resize snapshot"])
    put_key(world, b"kept")
    put_key(world, b"next")  # With this entry, the survivor stores that the previous one is committed.

    lost = world.get_machine(1).instance
    world.kill(2)
    world.playground.unprotect_instances(lost)
    world.playground.client("ec2").terminate_instances(InstanceIds=[lost])


def test_rebooted_survivor_is_saved_through_its_agent(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "rebooted")
    shell = DocShell(world, tmp_path)
    leave_silent_survivor(world, shell)
    world.restart(2)

    world.delete()
    assert world.machines == []

    (bucket,) = world.list_buckets()
    listing = playground.client("s3").list_objects_v2(
        Bucket=bucket, Prefix="rebooted/snapshots/last-partial-"
    )
    (upload,) = listing["Contents"]
    restored = new_world(playground, "restored")
    restored.resize(1, RestoreFrom=f"s3://{bucket}/{upload['Key']}")
    assert read_test_keys(restored) == {b"kept"}
