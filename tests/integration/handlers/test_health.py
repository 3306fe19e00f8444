"""Test the health report of a real cluster, before and after a member dies."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.engine.stack import Stack
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.membership import HEALTH_KEY
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.events import STATE_PREFIX
from tests.support.processes.etcd import UnmanagedCluster
from tests.support.processes.process_stack import create_services_for_cluster

pytestmark = pytest.mark.integration


def test_report_shows_three_healthy_members_and_then_the_dead_one(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path
) -> None:
    cluster = hand_made(3)
    services = create_services_for_cluster(cluster, FakeClock())
    healthy_report = check_cluster_health(Stack(services, STATE_PREFIX))
    assert healthy_report
    assert [member.healthy for member in healthy_report.members] == [True] * 3
    assert [member.leader for member in healthy_report.members].count(True) == 1
    for member in healthy_report.members:
        assert member.read_seconds
        assert member.write_seconds
        assert 0 < member.db_in_use <= member.db_size
        assert 0 <= member.lag < 10
    links = healthy_report.observed.links
    assert links
    assert (len(links.responding), links.unmeasured, links.broken) == (3, (), ())
    assert _list_keys(cluster.endpoints[0], etcd) == [HEALTH_KEY]
    follower = next(member.name for member in healthy_report.members if not member.leader)
    cluster.get_member(follower).kill()
    degraded_report = check_cluster_health(Stack(services, STATE_PREFIX))
    assert degraded_report
    assert [member.name for member in degraded_report.members if not member.healthy] == [follower]
    dead = next(member for member in degraded_report.members if member.name == follower)
    assert f"{dead.name} ({dead.id}): cannot be reached" in map(str, degraded_report.problems)


def _list_keys(endpoint: str, etcd: Path) -> list[str]:
    """Return all keys of the cluster, as etcdctl lists them."""
    process = subprocess.run(
        [etcd.with_name("etcdctl"), "--endpoints", endpoint, "get", "", "--prefix", "--keys-only"],
        capture_output=True,
        text=True,
        check=True,
    )
    return process.stdout.split()
