"""Test the project's main purpose: the real `sam deploy` changes ClusterSize, and a real etcd cluster follows."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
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

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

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
    delete_and_verify(world, desk)
