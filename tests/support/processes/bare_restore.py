"""Recover a single etcd process with the functions' own code for the data, without a stack or an agent."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from base64 import b64decode
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.credentials import User
from etcd_resize.model.identity import Identity
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.recovery.preview import LEASES_AUTO, LeaseSummary
from etcd_resize.model.specs import MemberSpec
from etcd_resize.planning.recovery import patroni
from etcd_resize.planning.recovery.snapshot_edit import SnapshotEdit, read_and_plan_snapshot_edit
from playground.host.waiting import wait_until
from tests.support.machines.containers import is_member_healthy
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment


def _build_reader(snapshot: bytes) -> Callable[[int, int], bytes]:
    return lambda offset, length: snapshot[offset : offset + length]


def _plan_edit(snapshot: bytes, live: tuple[PatroniCluster, ...], *, pause: bool = True) -> SnapshotEdit:
    handling = PatroniHandling(pause=pause, live_clusters=live)
    return read_and_plan_snapshot_edit(
        _build_reader(snapshot), len(snapshot), LEASES_AUTO, handling, summarize=True
    )


def preview_recovery(snapshot: bytes, live: tuple[PatroniCluster, ...] = ()) -> LeaseSummary:
    """Return the summary from which the command builds its text before the confirmation."""
    return _plan_edit(snapshot, live).summary


class RestorableEtcd:
    """A cluster of one member that can start again from a snapshot."""

    def __init__(self, binary: Path, folder: Path, address: str) -> None:
        self._binary, self._folder = binary, folder
        self.identity = Identity("etcd", "etcd-1", address)
        self.user: User | None = None
        """The administrator, if the test has enabled authentication."""
        self._data = folder / "etcd-1.data"
        members = {self.identity.name: self.identity.peer_url}
        self.process = EtcdProcess(
            binary, folder, build_etcd_environment(MemberSpec(self.identity, "first"), members)
        )
        wait_until(lambda: is_member_healthy(address), "etcd serves")

    def run_etcdctl(self, *arguments: str) -> str:
        """Run etcdctl, and return its output."""
        login = [f"--user={self.user.name}:{self.user.password}"] if self.user else []
        # The login must finish within the timeout for the connection, and can take seconds on a busy computer.
        timeouts = ["--dial-timeout=60s", "--command-timeout=60s"]
        options = [f"--endpoints={self.identity.client_url}", *timeouts, *login]
        command = [self._binary.with_name("etcdctl"), *options, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def take_snapshot(self) -> bytes:
        self.run_etcdctl("snapshot", "save", str(self._folder / "snapshot.db"))
        return (self._folder / "snapshot.db").read_bytes()

    def find_patroni_clusters(self) -> tuple[PatroniCluster, ...]:
        """Search the running etcd for Patroni clusters, as the proxy function does."""
        with closing(EtcdClient([self.identity.client_url], user=self.user)) as client:
            client.observe_cluster()
            values = client.read_sibling_keys(patroni.MARKER_KEY_NAMES)
        return patroni.find_patroni_clusters(
            {b64decode(key): b64decode(text) for key, text in values.items()}
        )

    def stop(self) -> bytes:
        """Stop etcd, and return its database in the format of a snapshot, as its instance would upload it."""
        self.process.process.terminate()
        self.process.process.wait()
        database = (self._data / "member/snap/db").read_bytes()
        return database + hashlib.sha256(database).digest()

    def start_from(
        self,
        snapshot: bytes,
        live: tuple[PatroniCluster, ...] = (),
        before_start: Callable[[], None] = lambda: None,
        *,
        pause: bool = True,
    ) -> LeaseSummary:
        """Edit a snapshot as a recovery does, and start the stopped etcd from the result as a new cluster."""
        edit = _plan_edit(snapshot, live, pause=pause)
        edited = self._folder / "edited.db"
        edited.write_bytes(
            b"".join(
                snapshot_file.stream_edited_snapshot(
                    _build_reader(snapshot), edit.revoked_leases, edit.deletions, edit.puts
                )
            )
        )
        shutil.rmtree(self._data)
        name, url = self.identity.name, self.identity.peer_url
        options = [f"--data-dir={self._data}", f"--name={name}", f"--initial-cluster={name}={url}"]
        options += [f"--initial-advertise-peer-urls={url}", "--initial-cluster-token=restored"]
        options += [f"--bump-revision={REVISION_BUMP}", "--mark-compacted"]
        command = [self._binary.with_name("etcdutl"), "snapshot", "restore", edited, *options]
        subprocess.run(command, capture_output=True, check=True)
        before_start()
        self.process.start()
        wait_until(lambda: is_member_healthy(self.identity.address), "etcd serves")
        return edit.summary
