"""Test the function's defragmentation, and the NOSPACE commands of docs/incidents/database-full.md, on real etcd."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.key_values import measure_live_data, read_key_page
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.membership import Member
from etcd_resize.model.probes.key_values import HEALTH_KEY
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.processes.etcd import (
    UnmanagedCluster,
    run_script,
)
from tests.support.processes.process_stack import create_services_for_cluster

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = pytest.mark.integration

QUOTA_BYTES = 4 * 1024 * 1024
LARGE_VALUE = "x" * 500_000
COMPACT_SCRIPT = """
rev=$(etcdctl endpoint status --write-out=json | grep -o '"revision":[0-9]*' | head -1 | cut -d: -f2)
etcdctl compact "$rev"
"""


@pytest.mark.long
def test_compaction_frees_every_member_of_a_full_cluster_and_keeps_the_current_values(
    each_etcd: Path,
    tmp_path: Path,
    addresses: list[str],
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A large member would be skipped if its etcd did not report the free space directly after the compaction.
    monkeypatch.setattr("etcd_resize.planning.maintenance.housekeeping.LARGE_DATABASE_BYTES", QUOTA_BYTES)
    monkeypatch.setattr("etcd_resize.planning.maintenance.housekeeping.NEGLIGIBLE_FREE_FRACTION", 0.5)
    cluster = UnmanagedCluster(each_etcd, tmp_path, {f"m{number}": addresses[number] for number in (1, 2, 3)})
    request.addfinalizer(cluster.stop)
    cluster.wait_until_healthy()
    with closing(EtcdClient(cluster.endpoints)) as client:
        member = client.observe_cluster().voters[0]
        for number in range(100):
            client.measure_write_latency(member, f"/kept/{number}", "value")
        fill_database(client, member)
        alarm = etcdrpc.AlarmRequest(
            action=etcdrpc.AlarmRequest.ACTIVATE, memberID=member.id, alarm=etcdrpc.NOSPACE
        )
        client._get_member_client(member).maintenancestub.Alarm(alarm, 5)
        live, keys = measure_live_data(client), read_key_page(client, "AA==", "AA==")
        assert (live.keys, live.is_complete) == (101, True)
        assert len(LARGE_VALUE) < live.estimated_bytes < 1.1 * len(LARGE_VALUE)
        stack = ManagedStack(create_services_for_cluster(cluster), STATE_PREFIX)
        for _ in range(2):  # The second run has nothing to compact.
            run_maintenance_action(stack, {"action": "compact"}, 60)
            assert max(read_database_sizes(client).values()) < QUOTA_BYTES
        assert read_key_page(client, "AA==", "AA==") == keys
        assert {
            metrics.retained_revisions for metrics in client.fetch_metrics(cluster.endpoints).values()
        } == {0}
        client.measure_write_latency(member, HEALTH_KEY, "writes work again")


def fill_database(gateway: EtcdClient, member: Member) -> None:
    for _ in range(50):
        gateway.measure_write_latency(member, HEALTH_KEY, LARGE_VALUE)


def test_defragmentation_shrinks_every_database_and_handles_the_leader_last(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path
) -> None:
    cluster = hand_made(3)
    gateway = EtcdClient(cluster.endpoints)
    leader = make_leader(gateway, "m1")
    for _ in range(16):
        gateway.measure_write_latency(leader, HEALTH_KEY, LARGE_VALUE)
    run_script(COMPACT_SCRIPT, etcd.parent, leader.client_urls[0])
    before = read_database_sizes(gateway)
    report = run_maintenance_action(
        ManagedStack(create_services_for_cluster(cluster), STATE_PREFIX), {"action": "defragment"}, 60
    )
    after = read_database_sizes(gateway)
    gateway.close()
    assert all(after[name] < size / 4 for name, size in before.items())
    assert report["Defragmented"] == "; ".join(
        f"{name} from {before[name]} to {after[name]} bytes" for name in ("m2", "m3", "m1")
    )


def make_leader(gateway: EtcdClient, name: str) -> Member:
    """Make this member the leader."""
    view = gateway.observe_cluster()
    expected = view.find_member_by_name(name)
    assert expected
    assert view.leader
    if expected != view.leader:
        gateway.move_leader(view.leader, expected)
    return expected


def read_database_sizes(gateway: EtcdClient) -> dict[str, int]:
    return {member.name: member.health.db_size for member in gateway.observe_cluster().members}
