"""Test that real Patroni loses no row when a real etcd starts from data in which its clusters are paused."""

from __future__ import annotations

import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient, create_client
from etcd_resize.model.credentials import User
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.proxy.probes import read_cluster_status_and_test_voters
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.patroni.patroni_pair import PatroniPair
from tests.support.patroni.patroni_site import Site, format_steps_after, run_for_each
from tests.support.processes.bare_restore import RestorableEtcd

pytestmark = pytest.mark.integration

SCOPES: dict[str, dict[str, object]] = {
    "newer": {},
    "long-ttl": {"ttl": 330},
    "failsafe": {"ttl": 330, "failsafe_mode": True},
    "long-retry": {"ttl": 120, "retry_timeout": 55},
    "synchronous": {"synchronous_mode": True},
}
"""The dynamic configuration of each Patroni cluster. ``newer`` is created after the snapshot."""
DEMOTION_MESSAGE = "demoting self because DCS is not accessible"


def start_both_nodes(pair: PatroniPair) -> None:
    pair.initialize_old_primary()
    pair.old.add_replica(pair.new)


@pytest.mark.long
@pytest.mark.parametrize(
    ("source", "version"),
    [
        *(("snapshot", version) for version in tools.TESTED_PATRONI_VERSIONS),
        ("member", tools.DEFAULT_PATRONI_VERSION),
    ],
)
def test_no_row_is_lost_if_etcd_returns_while_the_primaries_are_stopping(
    site: Site, source: str, version: str
) -> None:
    """This is the worst moment, because the lagging replica cannot see the position of the primary."""
    pairs = [
        PatroniPair(site.create_node, scope, version, **dynamic)
        for scope, dynamic in SCOPES.items()
        if scope != "newer"
    ]
    # No replica exists yet, so the keys `sync` and `failsafe` in the snapshot exclude the later primary.
    run_for_each(PatroniPair.initialize_old_primary, pairs)
    snapshot = site.etcd.take_snapshot()
    pairs.append(PatroniPair(site.create_node, "newer", version))
    pairs[-1].initialize_old_primary()
    may_stop = site.folder / "may-stop"

    def diverge(pair: PatroniPair) -> None:
        pair.old.add_replica(pair.new)
        pair.switch_over_and_diverge("sync" if pair.scope == "synchronous" else "replica")
        pair.delay_shutdown(f"until test -e {may_stop}; do sleep 1; done")

    run_for_each(diverge, pairs)
    live = site.etcd.find_patroni_clusters()
    member_data = site.etcd.stop()
    wait_until(
        lambda: all(DEMOTION_MESSAGE in pair.new.log for pair in pairs if pair.scope != "failsafe"),
        "the primaries are being demoted",
        150,
    )
    summary = site.etcd.start_from(*((snapshot, live) if source == "snapshot" else (member_data, ())))
    assert summary.paused_prefixes == tuple(sorted(f"/service/{scope}/" for scope in SCOPES))

    def check_replica_waits(pair: PatroniPair) -> None:
        def has_decided() -> bool:
            return pair.old.log.count("PAUSE: ") >= 3 or pair.old.has_role("primary")

        wait_until(has_decided, f"the replica of {pair.scope} sees the pause", 150)
        assert pair.old.run_query("select pg_is_in_recovery()") == "t", pair.scope

    run_for_each(check_replica_waits, pairs)
    may_stop.touch()
    run_for_each(lambda pair: pair.operator.follow(format_steps_after(summary)), pairs)
    run_for_each(PatroniPair.assert_no_rows_lost, pairs)


@pytest.mark.long
def test_no_row_is_lost_if_etcd_returns_before_the_primary_is_demoted(site: Site) -> None:
    pair = PatroniPair(site.create_node, "orders", tools.DEFAULT_PATRONI_VERSION, **SCOPES["long-retry"])
    start_both_nodes(pair)
    snapshot = site.etcd.take_snapshot()
    pair.switch_over_and_diverge()
    live = site.etcd.find_patroni_clusters()
    site.etcd.stop()
    summary = site.etcd.start_from(snapshot, live)
    pair.new.wait_for_log("PAUSE: ")
    pair.operator.follow(format_steps_after(summary))
    pair.assert_no_rows_lost()


