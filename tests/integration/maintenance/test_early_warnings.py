"""Test what the warnings about deleted files and about the load assume of each version of etcd."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, nullcontext
from itertools import islice
from pathlib import Path
from unittest.mock import ANY

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.etcd.client import EtcdClient, create_client
from etcd_resize.model.probes.load import ClientLoad
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from tests.support.processes.etcd import UnmanagedCluster, require_etcd

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.fixture(params=["3.4.23", "3.5.16", *SUPPORTED_ETCD_VERSIONS])
def cluster(
    request: pytest.FixtureRequest, tmp_path: Path, addresses: list[str]
) -> Iterator[UnmanagedCluster]:
    """Run one member of each version. The first two are Debian's, which cannot copy a deleted database."""
    cluster = UnmanagedCluster(require_etcd(request.param), tmp_path, {"m1": addresses[1]})
    try:
        cluster.wait_until_healthy()
        yield cluster
    finally:
        cluster.stop()


def test_only_recent_versions_can_send_a_deleted_database(cluster: UnmanagedCluster, tmp_path: Path) -> None:
    """The others either send empty chunks without end, or panic."""
    (database,) = tmp_path.rglob("member/snap/db")
    database.unlink()
    with closing(EtcdClient(cluster.endpoints)) as client:
        (member,) = client.observe_cluster().voters
        client.measure_write_latency(member, "/written-later", "value")
        can_copy = releases.can_copy_deleted_database(member.health.version)
        with nullcontext() if can_copy else pytest.raises((Refused, Retryable)):
            assert b"/written-later" in b"".join(client.stream_snapshot(member))


def test_defragmentation_writes_a_deleted_database_again(cluster: UnmanagedCluster, tmp_path: Path) -> None:
    (database,) = tmp_path.rglob("member/snap/db")
    database.unlink()
    with closing(EtcdClient(cluster.endpoints)) as client:
        (member,) = client.observe_cluster().voters
        client.measure_write_latency(member, "/written-later", "value")
        client.defragment(member)
        assert b"/written-later" in database.read_bytes()
        assert b"/written-later" in b"".join(client.stream_snapshot(member))


def test_metrics_show_the_load_of_the_clients(cluster: UnmanagedCluster) -> None:
    (url,) = cluster.endpoints
    with create_client(url, None, timeout=5) as etcd, closing(EtcdClient([url])) as client:
        lease = etcd.lease(600)
        lease.refresh()  # This stream ends, so it must not be counted.
        etcd.lease(600).revoke()
        request, has_ended = etcdrpc.WatchRequest(create_request={"key": b"/a"}), threading.Event()

        def send_requests(*requests: object) -> Iterator[object]:
            yield from requests
            has_ended.wait()

        responses = etcdrpc.WatchStub(etcd.channel).Watch(send_requests(request, request, request))
        renewals = etcd.leasestub.LeaseKeepAlive(send_requests(etcdrpc.LeaseKeepAliveRequest(ID=lease.id)))
        try:
            assert next(renewals).TTL
            assert all(response.created for response in islice(responses, 3))
            load = client.fetch_metrics([url])[url].client_load
            assert load == ClientLoad(3, 0, 1, 0, 1, 1, connections=ANY, memory_used=ANY)
            assert load.connections
            assert 10**6 < (load.memory_used or 0) < 10**9
        finally:
            responses.cancel()
            renewals.cancel()
            has_ended.set()
