"""Real etcd processes on loopback addresses, with the variables that an instance would give them."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Identity, client_url, peer_url
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.host.processes import is_stopped
from playground.host.waiting import wait_until

VERSIONS = [
    pytest.param(version, marks=() if version == tools.ETCD else pytest.mark.long)
    for version in tools.SUPPORTED
]
"""All supported versions. They seldom differ, so most run only in the long tests."""


def program(version: str = "default") -> Path:
    """The etcd of that version. If it is not installed, the test is skipped with the reason."""
    try:
        return tools.etcd(version)
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))


class Etcd:
    """One etcd process. Its data and its log are in ``folder``."""

    def __init__(self, binary: Path, folder: Path, environment: Mapping[str, str]) -> None:
        self.name = environment["ETCD_NAME"]
        self.client_url = environment["ETCD_ADVERTISE_CLIENT_URLS"]
        self._binary, self._folder = binary, folder
        self._environment = {**environment, "ETCD_DATA_DIR": str(folder / f"{self.name}.data")}
        folder.mkdir(parents=True, exist_ok=True)
        self.start()

    def start(self) -> None:
        """Start it, or start it again with its data."""
        with (self._folder / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                self._command(), env={**os.environ, **self._environment}, stdout=log, stderr=log
            )

    def _command(self) -> list[str]:
        return [str(self._binary)]

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    def kill(self) -> None:
        """Kill it, as a power cut does."""
        self.process.kill()
        self.process.wait()

    def pause(self) -> None:
        """Freeze it: connections stay open, but it does not answer."""
        os.kill(self.process.pid, signal.SIGSTOP)
        wait_until(lambda: is_stopped(self.process.pid), f"{self.name} hangs")

    def resume(self) -> None:
        os.kill(self.process.pid, signal.SIGCONT)


def started_with(spec: MemberSpec, initial: Mapping[str, str], state: str = "new") -> dict[str, str]:
    """The variables with which an instance starts etcd. ``initial`` has the names and peer URLs of the cluster."""
    cluster = ",".join(f"{name}={url}" for name, url in initial.items())
    return {**spec.environment(), "ETCD_INITIAL_CLUSTER": cluster, "ETCD_INITIAL_CLUSTER_STATE": state}


class HandMade:
    """A cluster that was started without this project. All its members bootstrapped it together."""

    def __init__(self, binary: Path, folder: Path, members: Mapping[str, str], token: str = "hand") -> None:
        """``members``: names and addresses."""
        initial = {name: peer_url(address) for name, address in members.items()}
        self.members = [
            Etcd(
                binary,
                folder,
                started_with(MemberSpec(Identity("hand", name, address), token), initial),
            )
            for name, address in members.items()
        ]
        self.endpoints = tuple(client_url(address) for address in members.values())

    def wait_healthy(self) -> ClusterView:
        """Wait until all members are healthy. Return the view."""
        return wait_healthy(self.endpoints, len(self.members))

    def named(self, name: str) -> Etcd:
        return next(member for member in self.members if member.name == name)

    def stop(self) -> None:
        for member in self.members:
            member.kill()


def view(endpoints: Sequence[str]) -> ClusterView:
    """The current state of the cluster."""
    gateway = EtcdClient(endpoints)
    try:
        return gateway.view()
    finally:
        gateway.close()


def wait_healthy(endpoints: Sequence[str], voters: int) -> ClusterView:
    """Wait until the cluster has exactly so many voters, and all are healthy. Return the view."""
    looks: list[ClusterView] = []

    def healthy() -> bool:
        try:
            looks.append(view(endpoints))
        except Exception:  # noqa: BLE001 — it is not there yet, whatever it says
            return False
        return len(looks[-1].voters) == voters and all(member.health.serving for member in looks[-1].voters)

    wait_until(healthy, f"{voters} healthy voters behind {', '.join(endpoints)}")
    return looks[-1]


def seen(gateway: EtcdClient) -> ClusterView | None:
    """The cluster now; None if no member answers."""
    try:
        return gateway.view()
    except Retryable:
        return None
