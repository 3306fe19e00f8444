"""``etcd-resize repair`` brings back a cluster that has lost its majority, and ``restore`` one with wrong data."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from etcd_resize_cli.diagnosis import members
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.stream import Stream
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.keys import keys, put
from tests.support.pages import blocks
from tests.support.permissions import Role, calls

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

WRITES, LAST_WRITES = 500, 20
"""How many writes come before the outage, and how many of them can be lost: those of the last milliseconds."""
(REPAIR,) = blocks("docs/operations.md")["Lost quorum"]
(RESTORE,) = blocks("docs/operations.md")["Go back to a snapshot"]


def terminate(world: World, numbers: Iterable[int]) -> None:
    """Terminate the instances of these members, whatever protects them."""
    ec2, instances = world.playground.client("ec2"), [world.machine(number).instance for number in numbers]
    members.release(ec2, instances)
    ec2.terminate_instances(InstanceIds=instances)


def test_cluster_that_lost_its_majority_comes_back_with_its_data(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "majority")
    world.resize(3)
    survivor = world.machine(2)
    put(world, b"kept")
    seeds = world.endpoints
    with closing(Stream(lambda: world.endpoints or seeds, world.client_bundle, "majority")) as stream:
        stream.start()
        wait_until(lambda: len(stream.ledger.numbers) >= WRITES, "it is under load")
        for number in (1, 3):
            playground.kill(world.machine(number))
        acknowledged = [*stream.ledger.numbers]
        terminate(world, [1, 3])
        printed = Desk(world, tmp_path).type(REPAIR, answers="majority\n")
        assert {*stream.lost()} <= {*acknowledged[-LAST_WRITES:]}
    assert "goes on:\n  the member majority-2, revision" in printed
    assert "majority is fine: 3 of 3 members are healthy." in printed
    world.wait_whole(3)
    assert keys(world) == {b"kept"}
    assert world.machine(2).instance == survivor.instance
    assert world.names() == ["majority-1", "majority-2", "majority-3"]


def test_cluster_goes_back_to_a_snapshot_and_forward_again(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "back")
    world.resize(3)
    instances = {machine.instance for machine in world.machines}
    put(world, b"kept")
    desk = Desk(world, tmp_path)
    (snapshot,) = desk.type(["etcd-resize snapshot"]).split()
    put(world, b"keen")
    address = {"s3://<bucket>/etcd/snapshots/<name>.db": snapshot}
    assert "a restore keeps its parameters" in desk.type([f"! {RESTORE[0]} ClusterSize=1"], address)
    begin = time.time()
    desk.type(RESTORE, address, answers="back\n")
    role = Role.of_stack(playground, "back", "Provider")
    reads = [call for call in calls(playground, begin) if "/restore/" in call.resource]
    assert reads
    assert all(map(role.granting, reads))
    world.wait_whole(3)
    assert keys(world) == {b"kept"}
    watched = desk.type(['eval "$(etcd-resize connect)"', "! timeout 30 etcdctl watch kept --rev=2 2>&1"])
    assert "required revision has been compacted" in watched
    last = desk.type(["etcd-resize snapshot --list"]).splitlines()[-1].split()[-1]
    assert "/last-" in last
    desk.type([f"{RESTORE[0]} --yes"], {"s3://<bucket>/etcd/snapshots/<name>.db": last})
    assert keys(world) == {b"kept", b"keen"}
    assert {machine.instance for machine in world.machines} == instances
    world.resize(1)


@pytest.mark.ci
def test_single_member_that_was_terminated_begins_with_the_newest_snapshot(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "lone")
    world.resize(1)
    put(world, b"kept")
    desk = Desk(world, tmp_path)
    desk.type(["etcd-resize snapshot"])
    terminate(world, [1])
    printed = desk.type(REPAIR, answers="lone\n")
    assert "No member has its data any more" in printed
    assert keys(world) == {b"kept"}
    world.resize(3)
    assert keys(world) == {b"kept"}


@contextmanager
def kept_by_ec2(world: World, number: int) -> Iterator[None]:
    """Protect an instance again and again, so that CloudFormation cannot delete it."""
    instance, over = world.machine(number).instance, threading.Event()

    def protect() -> None:
        ec2 = world.playground.client("ec2")
        while not over.wait(0.1):
            ec2.modify_instance_attribute(InstanceId=instance, DisableApiTermination={"Value": True})

    with ThreadPoolExecutor(1) as pool:
        protecting = pool.submit(protect)
        try:
            yield
        finally:
            over.set()
            protecting.result()


@pytest.mark.long
def test_what_cloudformation_could_not_delete_does_not_keep_the_stack_from_being_deleted(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The stack of such a member has a network interface, which uses the security group, and names."""
    world = new_world(playground, "remains")
    desk = Desk(world, tmp_path)
    world.resize(2)
    with kept_by_ec2(world, 2):
        world.resize(1)
    assert [machine.name for machine in world.machines] == ["remains-1", "remains-2"]
    assert "delete the instances that a rollback has left without a member: remains-2" in desk.type(
        ["etcd-resize repair --yes"]
    )
    assert [machine.name for machine in world.machines] == ["remains-1"]
    world.resize(2)
    second = world.machine(2)
    with kept_by_ec2(world, 2):
        world.resize(1)
    members.release(playground.client("ec2"), [second.instance])
    desk.type(["etcd-resize delete --yes"])
    assert (world.machines, world.exists) == ([], False)
