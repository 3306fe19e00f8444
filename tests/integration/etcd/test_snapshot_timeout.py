"""Test that only a snapshot which is too slow leads to the advice to give the proxy function more CPU time."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient, create_client, maintenance
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster, require_etcd

pytestmark = pytest.mark.integration

TIMEOUT_SECONDS = 2.0
DATABASE_MEGABYTES = 40
"""More than gRPC and the kernel buffer."""


@pytest.fixture
def member(addresses: list[str], tmp_path: Path) -> Iterator[EtcdProcess]:
    cluster = UnmanagedCluster(require_etcd(), tmp_path, {"m1": addresses[1]})
    try:
        cluster.wait_until_healthy()
        with closing(create_client(cluster.endpoints[0], None, timeout=60)) as client:
            for _ in range(DATABASE_MEGABYTES):
                client.put("key", bytes(10**6))
        yield cluster.members[0]
    finally:
        cluster.stop()


@pytest.fixture
def stream(member: EtcdProcess, monkeypatch: pytest.MonkeyPatch) -> Iterator[Iterator[bytes]]:
    """Yield a snapshot whose first chunk has arrived."""
    monkeypatch.setattr(maintenance, "SNAPSHOT_TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    with closing(EtcdClient([member.client_url])) as client:
        chunks = client.stream_snapshot(client.observe_cluster().voters[0])
        next(chunks)
        yield chunks


def test_slow_snapshot_is_refused_with_the_parameter_for_more_memory(stream: Iterator[bytes]) -> None:
    time.sleep(TIMEOUT_SECONDS)  # The reader is too slow.
    with pytest.raises(Refused, match=r"timed out after 2 seconds and \d+ MB: deploy with ProxyMemory="):
        list(stream)


@pytest.mark.long
def test_snapshot_of_a_hanging_member_can_be_retried(
    member: EtcdProcess, stream: Iterator[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "SNAPSHOT_STALL_SECONDS", 0.1)
    member.pause()
    with pytest.raises(Retryable, match="had stalled: run etcd-resize status"):
        list(stream)


def test_snapshot_of_a_crashed_member_can_be_retried(member: EtcdProcess, stream: Iterator[bytes]) -> None:
    member.kill()
    with pytest.raises(Retryable, match="cannot be reached"):
        list(stream)
