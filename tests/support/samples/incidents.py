"""Produce the sample output of the pages in docs/incidents."""

from __future__ import annotations

from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack


def show_dead_member() -> str:
    world = MonitoredStack()
    world.stop_etcd(2)
    return SimulatedCluster(world).account.run("etcd-resize status").output
