"""Restore a snapshot with a bare script, which saves the data that it replaces and does nothing else."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.rounds import STACK_PARAMETERS
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.machines.containers import is_member_healthy
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment

TIMEOUT_SECONDS = 900
MEMBER_NAME = "script-1"


def measure_script_downtime(world: World, uri: str, folder: Path) -> float:
    """Replace the data of a running etcd with a snapshot, and return the seconds for which etcd is down.

    The running etcd starts from the same snapshot, so the saved data is as large as the restored data. ``folder`` must
    not exist, and is deleted afterwards.
    """
    playground, (bucket, _, key) = world.playground, uri.removeprefix("s3://").partition("/")
    presign = playground.client("s3").generate_presigned_url
    download_url = presign("get_object", {"Bucket": bucket, "Key": key})
    upload_url = presign("put_object", {"Bucket": bucket, "Key": f"{world.stack}/restore/script.db"})
    folder.mkdir(parents=True)
    try:
        with _run_etcd_from_snapshot(playground, download_url, folder / "old"):
            stopped_at = time.monotonic()
        _run_curl(playground, "--upload-file", f"{folder}/old/{MEMBER_NAME}.data/member/snap/db", upload_url)
        with _run_etcd_from_snapshot(playground, download_url, folder / "new"):
            return time.monotonic() - stopped_at
    finally:
        shutil.rmtree(folder)


@contextmanager
def _run_etcd_from_snapshot(playground: Playground, url: str, folder: Path) -> Iterator[None]:
    """Download and restore a snapshot, and keep a healthy etcd running on it during the block."""
    binary = playground.etcd_binaries[playground.default_etcd_version]
    identity = Identity("script", MEMBER_NAME, f"{playground.network}.250.1")
    snapshot = folder / "snapshot.db"
    _run_curl(playground, "--create-dirs", "--output", str(snapshot), url)
    restore = [
        *(str(binary.with_name("etcdutl")), "snapshot", "restore", str(snapshot)),
        f"--data-dir={folder}/{MEMBER_NAME}.data",
        f"--name={MEMBER_NAME}",
        f"--initial-cluster={MEMBER_NAME}={identity.peer_url}",
        f"--initial-advertise-peer-urls={identity.peer_url}",
    ]
    subprocess.run(restore, check=True, capture_output=True)
    snapshot.unlink()
    environment = build_etcd_environment(MemberSpec(identity, "script"), {MEMBER_NAME: identity.peer_url})
    etcd = EtcdProcess(
        binary, folder, environment | {"ETCD_QUOTA_BACKEND_BYTES": STACK_PARAMETERS["QuotaBackendBytes"]}
    )
    try:
        wait_until(lambda: is_member_healthy(identity.address), "etcd serves", TIMEOUT_SECONDS)
        yield
    finally:
        etcd.kill()


def _run_curl(playground: Playground, *arguments: str) -> None:
    subprocess.run(["curl", "-fsS", "--cacert", playground.certificate_path, *arguments], check=True)
