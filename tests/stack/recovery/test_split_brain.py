"""Restore and force a member by hand, and follow the advice of ``status`` word for word."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.model.membership import build_client_url
from playground.client.local import Playground
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.manual_changes import run_on_machine

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(900)]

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
