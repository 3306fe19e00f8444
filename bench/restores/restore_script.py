"""Restore a snapshot with a bare script, which saves the data that it replaces and does nothing else."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.growth import clients
from bench.growth.rounds import STACK_PARAMETERS
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host.waiting import wait_until
from playground.load.client_bundle import load_no_bundle
from playground.load.world import World
from tests.support.machines.containers import is_member_healthy
from tests.support.processes.etcd import (
    EtcdProcess,
    build_etcd_environment,
    wait_for_healthy_cluster,
)

TIMEOUT_SECONDS = 900


class RestoreScript:
    """A script that restores the snapshot at ``uri`` into a cluster of plain etcd processes.

    The old cluster starts from the same snapshot, so the saved data is as large as the restored data. ``folder`` must
    not exist, and ``close`` deletes it.
    """

    def __init__(self, world: World, uri: str, size: int, folder: Path) -> None:
        self._playground, self._folder = world.playground, folder
        self._binary = world.playground.etcd_binaries[world.playground.default_etcd_version]
        self._members = [
            Identity("script", f"script-{number}", f"{world.playground.network}.250.{number}")
            for number in range(1, size + 1)
        ]
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        presign = world.playground.client("s3").generate_presigned_url
        self._download_url = presign("get_object", {"Bucket": bucket, "Key": key})
        self._upload_url = presign(
            "put_object", {"Bucket": bucket, "Key": f"{world.stack}/restore/script.db"}
        )
        folder.mkdir(parents=True)
        self._download_and_unpack(self._members, folder / "old")

    def measure_write_gap(self) -> float:
        """Replace the data of the running cluster, and return the longest gap between two writes of a client.

        The script stops the leader last, so that etcd does not try to transfer the leadership to a member that is
        stopping. The measurement ends when the first member serves the new data.
        """
        urls, old, new = (
            [member.client_url for member in self._members],
            self._folder / "old",
            self._folder / "new",
        )
        with self._run_cluster(self._members, old) as processes:
            leader = wait_for_healthy_cluster(urls, len(urls)).leader
            *followers, last = sorted(processes, key=lambda etcd: bool(leader and etcd.name == leader.name))
            with clients.run_writers(urls, load_no_bundle, clients.OUTAGE_WRITER_TIMING) as writers:
                writers.wait_for_next_writes()
                _stop_gracefully(followers)
                _stop_gracefully([last])
                self._run_curl("--upload-file", f"{old}/{last.name}.data/member/snap/db", self._upload_url)
                self._download_and_unpack(self._members[:1], new)
                with self._run_cluster(self._members[:1], new):
                    gap = writers.finish_and_get_longest_gap()
        shutil.rmtree(new)
        return gap

    def close(self) -> None:
        """Delete the data of the script's cluster."""
        shutil.rmtree(self._folder)

    def _download_and_unpack(self, members: Sequence[Identity], folder: Path) -> None:
        """Download the snapshot, and build the data directories of a cluster with these members."""
        snapshot = folder / "snapshot.db"
        self._run_curl("--create-dirs", "--output", str(snapshot), self._download_url)
        initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
        for member in members:
            restore = [
                *(str(self._binary.with_name("etcdutl")), "snapshot", "restore", str(snapshot)),
                f"--data-dir={folder}/{member.name}.data",
                f"--name={member.name}",
                f"--initial-cluster={initial_cluster}",
                f"--initial-advertise-peer-urls={member.peer_url}",
            ]
            subprocess.run(restore, check=True, capture_output=True)
        snapshot.unlink()

    @contextmanager
    def _run_cluster(self, members: Sequence[Identity], folder: Path) -> Iterator[list[EtcdProcess]]:
        """Start a cluster from the data in ``folder``, and yield its processes once all of them are healthy."""
        peer_urls = {member.name: member.peer_url for member in members}
        quota = {"ETCD_QUOTA_BACKEND_BYTES": STACK_PARAMETERS["QuotaBackendBytes"]}
        with ExitStack() as cleanup:
            processes = []
            for member in members:
                environment = build_etcd_environment(MemberSpec(member, "script"), peer_urls) | quota
                processes.append(EtcdProcess(self._binary, folder, environment))
                cleanup.callback(processes[-1].kill)
            wait_until(
                lambda: all(is_member_healthy(member.address) for member in members),
                "etcd serves",
                TIMEOUT_SECONDS,
            )
            yield processes

    def _run_curl(self, *arguments: str) -> None:
        subprocess.run(
            ["curl", "-fsS", "--cacert", self._playground.certificate_path, *arguments], check=True
        )


def _stop_gracefully(processes: Sequence[EtcdProcess]) -> None:
    for etcd in processes:
        etcd.process.terminate()
    for etcd in processes:
        etcd.process.wait(TIMEOUT_SECONDS)
