"""Test that a new member can receive its database over a very slow link."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.connections import Connections
from playground.load.world import World

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

SYSTEMD_START_TIMEOUT_SECONDS = 90
"""systemd stops a service that has not started after this time, unless its unit sets another timeout."""
VALUE_BYTES, VALUE_COUNT = 100_000, 170
LINK_RATE = "1500kbit"


@pytest.mark.long
def test_a_member_may_take_long_to_receive_its_data(
    playground_containers: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world = new_world(playground_containers, "slow")
    world.resize(1, Tls="off")
    (first,) = world.machines
    connections = Connections()
    for number in range(VALUE_COUNT):
        connections.put(world.endpoints[0], b"slow/%d" % number, os.urandom(VALUE_BYTES), 10)
    connections.close()
    slowed = ["tc", "-n", Path(first.control_group).name, "qdisc", "add", "dev", "eth0", "root", "tbf"]
    subprocess.run([*slowed, "rate", LINK_RATE, "burst", "16kb", "latency", "500ms"], check=True)
    begin = time.monotonic()
    world.resize(2)
    assert time.monotonic() - begin > SYSTEMD_START_TIMEOUT_SECONDS, "it was not slow"
    assert world.list_member_names() == ["slow-1", "slow-2"]
    assert [machine.state for machine in world.machines] == ["running", "running"]
