"""Test that a repair does not take data for lost or damaged if it could not look at that data."""

from __future__ import annotations

import re
from typing import Any

import pytest

from etcd_resize.errors import Unavailable
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.recovery.sources import FALLBACK_SEARCH_SECONDS
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.services import build_error
from tests.support.fakes.recovery.recovery_steps import count_writes, create_stack, get_instance
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack

STALE_WRITES = 2


def destroy_members(world: SimulatedStack, *numbers: int) -> None:
    for number in numbers:
        world.destroy(get_instance(world, number))


def test_internal_error_of_a_start_does_not_discard_the_newest_survivor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack(5)
    world.set_power(get_instance(world, 5), is_powered=False)
    world.write()
    destroy_members(world, 1, 2, 3)
    world.set_power(get_instance(world, 5), is_powered=True)
    newest = get_instance(world, 4)
    world.set_power(newest, is_powered=False)

    account = DamagedCluster(world).account
    start_instances = account.ec2.start_instances

    def start_other_instances(request: dict[str, Any]) -> object:
        if newest in request["InstanceIds"]:
            raise build_error("InternalError", status=500)
        return start_instances(request)

    with monkeypatch.context() as patch:
        patch.setattr(account.ec2, "start_instances", start_other_instances)
        assert account.run("etcd-resize repair --yes").exit_status == 1
    assert newest in world.hosts

    account.run("etcd-resize repair --yes")
    assert count_writes(world) == STALE_WRITES + 1


def test_refusal_names_a_newer_snapshot_for_which_no_time_was_left(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack(3)
    check_cluster_health(world.stack())  # Its history shows that the cluster has no other owner.
    world.set_power(get_instance(world, 3), is_powered=False)
    newer_snapshots = []
    for _ in range(3):
        world.write()
        newer_snapshots.append(world.take_snapshot())
    destroy_members(world, 1, 2)
    world.set_power(get_instance(world, 3), is_powered=True)

    describe_snapshot = world.bucket.describe_snapshot

    def time_out_on_newer_snapshots(uri: str) -> object:
        if uri in newer_snapshots:
            world.clock.sleep(FALLBACK_SEARCH_SECONDS)
            raise Unavailable("cannot call AWS: SlowDown", "try again later")
        return describe_snapshot(uri)

    monkeypatch.setattr(world.bucket, "describe_snapshot", time_out_on_newer_snapshots)
    account = DamagedCluster(world).account
    refusal = account.run("etcd-resize repair --yes").error
    (advice,) = re.findall(r"etcd-resize repair --give-up \S+", refusal)
    assert [uri for uri in newer_snapshots if uri not in advice] == []

    account.run(f"{advice} --yes")
    assert count_writes(world) == STALE_WRITES
