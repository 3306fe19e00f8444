"""Test real Patroni and PostgreSQL without an etcd quorum, against a learner, and while moving to another etcd."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_peer_url
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.checkout.doc_pages import read_command_blocks, read_patroni_samples
from tests.support.patroni.servers import (
    FAST_LOOP_SETTINGS,
    VERSIONS_WITHOUT_LOGIN_RETRY,
    Node,
    Primary,
    Settings,
)
from tests.support.processes.etcd import (
    EtcdProcess,
    UnmanagedCluster,
    build_etcd_environment,
    require_etcd,
    wait_for_healthy_cluster,
)
from tests.support.processes.membership_changes import add_learner_with_retries, promote_with_retries

pytestmark = [pytest.mark.long, pytest.mark.integration]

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
    # This etcd has no stack. test_etcdctl.py runs the same command through the proxy function.
    check_commands = [line.removeprefix("etcd-resize ") for line in check_commands]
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


# Test what docs/guides/patroni.md says about the Patroni versions that must be paused if etcd has users.


PASSWORD = "secret"  # noqa: S105 - it protects only this test's etcd
DEMOTION_LOG_MESSAGE = "Demoting self"


@dataclass
class EtcdWithUsers:
    """An etcd with one user for each Patroni cluster, and the resources that the Patroni nodes need."""

    endpoint: str
    etcdctl: Path
    addresses: list[str]
    folder: Path
    cleanup: ExitStack

    def run_etcdctl(self, *arguments: str) -> None:
        command = [str(self.etcdctl), f"--endpoints={self.endpoint}", f"--user=root:{PASSWORD}", *arguments]
        subprocess.run(command, input=f"{PASSWORD}\n", text=True, capture_output=True, check=True)

    def add_administrator(self, name: str) -> None:
        self.run_etcdctl("user", "add", f"{name}:{PASSWORD}")
        self.run_etcdctl("user", "grant-role", name, "root")

    def build_etcd_section(self, user: str) -> str:
        """Build the section of patroni.yml that points to this etcd. It has no login if ``user`` is empty."""
        login = {"username": user, "password": PASSWORD} if user else {}
        hosts = [self.endpoint.removeprefix("http://")]
        return yaml.safe_dump({"etcd3": {"hosts": hosts, "use_proxies": True, **login}})

    def start_primaries(self, *, with_login: bool) -> tuple[list[Primary], list[Primary], Primary]:
        """Start and return the old versions, the old versions with a pause, and the current version."""

        def create_primary(name: str, version: str) -> Primary:
            scope = f"{name}-{version}"
            self.add_administrator(scope)
            section = self.build_etcd_section(user=scope if with_login else "")
            settings = Settings(scope, section, version, {**FAST_LOOP_SETTINGS, "failsafe_mode": True})
            primary = Primary(settings, self.folder / scope, self.addresses.pop())
            self.cleanup.callback(primary.tear_down)
            return primary

        unpaused = [create_primary("unpaused", version) for version in VERSIONS_WITHOUT_LOGIN_RETRY]
        paused = [create_primary("paused", version) for version in VERSIONS_WITHOUT_LOGIN_RETRY]
        current = create_primary("current", tools.DEFAULT_PATRONI_VERSION)
        for primary in (*unpaused, *paused, current):
            primary.launch()
        for primary in (*unpaused, *paused, current):
            primary.start()
        for primary in paused:
            primary.run_commands(["patronictl pause --wait"])
            primary.wait_until_pause_is_saved()
        return unpaused, paused, current


@pytest.fixture
def cluster(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path, addresses: list[str], tmp_path: Path
) -> Iterator[EtcdWithUsers]:
    (endpoint,) = hand_made(1).endpoints
    with ExitStack() as cleanup:
        created = EtcdWithUsers(endpoint, etcd.with_name("etcdctl"), addresses, tmp_path, cleanup)
        created.add_administrator("root")
        yield created


def assert_still_primary(primary: Primary) -> None:
    """Wait until Patroni renews its lock again, and assert that PostgreSQL has accepted writes all the time."""
    primary.wait_for_renewal()
    primary.wait_for_renewal()  # The first renewal may have begun before the change.
    primary.assert_still_writing()


def assert_only_unpaused_old_versions_demote(
    unpaused: list[Primary], paused: list[Primary], current: Primary
) -> None:
    """Assert which primaries survive a rejected renewal, and finish the page's steps for the paused ones."""
    for primary in unpaused:
        primary.wait_for_log(DEMOTION_LOG_MESSAGE)
    assert_still_primary(current)
    for primary in paused:
        primary.wait_for_log("continue to run as primary")
        primary.restart()
        primary.run_commands(["patronictl resume --wait"])
        assert_still_primary(primary)


def test_rejected_token_demotes_only_old_patronis_that_are_not_paused(cluster: EtcdWithUsers) -> None:
    cluster.run_etcdctl("auth", "enable")
    unpaused, paused, current = cluster.start_primaries(with_login=True)
    for primary in (*unpaused, *paused, current):
        primary.wait_for_renewal()  # Patroni's loop has just ended, so its next request is a renewal.
        # This sets the same password again. etcd forgets the token, like a member that has joined after the login.
        cluster.run_etcdctl("user", "passwd", primary.settings.scope, "--interactive=false")
    assert_only_unpaused_old_versions_demote(unpaused, paused, current)


def test_enabling_authentication_demotes_only_old_patronis_that_are_not_paused(
    cluster: EtcdWithUsers,
) -> None:
    unpaused, paused, current = cluster.start_primaries(with_login=False)
    for primary in (*unpaused, *paused, current):
        section = cluster.build_etcd_section(user=primary.settings.scope)
        primary.write_configuration(replace(primary.settings, etcd=section))
        primary.send_signal(signal.SIGHUP)  # patronictl reload does the same.
    for primary in (*unpaused, *paused, current):
        assert_still_primary(primary)
    cluster.run_etcdctl("auth", "enable")
    assert_only_unpaused_old_versions_demote(unpaused, paused, current)
