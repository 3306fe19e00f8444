"""Run real etcd processes on loopback addresses, with the variables that an instance would set."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_client_url, build_peer_url
from playground.host import tools
from playground.host.processes import is_suspended
from playground.host.waiting import wait_until

ETCD_VERSION_PARAMS = [
    pytest.param(version, marks=() if version == tools.DEFAULT_ETCD_VERSION else pytest.mark.long)
    for version in tools.SUPPORTED_ETCD_VERSIONS
]
"""All supported versions as pytest parameters. They rarely differ, so most run only in the long tests."""


def require_etcd(version: str = "default") -> Path:
    """Return the path of this etcd version. If it is not installed, skip the test, or fail it in CI."""
    try:
        return tools.find_etcd(version)
    except tools.ToolMissing as reason:
        if os.environ.get("CI"):
            pytest.fail(
                f"{reason}. A test that needs another etcd than the default needs the mark ci or long."
            )
        pytest.skip(str(reason))


class EtcdProcess:
    """One etcd process, with its data and its log in ``folder``."""

    def __init__(self, binary: Path, folder: Path, environment: Mapping[str, str]) -> None:
        self.name = environment["ETCD_NAME"]
        self.client_url = environment["ETCD_ADVERTISE_CLIENT_URLS"]
        self._binary, self._folder = binary, folder
        self._environment = {**environment, "ETCD_DATA_DIR": str(folder / f"{self.name}.data")}
        folder.mkdir(parents=True, exist_ok=True)
        self.start()

    def start(self) -> None:
        """Start the process, with its existing data if it has run before."""
        with (self._folder / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                self._build_command(), env={**os.environ, **self._environment}, stdout=log, stderr=log
            )

    def _build_command(self) -> list[str]:
        return [str(self._binary)]

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def kill(self) -> None:
        """Kill the process, as a power failure would."""
        self.process.kill()
        self.process.wait()

    def pause(self) -> None:
        """Freeze the process, so that its connections stay open but it does not respond."""
        os.kill(self.process.pid, signal.SIGSTOP)
        wait_until(lambda: is_suspended(self.process.pid), f"{self.name} hangs")

    def resume(self) -> None:
        os.kill(self.process.pid, signal.SIGCONT)


def build_etcd_environment(
    spec: MemberSpec, initial: Mapping[str, str], state: str = "new"
) -> dict[str, str]:
    """Return the variables with which an instance starts etcd. ``initial`` maps member names to peer URLs."""
    cluster = ",".join(f"{name}={url}" for name, url in initial.items())
    return {
        **spec.build_etcd_environment(),
        "ETCD_INITIAL_CLUSTER": cluster,
        "ETCD_INITIAL_CLUSTER_STATE": state,
    }


class UnmanagedCluster:
    """A cluster that was started without this project, and that all its members bootstrapped together."""

    def __init__(self, binary: Path, folder: Path, members: Mapping[str, str], token: str = "hand") -> None:
        """Start one etcd for each entry of ``members``, which maps names to addresses."""
        initial = {name: build_peer_url(address) for name, address in members.items()}
        self.members = [
            EtcdProcess(
                binary,
                folder,
                build_etcd_environment(MemberSpec(Identity("hand", name, address), token), initial),
            )
            for name, address in members.items()
        ]
        self.endpoints = tuple(build_client_url(address) for address in members.values())

    def wait_until_healthy(self) -> ClusterView:
        """Wait until all members are healthy, and return the cluster's view."""
        return wait_for_healthy_cluster(self.endpoints, len(self.members))

    def get_member(self, name: str) -> EtcdProcess:
        return next(member for member in self.members if member.name == name)

    def stop(self) -> None:
        for member in self.members:
            member.kill()


def run_script(script: str, programs: Path, endpoints: str) -> str:
    """Run shell commands with the etcdctl in the folder ``programs``, and return their output."""
    environment = {
        "PATH": os.pathsep.join((str(programs), os.defpath)),
        "ETCDCTL_ENDPOINTS": endpoints,
    }
    return subprocess.run(
        ["sh", "-euxc", script], env=environment, check=True, capture_output=True, text=True, timeout=60
    ).stdout


def read_cluster_view(endpoints: Sequence[str]) -> ClusterView:
    """Read the current state of the cluster behind these endpoints."""
    client = EtcdClient(endpoints)
    try:
        return client.observe_cluster()
    finally:
        client.close()


def wait_for_healthy_cluster(endpoints: Sequence[str], voters: int) -> ClusterView:
    """Wait until the cluster has exactly ``voters`` voters and all are healthy, and return its view."""
    views: list[ClusterView] = []

    def is_healthy() -> bool:
        try:
            views.append(read_cluster_view(endpoints))
        except Exception:  # noqa: BLE001 — it is not there yet, whatever it says
            return False
        return len(views[-1].voters) == voters and all(member.health.serving for member in views[-1].voters)

    wait_until(is_healthy, f"{voters} healthy voters behind {', '.join(endpoints)}")
    return views[-1]


def try_read_view(client: EtcdClient) -> ClusterView | None:
    """Return the current state of the cluster, or None if no member responds."""
    try:
        return client.observe_cluster()
    except Retryable:
        return None
