"""A stack adds a fourth member to a cluster of three that was started by hand, and removes it again."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import cast

import etcd3
import pytest
from botocore.exceptions import ClientError

from etcd_resize.certificates import pki
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import find
from etcd_resize_cli.diagnosis.members import owned_instances
from playground.client.local import Playground
from playground.host.tools import etcd
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.world import World
from playground.machines import images
from tests.support import etcdctl_writes
from tests.support.addresses import TESTS
from tests.support.clients import BUNDLE, Program, Writers
from tests.support.containers import beside
from tests.support.desk import Desk
from tests.support.etcd import HandMade, program
from tests.support.names import look_up
from tests.support.origin import Origin
from tests.support.pages import blocks
from tests.support.tls import Issuer

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

PAGE = blocks("docs/existing-cluster.md")
(JOIN,) = PAGE["Add members to an existing cluster"]
LEAD, REMOVE, TAKE_OVER = PAGE["Migrate a cluster into a stack"]
(JOIN_TLS,) = PAGE["With TLS"]
(ONE_MORE,) = blocks("examples/README.md")["Add one member to another stack"]
THEIRS = "http://10.0.0.5:2379,http://10.0.0.6:2379,http://10.0.0.7:2379"
THEIRS_TLS = "https://10.0.0.5:2379,https://10.0.0.6:2379"
MOVED = ["moved-1", "moved-2", "moved-3"]


@pytest.fixture
def three(playground: Playground, tmp_path: Path) -> Iterator[HandMade]:
    """Three members with the etcd of Debian 13's package."""
    with beside(playground, TESTS, 3) as addresses:
        names = {f"instance{number}": address for number, address in enumerate(addresses, 1)}
        cluster = HandMade(program(images.TRIXIE.etcd), tmp_path, names)
        cluster.wait_healthy()
        yield cluster
        cluster.stop()


def everything(cluster: HandMade) -> dict[str, object]:
    """All keys with their values and revisions, and the URLs of the three members."""
    with etcd3.client(host=cluster.endpoints[0].split("/")[2].split(":")[0]) as client:
        keys = {meta.key: (value, meta.mod_revision, meta.version) for value, meta in client.get_all()}
        members = {
            member.name: (list(member.peer_urls), list(member.client_urls)) for member in client.members
        }
    three = {name: urls for name, urls in members.items() if name.startswith("instance")}
    return {"keys": keys, "members": three}


def fill(cluster: HandMade) -> None:
    with etcd3.client(host=cluster.endpoints[0].split("/")[2].split(":")[0]) as client:
        for number in range(500):
            client.put(f"/data/{number}", f"value {number}")


@pytest.mark.ci
def test_three_become_four_and_three_again(
    playground: Playground, new_world: NewWorld, three: HandMade, tmp_path: Path
) -> None:
    fill(three)
    before = everything(three)
    pids = [member.process.pid for member in three.members]
    world = new_world(playground, "fourth")
    Desk(world, tmp_path).deploy(JOIN, {THEIRS: ",".join(three.endpoints)})
    assert world.names(three.endpoints) == ["fourth-1", "instance1", "instance2", "instance3"]
    assert everything(three) == before
    outputs = playground.outputs("fourth")
    assert "name=fourth-1" in outputs["MemberList"]
    assert set(three.endpoints) < set(outputs["ClientEndpoints"].split(","))

    world.delete()
    assert world.names(three.endpoints) == ["instance1", "instance2", "instance3"]
    assert everything(three) == before
    assert [member.process.pid for member in three.members if member.running] == pids
    assert world.machines == []


@contextmanager
def putting(world: World, environment: Mapping[str, str]) -> Iterator[None]:
    """Let an etcdctl write during the block as often as it can. No write may fail."""
    loop = f"while {etcd().with_name('etcdctl')} put from/etcdctl value > /dev/null; do :; done"
    command = [*world.playground.in_vpc, "sh", "-c", loop]
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, start_new_session=True) as writer:
        try:
            yield
            assert writer.poll() is None, writer.communicate()[1].decode()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(writer.pid, signal.SIGKILL)


def own(lines: Sequence[str]) -> list[str]:
    """The page's commands for three members of the stack ``moved``."""
    return [line.replace("fourth", "moved").replace("ClusterSize=1", "ClusterSize=3") for line in lines]


def remove_all_but_the_new(desk: Desk) -> None:
    """Let a new member lead, and remove the old ones, as the page says."""
    connect, members, move = own(LEAD)
    desk.keep([connect])
    listed = [line.split(", ") for line in desk.type([members]).splitlines()]
    identities = {name: identity for identity, _, name, *_ in listed}
    desk.type([move], {"<new>": identities["moved-1"]})
    for name in sorted(identities.keys() - set(MOVED)):
        desk.type(own(REMOVE), {"<old>": identities[name]})


