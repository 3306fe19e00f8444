"""Test real Patroni and PostgreSQL without an etcd quorum, against a learner, and while moving to another etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import Identity, build_peer_url
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.checkout.doc_pages import read_command_blocks, read_patroni_samples
from tests.support.patroni.servers import FAST_LOOP_SETTINGS, Node, Primary, Settings
from tests.support.processes.etcd import (
    EtcdProcess,
    UnmanagedCluster,
    build_etcd_environment,
    require_etcd,
    wait_for_healthy_cluster,
)
from tests.support.processes.membership_changes import add_learner_with_retries, promote_with_retries

pytestmark = [pytest.mark.long, pytest.mark.integration, pytest.mark.timeout(400)]

PAUSED_LISTING_TEXT = "Maintenance mode: on"
"""The line that the page tells users to wait for. Patroni writes its configuration one loop after it takes the lock."""
FAILSAFE_LOG_MESSAGE = "continue to run as a leader because failsafe mode is enabled"


@pytest.fixture
def ending() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def build_etcd_section(endpoints: Sequence[str], name: str = "etcd3") -> str:
    """Build the section of patroni.yml that points to these members."""
    hosts = [endpoint.removeprefix("http://") for endpoint in endpoints]
    return yaml.safe_dump({name: {"hosts": hosts, "use_proxies": True}})


def test_recommended_settings_keep_each_primary_while_two_of_three_members_are_frozen(
    hand_made: Callable[[int], UnmanagedCluster], addresses: list[str], tmp_path: Path, ending: ExitStack
) -> None:
    cluster, primaries = hand_made(3), list[Primary]()
    for version in tools.TESTED_PATRONI_VERSIONS:
        settings = Settings(
            version,
            build_etcd_section(cluster.endpoints),
            version,
            yaml.safe_load(read_patroni_samples().recommended),
        )
        primary = Primary(settings, tmp_path / version / "a", addresses.pop())
        replica = Node(settings, tmp_path / version / "b", addresses.pop())
        ending.callback(primary.tear_down)
        ending.callback(replica.tear_down)
        primary.start()
        primary.add_replica(replica)
        primaries.append(primary)
    for primary in primaries:
        primary.wait_for_renewal()
    for member in cluster.members[1:]:  # Patroni uses the first member, which then has no leader.
        member.pause()
    wait_until(
        lambda: all(
            primary.log.count(FAILSAFE_LOG_MESSAGE) >= 2 or primary.was_demoted() for primary in primaries
        ),
        "each Patroni has missed etcd twice",
        timeout=180,
    )
    for member in cluster.members[1:]:
        member.resume()
    assert [primary.settings.version for primary in primaries if primary.was_demoted()] == []
    for primary in primaries:
        primary.wait_for_renewal()
        primary.assert_still_writing()


def test_paused_patronis_that_restart_at_a_learner_keep_their_primaries(
    hand_made: Callable[[int], UnmanagedCluster],
    etcd: Path,
    addresses: list[str],
    tmp_path: Path,
    ending: ExitStack,
) -> None:
    _, pause_commands, resume_commands = read_command_blocks("docs/guides/patroni.md")[
        "Move a Patroni cluster to this etcd"
    ]
    cluster, address = hand_made(1), addresses.pop()
    gateway = ending.enter_context(closing(EtcdClient(cluster.endpoints)))
    add_learner_with_retries(gateway, build_peer_url(address))
    initial = {"m1": build_peer_url(addresses[0]), "new": build_peer_url(address)}
    spec = MemberSpec(Identity("hand", "new", address), "hand")
    learner = EtcdProcess(etcd, tmp_path / "hand", build_etcd_environment(spec, initial, "existing"))
    ending.callback(learner.kill)
    primaries = [
        Primary(
            Settings(name, build_etcd_section(cluster.endpoints), name, FAST_LOOP_SETTINGS),
            tmp_path / name,
            addresses.pop(),
        )
        for name in tools.TESTED_PATRONI_VERSIONS
    ]
    for primary in primaries:
        ending.callback(primary.tear_down)
        primary.start()
        primary.run_commands(pause_commands)
        primary.stop()
        primary.write_configuration(
            replace(primary.settings, etcd=build_etcd_section([learner.client_url, *cluster.endpoints]))
        )
        primary.launch()
    for primary in primaries:
        primary.wait_for_log("not supported for learner")
    promote_with_retries(gateway, *gateway.observe_cluster().learners)
    for primary in primaries:
        primary.wait_for_renewal()
        primary.run_commands(resume_commands)
        primary.assert_still_writing()


@pytest.mark.parametrize(
    ("version", "api"),
    [
        (tools.TESTED_PATRONI_VERSIONS[0], "etcd"),  # This uses the v2 API.
        *((version, "etcd3") for version in tools.TESTED_PATRONI_VERSIONS),
    ],
)
def test_patroni_cluster_moves_to_an_etcd_that_already_has_the_same_scope(
    hand_made: Callable[[int], UnmanagedCluster],
    etcd: Path,
    addresses: list[str],
    tmp_path: Path,
    ending: ExitStack,
    version: str,
    api: str,
) -> None:
    check_commands, pause_commands, resume_commands = read_command_blocks("docs/guides/patroni.md")[
        "Move a Patroni cluster to this etcd"
    ]
    (endpoint,) = hand_made(1).endpoints
    shared, address = build_etcd_section([endpoint]), addresses.pop()
    variables = build_etcd_environment(
        MemberSpec(Identity("own", "own", address), "own"), {"own": build_peer_url(address)}
    )
    previous_etcd = EtcdProcess(
        require_etcd(tools.SUPPORTED_ETCD_VERSIONS[0]),
        tmp_path / "own",
        {**variables, "ETCD_ENABLE_V2": "true"},
    )
    ending.callback(previous_etcd.kill)
    wait_for_healthy_cluster([previous_etcd.client_url], 1)
    before = Settings(
        "orders",
        build_etcd_section([previous_etcd.client_url], api),
        version,
        {**FAST_LOOP_SETTINGS, "synchronous_mode": True},
    )
    same_scope_primary = Primary(
        Settings("orders", shared, version, FAST_LOOP_SETTINGS), tmp_path / "namesake", addresses.pop()
    )
    primary, replica = (
        Primary(before, tmp_path / "a", addresses.pop()),
        Node(before, tmp_path / "b", addresses.pop()),
    )
    for node in (same_scope_primary, primary, replica):
        ending.callback(node.tear_down)
    same_scope_primary.launch()
    primary.start()
    same_scope_primary.start()
    primary.add_replica(replica)
    replica.wait_for_role("sync")
    configuration = primary.run_commands(["patronictl show-config"])
    connect = f"export PATH='{etcd.parent}' ETCDCTL_ENDPOINTS={endpoint}"
    assert "/service/orders/initialize" in primary.run_commands([connect, *check_commands])
    assert primary.run_commands([connect, check_commands[0].replace("/service/", "/shop/")]) == ""
    after = replace(before, etcd=f"{shared}namespace: /shop/\n")
    primary.run_commands(pause_commands)
    for node, role in ((primary, "primary"), (replica, "replica")):
        node.wait_until_pause_is_saved()
        node.write_configuration(after)
        node.stop()
        node.launch()
        node.wait_for_role(role)
        assert "Leader" in node.wait_for_listing(PAUSED_LISTING_TEXT)
    primary.run_commands(resume_commands)
    previous_etcd.kill()
    replica.wait_for_role("sync")
    assert primary.run_commands(["patronictl show-config"]) == configuration
    for node in (primary, same_scope_primary):
        node.wait_for_renewal()
        node.assert_still_writing()
    primary.run_commands(["patronictl switchover --candidate b --force"])
    replica.wait_for_role("primary")
