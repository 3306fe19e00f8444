"""Test that real Patroni loses no row when a real etcd starts from data in which its clusters are paused."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from etcd_resize.etcd.client import create_client
from etcd_resize.model.membership import User
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.bare_restore import RestorableEtcd
from tests.support.patroni import Node, Settings
from tests.support.patroni_pair import PatroniPair

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

SCOPES: dict[str, dict[str, object]] = {
    "newer": {},
    "long-ttl": {"ttl": 330},
    "failsafe": {"ttl": 330, "failsafe_mode": True},
    "long-retry": {"ttl": 120, "retry_timeout": 55},
    "synchronous": {"synchronous_mode": True},
}
"""The dynamic configuration of each Patroni cluster. ``newer`` is created after the snapshot."""
DEMOTION_MESSAGE = "demoting self because DCS is not accessible"


@dataclass
class Site:
    """An etcd, and the resources for its Patroni nodes."""

    etcd: RestorableEtcd
    folder: Path
    addresses: Iterator[str]
    cleanup: ExitStack

    def create_node(self, kind: type[Node], name: str, scope: str, version: str, **dynamic: object) -> Node:
        section = {"hosts": [self.etcd.identity.client_url.removeprefix("http://")], "use_proxies": True}
        if user := self.etcd.user:
            section |= {"username": user.name, "password": user.password}
        settings = Settings(scope, yaml.safe_dump({"etcd3": section}), version, dynamic)
        node = kind(settings, self.folder / scope / name, next(self.addresses))
        self.cleanup.callback(node.tear_down)
        return node


@pytest.fixture
def site(etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Site]:
    subnet = addresses[0].rpartition(".")[0]
    with ExitStack() as cleanup:
        member = RestorableEtcd(etcd, tmp_path / "etcd", addresses[0])
        cleanup.callback(member.process.kill)
        yield Site(member, tmp_path, (f"{subnet}.{last}" for last in range(20, 40)), cleanup)


def run_for_each(action: Callable[[PatroniPair], None], pairs: list[PatroniPair]) -> None:
    with ThreadPoolExecutor(len(pairs)) as pool:
        list(pool.map(action, pairs))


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
    run_for_each(lambda pair: pair.operator.resume_paused_cluster(), pairs)
    run_for_each(PatroniPair.assert_no_rows_lost, pairs)


@pytest.mark.long
def test_no_row_is_lost_if_etcd_returns_before_the_primary_is_demoted(site: Site) -> None:
    pair = PatroniPair(site.create_node, "orders", tools.DEFAULT_PATRONI_VERSION, **SCOPES["long-retry"])
    start_both_nodes(pair)
    snapshot = site.etcd.take_snapshot()
    pair.switch_over_and_diverge()
    live = site.etcd.find_patroni_clusters()
    site.etcd.stop()
    site.etcd.start_from(snapshot, live)
    pair.new.wait_for_log("PAUSE: ")
    pair.operator.resume_paused_cluster()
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
    pair.operator.resume_paused_cluster()
    pair.assert_no_rows_lost()


def test_paused_keys_are_ordinary_keys_that_survive_a_compaction_and_a_restart(
    each_etcd: Path, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    etcd = RestorableEtcd(each_etcd, tmp_path, addresses[0])
    request.addfinalizer(etcd.process.kill)
    with create_client(etcd.identity.client_url, None, timeout=20) as client:
        for name, value in {
            "initialize": "7001",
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
        client.put("/service/newer/initialize", "7002")
        client.put("/service/newer/config", "{}")
    live = etcd.find_patroni_clusters()
    etcd.stop()
    etcd.start_from(snapshot, live)

    def read_keys() -> dict[str, tuple[object, int, int]]:
        with create_client(etcd.identity.client_url, None, timeout=20) as client:
            return {
                meta.key.decode(): (json.loads(value), meta.create_revision, meta.version)
                for value, meta in client.get_prefix("/")
            }

    restored = read_keys()
    assert {key: value for key, (value, _, _) in restored.items()} == {
        "/service/newer/config": {"pause": True},
        "/service/newer/initialize": 7002,
        "/service/orders/config": {"ttl": 331, "pause": True},
        "/service/orders/history": [],
        "/service/orders/initialize": 7001,
    }
    # etcd takes the next version from its index in memory. A member that joins later builds that index from the
    # compacted file, and must get the same result, or the members' data would differ.
    etcd.run_etcdctl("put", "/service/orders/config", "{}")
    etcd.stop()
    etcd.process.start()
    etcd.run_etcdctl("--dial-timeout=60s", "put", "/service/newer/config", "{}")
    for key in ("/service/orders/config", "/service/newer/config"):
        assert read_keys()[key] == ({}, restored[key][1], 2)
