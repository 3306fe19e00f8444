"""Test the creation of a cluster whose real etcd cannot start."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.stack, pytest.mark.long]


def test_creation_says_what_it_waits_for_and_fails_with_the_error_of_etcd(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    shell = DocShell(new_world(playground, "exits"), tmp_path)
    output = shell.run_commands(["! etcd-resize deploy ClusterSize=1 EtcdOptions=cipher-suites=TLS_NONE …"])
    assert "  waiting: etcd-1 " in output
    assert re.search(r"the etcd of etcd-1 stopped \d+ times: .*cipher", output), output