@pytest.mark.long
def test_no_row_is_lost_if_patroni_restarts_because_it_hangs_with_its_old_token(site: Site) -> None:
    site.etcd.run_etcdctl("user", "add", "root:secret")
    site.etcd.run_etcdctl("auth", "enable")
    site.etcd.user = User("root", "secret")
    for number in range(
        30
    ):  # Patroni's tokens then have a raft index that the restored cluster has not reached.
        site.etcd.run_etcdctl("put", "counter", str(number))
    pair = PatroniPair(site.create_node, "orders", tools.DEFAULT_PATRONI_VERSION)
    start_both_nodes(pair)
    snapshot = site.etcd.take_snapshot()
    pair.switch_over_and_diverge()
    live = site.etcd.find_patroni_clusters()
    site.etcd.stop()
    summary = site.etcd.start_from(snapshot, live)
    assert (summary.auth_enabled, summary.password_users) == (True, ("root",))
    pair.new.wait_for_log(DEMOTION_MESSAGE)
    pair.operator.follow(format_steps_after(summary))
    pair.assert_no_rows_lost()


def test_paused_keys_are_ordinary_keys_that_survive_a_compaction_and_a_restart(
    each_etcd: Path, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    etcd = RestorableEtcd(each_etcd, tmp_path, addresses[0])
    request.addfinalizer(etcd.process.kill)
    with create_client(etcd.identity.client_url, None, timeout=20) as client:
        for name, value in {
            "initialize": "7000000001",
            "config": '{"ttl":330}',
            "sync": "{}",
            "history": "[]",
        }.items():
            client.put(f"/service/orders/{name}", value)
        client.put("/service/orders/leader", "old", client.lease(330))
        snapshot = etcd.take_snapshot()
        client.put("/service/orders/config", '{"ttl":331}')
        for first in range(0, 6000, 100):  # The search needs more than one page.
            client.transaction(
                [], [client.transactions.put(f"/many/{first + n}/config", "") for n in range(100)], []
            )
        client.put("/service/newer/initialize", "7000000002")
        client.put("/service/newer/config", "{}")
    live = etcd.find_patroni_clusters()
    etcd.stop()
    etcd.start_from(snapshot, live)

    def read_keys() -> dict[str, tuple[object, int, int]]:
        with create_client(etcd.identity.client_url, None, timeout=20) as client:
            return {
                meta.key.decode(): (json.loads(value), meta.create_revision, meta.version)
                for value, meta in client.get_prefix("/service/")
            }

    restored = read_keys()
    assert {key: value for key, (value, _, _) in restored.items()} == {
        "/service/newer/config": {"pause": True},
        "/service/newer/initialize": 7000000002,
        "/service/orders/config": {"ttl": 331, "pause": True},
        "/service/orders/history": [],
        "/service/orders/initialize": 7000000001,
    }
    # etcd takes the next version from its index in memory. A member that joins later builds that index from the
    # compacted file, and must get the same result, or the members' data would differ.
    etcd.run_etcdctl("put", "/service/orders/config", "{}")
    etcd.stop()
    etcd.process.start()
    etcd.run_etcdctl("--dial-timeout=60s", "put", "/service/newer/config", "{}")
    for key in ("/service/orders/config", "/service/newer/config"):
        assert read_keys()[key] == ({}, restored[key][1], 2)


def test_health_check_lists_the_paused_clusters_until_each_is_resumed(site: Site) -> None:
    etcd = site.etcd

    def list_paused(key: str = HEALTH_KEY) -> tuple[str, ...] | None:
        with closing(EtcdClient([etcd.identity.client_url])) as client:
            cluster_id = client.observe_cluster().cluster_id
            return read_cluster_status_and_test_voters(client, time, cluster_id, key, "1").paused_patroni

    for scope in "abc":
        etcd.run_etcdctl("put", f"/service/{scope}/initialize", "7000000001")
        etcd.run_etcdctl("put", f"/service/{scope}/config", "{}")
    assert list_paused() == ()
    etcd.start_from(etcd.stop())
    assert list_paused() == ("/service/a/", "/service/b/", "/service/c/")
    etcd.run_etcdctl("put", "/service/a/config", '{"pause":true,"ttl":40}')
    etcd.run_etcdctl("put", "/service/b/config", "{}")
    etcd.run_etcdctl("del", "--prefix", "/service/c/")
    keys = etcd.run_etcdctl("get", "--prefix", "/")
    assert list_paused(key="") == ("/service/a/",)
    assert etcd.run_etcdctl("get", "--prefix", "/") == keys, "a read-only check has written"
    assert list_paused() == ("/service/a/",)
    etcd.run_etcdctl("put", "/service/b/config", '{"pause":true}')  # This pause is for maintenance.
    assert list_paused() == ("/service/a/",)
