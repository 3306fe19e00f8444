"""Test that the command of docs/operations.md moves two of five members out of a failed availability zone."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.doc_pages import read_command_blocks
from tests.support.doc_shell import DocShell

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

(MOVE_MEMBERS_COMMANDS,) = read_command_blocks("docs/operations.md")["Availability zone outage"]


@pytest.mark.long
def test_only_the_members_of_a_failed_zone_are_moved_while_clients_write(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "zones")
    world.resize(5)
    _, second, third = playground.subnet_ids
    before = world.fingerprint_machines()
    for number in (1, 4):
        world.kill(number)
    subnets = {"subnet-0bbbbbbbbbbbbbbbb": second, "subnet-0cccccccccccccccc": third}
    with world.write_in_background_and_verify():
        DocShell(world, tmp_path).deploy(MOVE_MEMBERS_COMMANDS, {"etcd-1": "zones-1", **subnets})
        world.wait_for_healthy_voters(5)
    addresses = {machine.name: machine.address.split(".")[2] for machine in world.machines}
    assert addresses == {"zones-1": "2", "zones-2": "2", "zones-3": "3", "zones-4": "2", "zones-5": "2"}
    after = world.fingerprint_machines()
    assert {name for name in before if before[name] != after[name]} == {"zones-1", "zones-4"}
