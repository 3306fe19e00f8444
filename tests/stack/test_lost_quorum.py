"""Repairs a lost quorum by hand, as docs/lost-quorum.md says for members of older releases."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.model.membership import client_url
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.world import World
from playground.machines import machines, tree
from playground.machines.containers import enter
from playground.machines.machines import Machine
from tests.support.desk import Desk
from tests.support.pages import blocks, inline

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

PAGE = blocks("docs/lost-quorum.md")
COPY, ALONE, REPLACE, _ = PAGE["Members of older releases"]
LOGIN, GIVE = PAGE["Log in to an instance"]
(DOWN,) = inline("docs/lost-quorum.md", "systemctl disable")


@pytest.fixture
def somewhere(request: pytest.FixtureRequest) -> Playground:
    """Machines that boot, because the page uses ``systemctl``. If none can boot here, the machines are processes."""
    expected = "playground" if tree.missing() else "playground_containers"
    playground: Playground = request.getfixturevalue(expected)
    return playground


def state(world: World) -> str:
    """The cluster's state in the health report."""
    return str(world.playground.invoke(world.stack, "Watch/ClusterHealth")["state"])


def type_on(machine: Machine, *lines: str) -> None:
    """Run these lines on the machine, as root in a login shell."""
    assert machine.pid
    script = "\n".join(("set -eux", *lines))
    subprocess.run(
        enter(machine.pid, "bash", "-lc", script), check=True, capture_output=True, text=True, timeout=60
    )


def make_alone(world: World, machine: Machine) -> None:
    """Do what the page says on the machine. Without systemd, do the same with the etcd process."""
    if machine.kind == "process":
        make_process_alone(world, machine)
    else:
        type_on(machine, *COPY)
        type_on(machine, *ALONE)


def take_down(world: World, machine: Machine) -> None:
    """Stop the member for good, as the page says. Without systemd, turn off the machine."""
    if machine.kind == "process":
        world.playground.kill(machine)
    else:
        type_on(machine, DOWN)


def make_process_alone(world: World, machine: Machine) -> None:
    process = Path(f"/proc/{machine.pid}")
    program = (process / "exe").readlink()
    pairs = (process / "environ").read_text().rstrip("\0").split("\0")
    environment = dict(pair.split("=", 1) for pair in pairs)
    machines.order(machine.folder, running=False)
    machines.send(
        machine, signal.SIGTERM
    )  # as systemd does: after SIGKILL, etcd could forget which entries are committed
    wait_until(lambda: not process.exists(), "its etcd ends")
    url = environment["ETCD_ADVERTISE_CLIENT_URLS"]
    with (machine.folder / "alone.log").open("wb") as log:
        etcd = subprocess.Popen([program, "--force-new-cluster"], env=environment, stdout=log, stderr=log)
    try:
        wait_until(lambda: len(world.view([url]).voters) == 1, "it is the only member")
    finally:
        etcd.terminate()
        etcd.wait(20)
    world.playground.restart(next(one for one in world.machines if one.instance == machine.instance))


@pytest.mark.ci
def test_a_stack_that_lost_its_quorum_is_healthy_again_with_its_data(
    somewhere: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    playground, world = somewhere, new_world(somewhere, "lost")
    world.resize(3)
    first, stays, last = world.machines
    url = client_url(stays.address, tls=True)
    connections = Connections(world.client_bundle)
    connections.put(url, b"kept", b"value", 5)
    take_down(world, last)
    playground.kill(first)
    assert state(world) == "unavailable"
    desk = Desk(world, tmp_path)
    desk.type([*LOGIN, *GIVE], {"AAAA…": "AAAA", "etcd-2": "lost-1"})
    assert world.machines[0].user_data == (tmp_path / "login.txt").read_bytes()
    world.kill(1)
    desk.type(["etcd-resize restart lost-1"])
    wait_until(lambda: state(world) == "degraded", "two of three are a quorum")
    world.kill(1)

    make_alone(world, stays)
    wait_until(
        lambda: [member.health.serving for member in world.view([url]).members] == [True], "it serves alone"
    )
    desk.deploy(REPLACE, {"etcd-1 etcd-3": "lost-1 lost-3"})

    world.wait_whole(3)
    assert connections.read(world.endpoints[-1], b"kept", b"kepu", 5) == {b"kept": b"value"}
    connections.close()
    now = {machine.name: machine for machine in world.machines}
    assert sorted(now) == ["lost-1", "lost-2", "lost-3"]
    assert (now["lost-2"].instance, now["lost-2"].user_data) == (stays.instance, stays.user_data)
    assert not {first.instance, last.instance} & {replacement.instance for replacement in now.values()}
    assert [replacement.protected for replacement in now.values()] == [True] * 3
    assert state(world) == "healthy"
    answer = playground.invoke("lost", "Watch/ClusterMaintenance", {"action": "defragment"})["Defragmented"]
    assert sorted(replacement.split()[0] for replacement in answer.split("; ")) == [
        "lost-1",
        "lost-2",
        "lost-3",
    ]
