"""Test that the programs in examples/clients keep writing with a password while members die, return and hang."""

from __future__ import annotations

import re
import secrets
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load import client_bundle
from tests.support.processes import clients
from tests.support.processes.clients import ClientProgram
from tests.support.processes.etcd import EtcdProcess
from tests.support.processes.tls import Issuer

pytestmark = [pytest.mark.integration, pytest.mark.long]

SNAPSHOT_COUNT = 20
"""The number of writes after which a restarted member no longer finds a login in its log, and rejects its token."""
WRITES_DURING_OUTAGE = 30
"""Enough writes for a client that picks members at random to fail several times on the same member."""
WRITES_AFTER_RETURN = 150
"""Enough writes to outlast the five seconds for which the Node example avoids a member that has failed."""
NODE_CLIENT_COUNT = 20
"""The number of clients in the Node program. The package's own circuit breaker deadlocks only one client in three."""


class PasswordCluster:
    """Three members with TLS and authentication."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        issuer = Issuer("etcd", folder / "members")
        self._etcdctl = etcd.with_name("etcdctl")
        self._address_prefix = addresses[0][:-1]
        self._bundle_folder = folder / "bundle"
        self._bundle_variables = client_bundle.write_bundle_files(
            issuer.issue_client_credentials(pki.CLIENT_SUBJECT), self._bundle_folder
        )
        self.password = secrets.token_hex(24)
        self.members = issuer.start_cluster(
            etcd, {f"etcd-{number}": address for number, address in enumerate(addresses[:3], 1)}
        )

    def enable_authentication(self) -> None:
        for member in self.members:
            self.wait_until_serving(member)
        for arguments in (("user", "add", f"root:{self.password}"), ("auth", "enable")):
            process = self._run_etcdctl(self.members[0], *arguments)
            assert process.returncode == 0, process.stderr

    def wait_until_serving(self, member: EtcdProcess) -> None:
        wait_until(
            lambda: self._run_etcdctl(member, "get", "key").returncode == 0,
            f"{member.name} serves clients",
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

    def fill_placeholders(self, example: str) -> str:
        """Replace the DNS names and the certificates' folder in an example with those of this cluster."""
        example = re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", rf"{self._address_prefix}\g<1>", example)
        return example.replace(clients.DOCUMENTED_BUNDLE_FOLDER, str(self._bundle_folder))

    def _run_etcdctl(self, member: EtcdProcess, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self._etcdctl, "--command-timeout=60s", "--dial-timeout=60s", *arguments],
            env=self._bundle_variables
            | {"ETCDCTL_ENDPOINTS": member.client_url, "ETCDCTL_USER": f"root:{self.password}"},
            capture_output=True,
            text=True,
            check=False,
        )


@pytest.fixture
def cluster(
    etcd: Path, tmp_path: Path, addresses: list[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[PasswordCluster]:
    monkeypatch.setenv("ETCD_SNAPSHOT_COUNT", str(SNAPSHOT_COUNT))
    monkeypatch.setenv("ETCD_BCRYPT_COST", "4")  # A stack's members have this cost, too.
    cluster = PasswordCluster(etcd, tmp_path, addresses)
    try:
        cluster.enable_authentication()
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()


def build_example(language: str, cluster: PasswordCluster, folder: Path) -> Sequence[str | Path]:
    """Build a program that writes to the cluster with one of the examples, and return its command."""
    if language == "go":
        return [clients.build_go_client(folder / "go", cluster.fill_placeholders(clients.GO))]
    if language == "java":
        return clients.build_java_client(folder, cluster.fill_placeholders(clients.JAVA))
    if language == "node":
        return clients.build_node_client(folder, cluster.fill_placeholders(clients.NODE), NODE_CLIENT_COUNT)
    source = cluster.fill_placeholders(clients.PYTHON) + clients.PYTHON_WRITER_SOURCE
    return [clients.require_client_program("python"), "-c", source]


@pytest.fixture(params=["go", "java", "node", "python"])
def writer(
    request: pytest.FixtureRequest, cluster: PasswordCluster, tmp_path: Path
) -> Iterator[ClientProgram]:
    """Yield each example in turn, as a running program that exits when a write has failed in all its attempts."""
    program = ClientProgram(tmp_path / "writer.log", build_example(request.param, cluster, tmp_path))
    try:
        program.start(ETCD_USER="root", ETCD_PASSWORD=cluster.password)
        program.assert_still_writing(2 * SNAPSHOT_COUNT)
        yield program
    finally:
        program.tear_down()


def test_example_keeps_writing_when_each_member_dies_and_returns_without_its_token(
    cluster: PasswordCluster, writer: ClientProgram
) -> None:
    for member in cluster.members:
        member.kill()
        writer.assert_still_writing(WRITES_DURING_OUTAGE)
        member.start()
        cluster.wait_until_serving(member)
        writer.assert_still_writing(WRITES_AFTER_RETURN)


def test_example_keeps_writing_and_can_log_in_while_each_member_hangs(
    cluster: PasswordCluster, writer: ClientProgram
) -> None:
    for member in cluster.members:
        member.pause()
        writer.assert_still_writing(WRITES_DURING_OUTAGE)
        writer.restart()
        member.resume()
        cluster.wait_until_serving(member)
        writer.assert_still_writing(WRITES_AFTER_RETURN)