@pytest.mark.long
def test_a_cluster_moves_into_the_stack_while_a_client_writes(
    playground: Playground, new_world: NewWorld, three: HandMade, tmp_path: Path
) -> None:
    """With the commands of the page."""
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "moved")
    desk = Desk(world, tmp_path / "desk")
    old, new = ",".join(three.endpoints), ",".join(f"http://{name}.moved.internal:2379" for name in MOVED)
    with putting(world, {"ETCDCTL_ENDPOINTS": old}):
        desk.deploy(own(JOIN), {THEIRS: old})
    with putting(world, {"ETCDCTL_ENDPOINTS": new}):
        remove_all_but_the_new(desk)
        desk.deploy(own(TAKE_OVER))
    assert world.names() == MOVED
    assert playground.outputs("moved")["ClientEndpoints"] == new
    world.delete()
    assert world.machines == []


@pytest.mark.long
def test_a_cluster_with_tls_moves_into_the_stack_while_the_clients_of_the_pages_write(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """With the commands of the page. The clients keep their certificates, and only get other names."""
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    existing, bundle = Issuer("theirs", tmp_path / "theirs"), tmp_path / "bundle"
    existing.peers = ""
    certificates = client_bundle.as_files(existing.client(pki.CLIENT), bundle)
    playground.client("s3").create_bucket(Bucket="moving")
    world = new_world(playground, "moved")
    desk = Desk(world, tmp_path / "desk")
    (desk.folder / "ca.pem").write_text(existing.authority.certificate)
    (desk.folder / "ca-key.pem").write_text(existing.authority.key)

    @contextmanager
    def writing(folder: Path, names: str, **where: str) -> Iterator[None]:
        def put_in(text: str) -> str:
            return re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", names, text).replace(BUNDLE, str(bundle))

        folder.mkdir()
        environment = {**certificates, **where, "PATH": f"{etcd().parent}:{os.environ['PATH']}"}
        etcdctl = Program(folder / "etcdctl.log", [*playground.in_vpc, *etcdctl_writes.COMMAND], environment)
        with ExitStack() as ending:
            writers = ending.enter_context(Writers(folder, put_in, before=playground.in_vpc))
            ending.callback(etcdctl.end)
            etcdctl.start()
            yield
            writers.assert_unharmed()
            etcdctl.assert_unharmed()

    with ExitStack() as ending:
        addresses = ending.enter_context(beside(playground, TESTS, 3))
        members = existing.cluster_of(program(images.TRIXIE.etcd), dict(zip("abc", addresses, strict=True)))
        for member in members:
            ending.callback(member.kill)
        old = ",".join(member.client_url for member in members)
        with writing(tmp_path / "before", rf"{addresses[0][:-1]}\g<1>", ETCDCTL_ENDPOINTS=old):
            desk.deploy(own(JOIN_TLS), {"my-bucket": "moving", THEIRS_TLS: old})
        with writing(
            tmp_path / "after", r"moved-\g<1>.moved.internal", ETCDCTL_DISCOVERY_SRV="moved.internal"
        ):
            remove_all_but_the_new(desk)
            wait_until(lambda: not any(member.running for member in members), "the old members end")
            assert world.names() == MOVED
            world.resize(4)
            world.resize(3)
    world.delete()


@pytest.mark.long
@pytest.mark.parametrize("tls", ["on", "off"])
def test_a_stack_of_its_own_adds_one_more_member_by_the_function_of_another(
    playground: Playground, new_world: NewWorld, tmp_path: Path, tls: str
) -> None:
    """With the commands of examples/README.md."""
    world, more = new_world(playground, f"tls-{tls}"), new_world(playground, f"more-{tls}")
    world.resize(1, Tls=tls)
    outputs, before = playground.outputs(world.stack), world.frozen()
    existing = {
        "--stack-name more": f"--stack-name {more.stack}",
        "ClusterName=etcd": f"ClusterName={world.stack} Tls={tls}",
        "<Provider>": outputs["Provider"],
        "<ClientEndpoints>": outputs["ClientEndpoints"],
        "<MemberSecurityGroupId>": outputs["MemberSecurityGroupId"],
        "<Domain>": outputs["Domain"],
        "<HostedZoneId>": outputs["HostedZoneId"],
        "subnet-0aaaaaaaaaaaaaaaa": playground.subnet_ids[1],
    }
    desk = Desk(more, tmp_path / "clone", Origin(tmp_path / "origin"))
    with world.written_to():
        desk.deploy(ONE_MORE, existing)
        assert world.names() == [more.stack, f"{world.stack}-1"]
        if playground.in_vpc:
            members = [machine.address for stack in (world, more) for machine in stack.machines]
            assert look_up(playground, outputs["Domain"]) == sorted(members)
        assert [machine.protected for machine in more.machines] == [True]
        account = cast("Account", playground)
        stack = find(account, world.stack)
        assert stack
        assert owned_instances(account, stack) == [machine.instance for machine in world.machines]
        with pytest.raises(ClientError, match=f"is imported by stack {more.stack}"):
            world.delete()  # otherwise, the other stack would lose its function
        world.resize(2)
        assert world.names() == [more.stack, f"{world.stack}-1", f"{world.stack}-2"]
        world.resize(1)
        more.delete()
    assert world.names() == [f"{world.stack}-1"]
    assert (world.frozen(), more.machines) == (before, [])
