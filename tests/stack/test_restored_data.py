"""What clients find after ``etcd-resize restore`` and ``repair``, and what a refusal of a command leaves behind."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from etcd_resize.etcd.client import client
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.connections import Connections, NoAnswerError
from playground.load.stream import Stream
from playground.load.world import World
from playground.load.writer import Keys, read_back
from playground.machines import images
from tests.stack.test_recovery import terminate
from tests.support.desk import Desk
from tests.support.keys import keys, put
from tests.support.pages import blocks

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

EXAMPLE = "s3://<bucket>/etcd/snapshots/<name>.db"
(WITH_LEASES,) = blocks("docs/operations.md")["Leases"]
LOCK, SUBNET = b"k/locks/leader", b"k/subnets/10.1"
COUNTED = "Leases: 1 are revoked with their keys, 1 stay."


@pytest.fixture(
    params=[
        pytest.param(version, marks=pytest.mark.ci if version == tools.ETCD else pytest.mark.long)
        for version in (images.BOOKWORM.etcd, *tools.SUPPORTED)
    ]
)
def etcd_of(request: pytest.FixtureRequest, playground: Playground) -> dict[str, str]:
    """The parameters of a stack with each etcd."""
    if request.param not in playground.etcds:
        pytest.skip(f"etcd {request.param} is not here: make etcd-versions")
    if request.param == images.BOOKWORM.etcd:
        subnets = ",".join(playground.subnets_with_nat)  # to download Debian's package
        return {"ImageId": images.BOOKWORM.parameter(), "EtcdVersion": "distribution", "SubnetIds": subnets}
    return {"EtcdVersion": playground.etcd_version(request.param)}


def lease(world: World) -> None:
    """Write a lock, and a key that is data."""
    with client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put(LOCK, "a", etcd.lease(300))
        etcd.put(SUBNET, "a", etcd.lease(86_400))


@contextmanager
def looking(world: World) -> Iterator[list[set[bytes]]]:
    """The keys in each answer of a client that reads from all members without a pause."""
    answers, over, urls = list[set[bytes]](), threading.Event(), world.endpoints

    def look() -> None:
        with closing(Connections(world.client_bundle)) as connections:
            while not over.wait(0.02):
                for url in urls:
                    with suppress(NoAnswerError):
                        answers.append({*connections.read(url, b"k", b"l", 0.5)})

    with ThreadPoolExecutor(1) as pool:
        looker = pool.submit(look)
        try:
            yield answers
        finally:
            over.set()
            looker.result()


def last_snapshot(desk: Desk) -> str:
    return [word for word in desk.type(["etcd-resize snapshot --list"]).split() if "/last-" in word][-1]


def test_restore_brings_no_lock_back_keeps_the_last_write_and_is_not_undone_by_a_repair(
    playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    world = new_world(playground, f"locks{etcd_of['EtcdVersion'][2]}")
    world.resize(3, **etcd_of)
    desk = Desk(world, tmp_path)
    lease(world)
    (snapshot,) = desk.type(["etcd-resize snapshot"]).split()
    put(world, b"keen")
    seeds = world.endpoints
    with closing(Stream(lambda: seeds, world.client_bundle, "all")) as stream, looking(world) as answers:
        stream.start()
        printed = desk.type([f"etcd-resize restore {snapshot}"], answers=f"{world.stack}\n")
        stream.stop()
    before_asking = printed.partition("Type the name")[0]
    assert COUNTED in before_asking
    assert "1          0  k/locks/\n" in before_asking
    assert "0          1  k/subnets/\n" in before_asking
    assert {frozenset(answer) for answer in answers} == {
        frozenset({LOCK, SUBNET, b"keen"}),
        frozenset({SUBNET}),
    }
    with closing(Connections(world.client_bundle)) as connections:
        of_old_cluster = read_back(connections, seeds, Keys("all"), stream.ledger.numbers)
    assert of_old_cluster
    last = last_snapshot(desk)

    put(world, b"kept")
    terminate(world, [1, 3])
    printed = desk.type(["etcd-resize repair --yes"])
    assert f"goes on:\n  the member {world.stack}-2, revision" in printed
    assert keys(world) == {SUBNET, b"kept"}

    desk.type(WITH_LEASES, {EXAMPLE: last}, answers=f"{world.stack}\n")
    assert keys(world) == {LOCK, SUBNET, b"keen"}
    with closing(Connections(world.client_bundle)) as connections:
        assert read_back(connections, world.endpoints, Keys("all"), of_old_cluster) == []


@pytest.mark.parametrize("newest", [pytest.param("snapshot", marks=pytest.mark.long), "member"])
def test_repair_begins_with_the_newest_data_and_without_its_locks(
    newest: str, playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    """The only member that is left was down while the others went on."""
    world = new_world(playground, f"{newest}{etcd_of['EtcdVersion'][2]}")
    world.resize(3, **etcd_of)
    desk = Desk(world, tmp_path)
    desk.type(["etcd-resize snapshot"])
    lease(world)
    playground.invoke(world.stack, "Watch/ClusterHealth")
    assert keys(world) == {LOCK, SUBNET}
    playground.restart(world.machine(3))  # so its database has all that it has applied
    world.wait_whole(3)
    world.kill(3)
    wait_until(lambda: not world.is_whole(3) and world.view().has_quorum, "two members go on")
    put(world, b"keen")
    if newest == "snapshot":
        desk.type(["etcd-resize snapshot"])
    terminate(world, [1, 2])
    printed = desk.type(["etcd-resize repair"], answers=f"{world.stack}\n")
    before_asking = printed.partition("Type the name")[0]
    other = {"snapshot": "member", "member": "snapshot"}[newest]
    assert f"goes on:\n  the {newest} " in before_asking
    assert f"\n  not the {other} " in before_asking
    assert COUNTED in before_asking
    assert " UTC may be lost." in before_asking
    assert "is fine: 3 of 3" in printed
    assert keys(world) == {SUBNET, *([b"keen"] if newest == "snapshot" else [])}


@pytest.mark.long
def test_new_stack_begins_without_the_locks_of_its_snapshot(
    playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    old, new, other = (
        new_world(playground, f"{name}{etcd_of['EtcdVersion'][2]}") for name in ("was", "is", "too")
    )
    old.resize(1, **etcd_of)
    lease(old)
    (snapshot,) = Desk(old, tmp_path / "old").type(["etcd-resize snapshot"]).split()
    given = {
        **playground.parameters(),
        **new.patience,
        **etcd_of,
        "ClusterName": new.stack,
        "ClusterSize": "1",
    }
    words = " ".join(f"{name}={value}" for name, value in given.items())
    assert COUNTED in Desk(new, tmp_path / "new").type([f"etcd-resize restore {snapshot} {words}"])
    assert keys(new) == {SUBNET}
    other.resize(1, RestoreFrom=snapshot, RestoreLeases="revoke", **etcd_of)
    assert keys(other) == set()


@pytest.mark.long
def test_refused_commands_change_nothing(playground: Playground, new_world: NewWorld, tmp_path: Path) -> None:
    world = new_world(playground, "refuses")
    world.resize(2)
    desk, s3 = Desk(world, tmp_path), playground.client("s3")
    bucket = playground.outputs("refuses")["SnapshotsBucket"]
    (snapshot,) = desk.type(["etcd-resize snapshot"]).split()
    put(world, b"kept")
    s3.put_object(Bucket=bucket, Key="damaged.db", Body=b"-" * 4128)

    def stored() -> list[object]:
        objects = (f"refuses/stacks/refuses/{name}.json" for name in ("state", "settings"))
        return [json.load(s3.get_object(Bucket=bucket, Key=key)["Body"]) for key in objects]

    before, members = stored(), world.identities()
    for command, message in {
        f"restore s3://{bucket}/damaged.db": "not a snapshot of etcd",
        f"restore s3://{bucket}/none.db": "cannot read",
        f"restore s3://{bucket}/": "name one snapshot",
        f"restore {snapshot} ClusterSize=1": "a restore keeps its parameters",
        "restart refuses-1": "no quorum",
        "restart refuses-9": "refuses-9",
        "delete --without-snapshot": "whose deletion has failed",
    }.items():
        printed = desk.type([f"! etcd-resize {command}"], answers="refuses\n")
        assert (message in printed, "Type the name" in printed) == (True, False), printed
    for command in (f"restore {snapshot}", "delete"):
        printed = desk.type([f"! etcd-resize {command}"], answers="no\n")
        assert "Type the name" in printed
    assert "No client is stopped" in printed
    assert stored() == before

    if playground.kind != "process":
        return
    for machine in world.machines:
        curl = machine.folder / "bin/curl"
        curl.write_text("#!/bin/sh\necho 'curl: (28) Connection timed out' >&2\nexit 28\n")
        curl.chmod(0o755)
    printed = desk.type([f"! etcd-resize restore {snapshot} --yes"])
    assert "the cluster is unchanged: cannot take the last snapshot" in printed
    assert (world.identities(), keys(world)) == (members, {b"kept"})
    assert "is fine: 2 of 2" in desk.type(["etcd-resize status"])
    world.resize(3)
