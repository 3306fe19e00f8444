"""Test that the metrics of real members reveal their clients, and that the stack's health checks do not count."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.maintenance.adoption import ClientTraffic
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.urls import CLIENT_PORT
from etcd_resize.planning.adoption.old_members import compute_client_traffic
from etcd_resize.proxy.probes import read_cluster_status_and_test_voters
from playground.host.waiting import wait_until
from tests.support.processes.etcd import ETCD_VERSION_PARAMS, UnmanagedCluster, require_etcd

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("version", ETCD_VERSION_PARAMS)
def test_only_the_traffic_of_clients_is_counted(
    version: str, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    cluster = UnmanagedCluster(require_etcd(version), tmp_path, {"old": addresses[0]})
    request.addfinalizer(cluster.stop)
    cluster.wait_until_healthy()
    client = EtcdClient(cluster.endpoints, None)
    request.addfinalizer(client.close)
    view = client.observe_cluster()

    def measure(action: Callable[[], object] = lambda: None) -> ClientTraffic | None:
        (first,) = client.fetch_activity(cluster.endpoints)
        action()
        return compute_client_traffic(
            first, first, next(iter(client.fetch_activity(cluster.endpoints)), None)
        )

    assert (
        measure(lambda: read_cluster_status_and_test_voters(client, time, view.cluster_id, HEALTH_KEY, "1"))
        == ClientTraffic()
    )
    assert client.probe_authentication() is False
    write_key = partial(client.measure_write_latency, view.voters[0], "key", "value")
    assert measure(write_key) == ClientTraffic(requests=1)
    (activity,) = client.fetch_activity(cluster.endpoints)
    assert (activity.revision, activity.compact_revision is None) == (3, False)

    # Patroni watches through the JSON gateway.
    with closing(HTTPConnection(addresses[0], CLIENT_PORT, timeout=30)) as connection:
        connection.request("POST", "/v3/watch", '{"create_request": {"key": "a2V5"}}')
        with connection.getresponse():
            assert measure() == ClientTraffic(streams=1)
    wait_until(lambda: measure() == ClientTraffic(), "the watch has ended")

    def restart_member() -> None:
        cluster.members[0].kill()
        cluster.members[0].start()
        cluster.wait_until_healthy()

    assert measure(restart_member) is None
    assert measure(cluster.stop) is None
