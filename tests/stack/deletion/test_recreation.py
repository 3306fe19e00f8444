"""Test that a stack under the name of a deleted one never passes over that stack's data in silence."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]


def test_both_ways_out_of_a_leftover_snapshot(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "again")
    shell = DocShell(world, tmp_path)

    def read_month() -> str:
        return shell.run_commands(["etcd-resize etcdctl get /month --print-value-only"]).split()[-1]

    def write_month_and_delete(month: str) -> None:
        shell.run_commands([f"etcd-resize etcdctl put /month {month}"])
        world.delete()

    def find_newest_snapshot(command: str) -> str:
        return str(re.findall(r"s3://\S+\.db", shell.run_verbatim([command]).splitlines()[-1])[0])

    def read_refusal_and_delete(restore_from: str) -> str:
        reason = world.deploy(1, RestoreFrom=restore_from).reason
        assert "may have left newer data: delete this failed stack" in reason
        world.delete()
        return reason

    world.resize(1)
    write_month_and_delete("January")
    january = find_newest_snapshot("etcd-resize snapshot --list --stack again")
    world.resize(1, RestoreFrom=january)
    write_month_and_delete("February")

    # The first way out leads to the newest data.
    reason = read_refusal_and_delete(january)
    (command,) = re.findall(r"etcd-resize snapshot [^.]+", reason)
    world.resize(1, RestoreFrom=find_newest_snapshot(command))
    assert read_month() == "February"
    write_month_and_delete("March")

    # The second one confirms the old snapshot.
    (confirmed,) = re.findall(r"RestoreFrom=(s3://\S+@confirm-\w+)", read_refusal_and_delete(january))
    world.resize(1, RestoreFrom=confirmed)
    assert read_month() == "January"
    write_month_and_delete("April")

    # That confirmation has expired, but the command gives a new one, which an update may drop.
    read_refusal_and_delete(confirmed)
    shell.run_commands([f"etcd-resize restore {january} --yes ClusterSize=1 …"])
    world.id = playground.describe_stack(world.stack)["StackId"]
    world.resize(1, RestoreFrom=january)
    assert read_month() == "January"
    bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
    world.delete()

    world.resize(1)
    assert f"may have left data in the bucket {bucket}" in playground.get_outputs(world.stack)["Warnings"]
