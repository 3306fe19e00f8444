"""Test the project's main purpose: the real `sam deploy` changes ClusterSize, and a real etcd cluster follows."""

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
from playground.load.writer import WriterTiming
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import ETCD_VERSION_PARAMS, require_etcd
from tests.support.stacks.resize_steps import (
    create_and_verify,
    delete_and_verify,
    grow_and_verify,
    shrink_and_verify,
)

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]


@pytest.mark.parametrize("version", ETCD_VERSION_PARAMS[:-1])
def test_cluster_grows_to_three_shrinks_to_one_and_is_deleted(
    version: str, playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """``test_security_groups.py`` takes the same steps with the newest etcd, on machines that boot."""
    require_etcd(version)
    world = new_world(playground, "main")
    desk = DocShell(world, tmp_path)
    create_and_verify(world, version)
    first = world.fingerprint_machines()
    with world.write_in_background_and_verify(timing=WriterTiming()) as writer:  # Write at the full rate.
        grow_and_verify(world, desk, version, first)
        shrink_and_verify(world, first)
        acknowledged = len(writer.ledger.acked_numbers)
    assert acknowledged > 1000
    bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
    delete_and_verify(world, desk)
    world.tear_down()
    assert bucket not in [entry["Name"] for entry in playground.client("s3").list_buckets()["Buckets"]]


# Test that a new member can receive its database over a very slow link.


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
