"""Test what docs/guides/patroni.md says about the Patroni versions that must be paused if etcd has users."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import yaml

from playground.host import tools
from tests.support.patroni.servers import FAST_LOOP_SETTINGS, VERSIONS_WITHOUT_LOGIN_RETRY, Primary, Settings
from tests.support.processes.etcd import UnmanagedCluster

pytestmark = [pytest.mark.integration, pytest.mark.long, pytest.mark.timeout(400)]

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
