"""Test that the health report reads its evidence from real etcd."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.engine.stack import Stack
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.report.results import HealthCheck
from etcd_resize.model.membership import build_peer_url, parse_host
from etcd_resize.planning.health.trends import START_TIME_TOLERANCE_SECONDS
from playground.host.waiting import wait_until
from tests.support.fakes.events import STATE_PREFIX
from tests.support.processes.etcd import UnmanagedCluster
from tests.support.processes.process_stack import create_services_for_cluster

pytestmark = pytest.mark.integration


def create_checker(cluster: UnmanagedCluster) -> Callable[[], HealthCheck]:
    """Return a function that runs the health check of a stack which owns this cluster."""
    services = create_services_for_cluster(cluster)

    def check() -> HealthCheck:
        report = check_cluster_health(Stack(services, STATE_PREFIX))
        assert report
        return report

    return check


@pytest.mark.long
def test_figures_and_broken_links_come_from_the_metrics(
    each_etcd: Path, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    cluster = UnmanagedCluster(each_etcd, tmp_path, {f"m{number}": addresses[number] for number in (1, 2, 3)})
    request.addfinalizer(cluster.stop)
    check, started_at = create_checker(cluster), time.monotonic()
    for member in check().observed.evidence:
        assert member.metrics
        assert None not in vars(member.metrics).values()
        assert len(member.metrics.connected_peers) == 2
        assert member.metrics.received_bytes

    # Only m1 will reach both others, so with another leader one member could not serve.
    (first,) = (member for member in cluster.wait_until_healthy().members if member.name == "m1")
    etcdctl = [each_etcd.with_name("etcdctl"), "--endpoints", ",".join(cluster.endpoints)]
    subprocess.run([*etcdctl, "move-leader", f"{first.id:x}"], capture_output=True, check=True)
    wait_until(
        lambda: time.monotonic() - started_at > START_TIME_TOLERANCE_SECONDS + 1,
        "a new process can be told from the first by its start time",
    )

    # Nobody can connect to a member that listens at another peer port, but the member still connects to the others.
    for deaf in cluster.members[1:]:
        deaf.kill()
        peer_url = build_peer_url(parse_host(deaf.client_url))
        deaf._environment["ETCD_LISTEN_PEER_URLS"] = peer_url.replace(":2380", ":2382")
        deaf.start()
        cluster.wait_until_healthy()
    expected = "m2 and m3 cannot reach each other"
    wait_until(lambda: any(expected in problem.text for problem in check().problems), expected)
    report = check()
    assert report.state == "degraded"
    assert all(
        member.history and member.history.dropouts
        for member in report.observed.evidence
        if member.name != "m1"
    )
    with closing(EtcdClient(cluster.endpoints)) as client:
        assert any(client.fetch_metrics(cluster.endpoints[:1])[cluster.endpoints[0]].disconnects.values())


def test_enabled_downgrade_is_reported_until_it_is_cancelled(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path
) -> None:
    cluster = hand_made(1)
    check, version = create_checker(cluster), cluster.wait_until_healthy().version
    major, minor, _ = map(int, version.split("."))
    if (major, minor) < (3, 6):
        pytest.skip(f"etcd {version} cannot be downgraded")

    def list_downgrade_warnings_after(*arguments: str) -> list[str]:
        etcdctl = [etcd.with_name("etcdctl"), "--endpoints", cluster.endpoints[0], "downgrade", *arguments]
        subprocess.run(etcdctl, capture_output=True, check=True)
        return [warning.command for warning in check().warnings if warning.kind == "downgrade"]

    assert list_downgrade_warnings_after("enable", f"{major}.{minor - 1}") == ["etcdctl downgrade cancel"]
    assert list_downgrade_warnings_after("cancel") == []
