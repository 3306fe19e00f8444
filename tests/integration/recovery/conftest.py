"""Provide the fixture that the tests of Patroni share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.patroni.patroni_site import Site
from tests.support.processes.bare_restore import RestorableEtcd


@pytest.fixture
def site(etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Site]:
    subnet = addresses[0].rpartition(".")[0]
    with ExitStack() as cleanup:
        member = RestorableEtcd(etcd, tmp_path / "etcd", addresses[0])
        cleanup.callback(member.process.kill)
        yield Site(member, tmp_path, (f"{subnet}.{last}" for last in range(20, 60)), cleanup)
