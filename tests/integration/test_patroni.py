"""Real Patronis with PostgreSQL, while etcd has no quorum, at a learner, and when they move to another etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import Identity, peer_url
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.changes import added, promoted
from tests.support.clients import RECOMMENDED
from tests.support.etcd import Etcd, HandMade, program, started_with, wait_healthy
from tests.support.pages import blocks
from tests.support.patroni import QUICK, Node, Primary, Settings

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400)]

CHECK, PAUSE, RESUME = blocks("docs/patroni.md")["Move a Patroni cluster to this etcd"]
KEPT = "continue to run as a leader because failsafe mode is enabled"


@pytest.fixture
def ending() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def section(endpoints: Sequence[str], name: str = "etcd3") -> str:
    """The part of patroni.yml for these members."""
    hosts = [endpoint.removeprefix("http://") for endpoint in endpoints]
    return yaml.safe_dump({name: {"hosts": hosts, "use_proxies": True}})


@pytest.mark.long
def test_recommended_settings_keep_each_primary_while_two_of_three_members_are_frozen(
    hand_made: Callable[[int], HandMade], addresses: list[str], tmp_path: Path, ending: ExitStack
) -> None:
    cluster, primaries = hand_made(3), list[Primary]()
    for version in tools.PATRONIS:
        settings = Settings(version, section(cluster.endpoints), version, yaml.safe_load(RECOMMENDED))
        primary = Primary(settings, tmp_path / version / "a", addresses.pop())
        replica = Node(settings, tmp_path / version / "b", addresses.pop())
        ending.callback(primary.end)
        ending.callback(replica.end)
        primary.start()
        primary.add_replica(replica)
        primaries.append(primary)
    for primary in primaries:
        primary.wait_for_renewal()
    for member in cluster.members[1:]:  # Patroni uses the first, which then has no leader
        member.pause()
    wait_until(
        lambda: all(primary.log.count(KEPT) >= 2 or primary.was_demoted() for primary in primaries),
        "each Patroni has missed etcd twice",
        patience=180,
    )
    for member in cluster.members[1:]:
        member.resume()
    assert [primary.settings.version for primary in primaries if primary.was_demoted()] == []
    for primary in primaries:
        primary.wait_for_renewal()
        primary.assert_unharmed()


@pytest.mark.long
def test_paused_patronis_that_restart_at_a_learner_keep_their_primaries(
    hand_made: Callable[[int], HandMade], etcd: Path, addresses: list[str], tmp_path: Path, ending: ExitStack
) -> None:
    cluster, address = hand_made(1), addresses.pop()
    gateway = ending.enter_context(closing(EtcdClient(cluster.endpoints)))
    added(gateway, peer_url(address))
    initial = {"m1": peer_url(addresses[0]), "new": peer_url(address)}
    spec = MemberSpec(Identity("hand", "new", address), "hand")
    learner = Etcd(etcd, tmp_path / "hand", started_with(spec, initial, "existing"))
    ending.callback(learner.kill)
    primaries = [
        Primary(Settings(name, section(cluster.endpoints), name, QUICK), tmp_path / name, addresses.pop())
        for name in tools.PATRONIS
    ]
    for primary in primaries:
        ending.callback(primary.end)
        primary.start()
        primary.type(PAUSE)
        primary.stop()
        primary.configure(replace(primary.settings, etcd=section([learner.client_url, *cluster.endpoints])))
        primary.launch()
    for primary in primaries:
        primary.wait_for_log("not supported for learner")
    promoted(gateway, *gateway.view().learners)
    for primary in primaries:
        primary.wait_for_renewal()
        primary.type(RESUME)
        primary.assert_unharmed()


@pytest.mark.parametrize(
    ("version", "api"),
    [
        pytest.param(tools.PATRONIS[0], "etcd", marks=pytest.mark.ci),  # with the v2 API
        *(pytest.param(version, "etcd3", marks=pytest.mark.long) for version in tools.PATRONIS),
    ],
)
def test_cluster_moves_in_beside_another_of_the_same_scope(
    hand_made: Callable[[int], HandMade],
    etcd: Path,
    addresses: list[str],
    tmp_path: Path,
    ending: ExitStack,
    version: str,
    api: str,
) -> None:
    (endpoint,) = hand_made(1).endpoints
    shared, address = section([endpoint]), addresses.pop()
    variables = started_with(MemberSpec(Identity("own", "own", address), "own"), {"own": peer_url(address)})
    own = Etcd(program(tools.SUPPORTED[0]), tmp_path / "own", {**variables, "ETCD_ENABLE_V2": "true"})
    ending.callback(own.kill)
    wait_healthy([own.client_url], 1)
    before = Settings("orders", section([own.client_url], api), version, {**QUICK, "synchronous_mode": True})
    namesake = Primary(Settings("orders", shared, version, QUICK), tmp_path / "namesake", addresses.pop())
    primary, replica = (
        Primary(before, tmp_path / "a", addresses.pop()),
        Node(before, tmp_path / "b", addresses.pop()),
    )
    for node in (namesake, primary, replica):
        ending.callback(node.end)
    namesake.launch()
    primary.start()
    namesake.start()
    primary.add_replica(replica)
    replica.wait_for_role("sync")
    configuration = primary.type(["patronictl show-config"])
    connect = f"export PATH='{etcd.parent}' ETCDCTL_ENDPOINTS={endpoint}"
    assert "/service/orders/initialize" in primary.type([connect, *CHECK])
    assert primary.type([connect, CHECK[0].replace("/service/", "/shop/")]) == ""
    after = replace(before, etcd=f"{shared}namespace: /shop/\n")
    primary.type(PAUSE)
    for node, role in ((primary, "primary"), (replica, "replica")):
        node.configure(after)
        node.stop()
        node.launch()
        node.wait_for_role(role)
        assert "Leader" in node.type(["patronictl list"])
    primary.type(RESUME)
    own.kill()
    replica.wait_for_role("sync")
    assert primary.type(["patronictl show-config"]) == configuration
    for node in (primary, namesake):
        node.wait_for_renewal()
        node.assert_unharmed()
    primary.type(["patronictl switchover --candidate b --force"])
    replica.wait_for_role("primary")
