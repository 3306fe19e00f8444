"""Test clusters that an operator repairs or restores by hand."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.model.urls import build_client_url
from etcd_resize.planning.replacement.healing import HEALING_GRACE_SECONDS
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.world import World
from playground.machines import rootfs
from playground.machines.machines import Machine
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.instances import stop_members
from tests.support.stacks.manual_changes import force_new_cluster_without_systemd, run_on_machine
from tests.support.stacks.permissions import read_aws_calls

pytestmark = [pytest.mark.long, pytest.mark.stack]

# Log in to an instance as the manual describes, and repair a lost quorum by hand.

FORCE_NEW_CLUSTER_COMMANDS = (
    "alone=/run/systemd/system/etcd.service.d/zz-alone.conf",
    "mkdir -p ${alone%/*}",
    r'printf "[Service]\nExecStart=\nExecStart=$(command -v etcd) --force-new-cluster\n" > $alone',
    "systemctl daemon-reload",
    "systemctl restart etcd",
    "etcdctl endpoint health",
    "rm $alone",
    "systemctl daemon-reload",
    "systemctl restart etcd",
)


@pytest.fixture
def somewhere(request: pytest.FixtureRequest) -> Playground:
    """Return a playground whose machines boot, because the repair uses ``systemctl``.

    If no machine can boot on this computer, return a playground whose machines are processes.
    """
    fixture_name = "playground" if rootfs.describe_missing_requirement() else "playground_containers"
    playground: Playground = request.getfixturevalue(fixture_name)
    return playground


def fetch_cluster_state(world: World) -> str:
    """Return the cluster's state from the health report."""
    return str(world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["state"])


def force_new_cluster(world: World, machine: Machine) -> None:
    """Make this machine the only member. Without systemd, act on the etcd process."""
    copy_data_commands, _ = read_command_blocks("docs/incidents/manual-repair.md")[
        "Rescue the data of a member"
    ]
    if machine.kind == "process":
        force_new_cluster_without_systemd(world, machine)
    else:
        run_on_machine(machine, *copy_data_commands)
        run_on_machine(machine, *FORCE_NEW_CLUSTER_COMMANDS)


def disable_member(world: World, machine: Machine) -> None:
    """Stop the member permanently. Without systemd, turn off the machine."""
    if machine.kind == "process":
        world.playground.kill(machine)
    else:
        run_on_machine(machine, "systemctl disable --now etcd")


def test_manual_repair_restores_the_quorum_and_keeps_the_data(
    somewhere: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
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
    desk.deploy(["etcd-resize replace lost-1 lost-3"])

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


# Restore and force a member by hand, and follow the advice of ``status`` word for word.


RESTORE_ALONE = """
cd /var/lib/etcd
etcdctl snapshot save one.db
systemctl stop etcd
/usr/lib/etcd-resize/etcdutl snapshot restore one.db --data-dir new --name {name} \
    --initial-cluster {name}=https://{address}:2380 --initial-advertise-peer-urls https://{address}:2380
mv default/member member.old
mv new/member default/
chown -R etcd: default
systemctl start etcd
"""
FORCE_NEW_CLUSTER = """
cd /var/lib/etcd
setpriv --reuid etcd --regid etcd --clear-groups /usr/lib/etcd-resize/etcd --name {name} --data-dir default \
    --force-new-cluster 2>/run/forced &
until grep -qs "ready to serve" /run/forced; do sleep 0.5; done
kill $!
wait $! || true
systemctl start etcd
"""


def put_key_through(world: World, number: int, key: bytes) -> None:
    with closing(Connections(world.client_bundle)) as connections:
        connections.put(build_client_url(world.get_machine(number).address, tls=True), key, b"value", 15)


def follow(desk: DocShell, world: World, output: str, pattern: str) -> str:
    """Run the one command that the output has after ``pattern``, confirm its question, and return its output."""
    (command,) = re.findall(rf"^{pattern} (.*)$", output, re.MULTILINE)
    return desk.run_commands([f"{command} || true"], answers=f"{world.stack}\n")


def test_advice_loses_no_write_of_a_restored_member(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    ((repair_command,),) = read_command_blocks("docs/incidents/split-brain.md")["Split brain"]
    world = new_world(playground_containers, "split")
    world.resize(3)
    desk, machine = DocShell(world, tmp_path).use_policy("on-call"), world.get_machine(1)
    put_key(world, b"k-common")
    run_on_machine(machine, RESTORE_ALONE.format(name=machine.name, address=machine.address))
    put_key_through(world, 1, b"k-lone")
    put_key_through(world, 2, b"k-majority")

    status = desk.run_commands(["etcd-resize snapshot", "etcd-resize status || true"])

    assert "split-1 has split off into another cluster" in status
    assert re.search(rf"^Next: {repair_command}$", status.replace(" --stack split", ""), re.MULTILINE), status
    repair = follow(desk, world, status, "Next:")
    assert world.read_cluster_view().outsiders == (), repair
    (uri,) = re.findall(r"is saved in (s3://\S+)", repair)
    assert "UPDATE_COMPLETE" in follow(desk, world, repair, "Next:")
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) == {b"k-common", b"k-majority"}
    desk.run_commands([f"etcd-resize restore {uri} --prefix k-lone --yes"])
    assert read_test_keys(world) == {b"k-common", b"k-majority", b"k-lone"}


def test_member_that_has_split_off_stays_stopped_while_its_data_is_saved_by_hand(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The stack must accept the pause in a split brain, and must not start the member again without it, either."""
    (pause,) = read_command_blocks("docs/incidents/manual-repair.md")["Pause the automatic restarts"]
    world = new_world(playground_containers, "saved")
    world.resize(3)
    desk, machine = DocShell(world, tmp_path), world.get_machine(1)
    run_on_machine(machine, RESTORE_ALONE.format(name=machine.name, address=machine.address))
    put_key_through(world, 1, b"k-lone")
    wait_until(
        lambda: "has split off" in desk.run_commands(["etcd-resize status || true"]), "the split is seen"
    )
    assert fetch_cluster_state(world) == "degraded"

    stop_members(world, [1])
    stopped_at = time.time()
    deadline = stopped_at + HEALING_GRACE_SECONDS + 20
    wait_until(
        lambda: fetch_cluster_state(world) and time.time() > deadline,
        "the grace period is over",
        timeout=HEALING_GRACE_SECONDS + 90,
        interval=10,
    )
    assert "ec2:StartInstances" not in {call.action for call in read_aws_calls(world.playground, stopped_at)}
    assert "UPDATE_COMPLETE" in desk.run_commands(pause)
    assert world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["healing"] == "off"


def test_advice_brings_back_the_writes_that_a_forced_member_has_missed(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground_containers, "forced")
    world.resize(3)
    desk, machine = DocShell(world, tmp_path).use_policy("on-call"), world.get_machine(1)
    run_on_machine(machine, "systemctl stop etcd")
    keys = {b"k-%d" % number for number in range(30)}
    for key in keys:
        put_key_through(world, 2, key)
    run_on_machine(machine, FORCE_NEW_CLUSTER.format(name=machine.name))

    refusal = world.deploy(1)
    status = desk.run_commands(["etcd-resize status || true"])

    assert "forced-2, forced-3 may have writes that the cluster lacks" in refusal.reason
    repair = follow(desk, world, status, "Next:")
    assert "nothing shows which side has the right data" in repair
    assert not re.search("^Next:.*(replace|restore)", repair, re.MULTILINE)
    restore = follow(desk, world, repair, r"To continue with the data of forced-2 .*, run:")
    assert "forced has the data of the snapshot" in restore
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) == keys
