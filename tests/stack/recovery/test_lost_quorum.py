"""Repair a lost quorum by hand and log in to an instance, as the manual describes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.model.membership import build_client_url
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.world import World
from playground.machines import rootfs
from playground.machines.machines import Machine
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.manual_changes import force_new_cluster_without_systemd, run_on_machine

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(400)]


@pytest.fixture
def somewhere(request: pytest.FixtureRequest) -> Playground:
    """Return a playground whose machines boot, because the page uses ``systemctl``.

    If no machine can boot on this computer, return a playground whose machines are processes.
    """
    fixture_name = "playground" if rootfs.describe_missing_requirement() else "playground_containers"
    playground: Playground = request.getfixturevalue(fixture_name)
    return playground


def fetch_cluster_state(world: World) -> str:
    """Return the cluster's state from the health report."""
    return str(world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["state"])


def force_new_cluster(world: World, machine: Machine) -> None:
    """Make this machine the only member, as the page describes. Without systemd, act on the etcd process."""
    force_new_cluster_commands, _ = read_command_blocks("docs/reference/earlier-releases.md")[
        "Repair a lost quorum by hand"
    ]
    copy_data_commands, _ = read_command_blocks("docs/incidents/manual-repair.md")[
        "Rescue the data of a member"
    ]
    if machine.kind == "process":
        force_new_cluster_without_systemd(world, machine)
    else:
        run_on_machine(machine, *copy_data_commands)
        run_on_machine(machine, *force_new_cluster_commands)


def disable_member(world: World, machine: Machine) -> None:
    """Stop the member permanently, as the page describes. Without systemd, turn off the machine."""
    (disable_etcd_command,) = read_commands_inline("docs/reference/earlier-releases.md", "systemctl disable")
    if machine.kind == "process":
        world.playground.kill(machine)
    else:
        run_on_machine(machine, disable_etcd_command)


def test_manual_repair_restores_the_quorum_and_keeps_the_data(
    somewhere: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    _, replace_commands = read_command_blocks("docs/reference/earlier-releases.md")[
        "Repair a lost quorum by hand"
    ]
    write_login_commands, set_user_data_commands = read_command_blocks("docs/incidents/manual-repair.md")[
        "Log in to an instance"
    ]
    playground, world = somewhere, new_world(somewhere, "lost")
    world.resize(3)
    first, survivor, last = world.machines
    url = build_client_url(survivor.address, tls=True)
    connections = Connections(world.client_bundle)
    connections.put(url, b"kept", b"value", 5)
    disable_member(world, last)
    playground.kill(first)
    assert fetch_cluster_state(world) == "unavailable"
    desk = DocShell(world, tmp_path).use_policy("on-call")
    desk.run_commands([*write_login_commands, *set_user_data_commands], {"AAAA…": "AAAA", "etcd-2": "lost-1"})
    assert world.machines[0].user_data == (tmp_path / "login.txt").read_bytes()
    world.kill(1)
    desk.run_commands(["etcd-resize restart lost-1"])
    wait_until(lambda: fetch_cluster_state(world) == "degraded", "two of three are a quorum")
    world.kill(1)

    force_new_cluster(world, survivor)
    wait_until(
        lambda: [member.health.serving for member in world.read_cluster_view([url]).members] == [True],
        "it serves alone",
    )
    if last.kind != "process":  # Its agent still runs, and is new enough to save the data.
        assert "is saved in s3://" in desk.run_commands(["etcd-resize repair --yes || true"])
    desk.deploy(replace_commands, {"etcd-1 etcd-3": "lost-1 lost-3"})

    world.wait_for_healthy_voters(3)
    assert connections.read(world.endpoints[-1], b"kept", b"kepu", 5) == {b"kept": b"value"}
    connections.close()
    machines_by_name = {machine.name: machine for machine in world.machines}
    assert sorted(machines_by_name) == ["lost-1", "lost-2", "lost-3"]
    assert (machines_by_name["lost-2"].instance, machines_by_name["lost-2"].user_data) == (
        survivor.instance,
        survivor.user_data,
    )
    assert not {first.instance, last.instance} & {
        replacement.instance for replacement in machines_by_name.values()
    }
    assert [replacement.protected for replacement in machines_by_name.values()] == [True] * 3
    assert fetch_cluster_state(world) == "healthy"
    summary = playground.invoke_function("lost", "Watch/ClusterMaintenance", {"action": "defragment"})[
        "Defragmented"
    ]
    assert sorted(replacement.split()[0] for replacement in summary.split("; ")) == [
        "lost-1",
        "lost-2",
        "lost-3",
    ]
