"""Test the commands of docs/incidents/manual-repair.md that turn a copy of a dead member's data into a snapshot."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.etcd.snapshot_file import read_snapshot_metadata, verify_stream
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_client_url, build_peer_url
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.processes.etcd import (
    EtcdProcess,
    UnmanagedCluster,
    build_etcd_environment,
    wait_for_healthy_cluster,
)

pytestmark = pytest.mark.integration


def test_the_data_of_one_dead_member_is_restored_from_a_copy(
    etcd: Path, hand_made: Callable[[int], UnmanagedCluster], addresses: list[str], tmp_path: Path
) -> None:
    _, snapshot_from_copy_commands = read_command_blocks("docs/incidents/manual-repair.md")[
        "Rescue the data of a member"
    ]
    etcdctl, etcdutl = etcd.parent / "etcdctl", etcd.parent / "etcdutl"

    def run(program: Path, *arguments: str) -> str:
        environment = {**os.environ, "ETCDCTL_API": "3"}  # In 3.4, etcdctl does the restore.
        return subprocess.run(
            [program, *arguments], env=environment, capture_output=True, text=True, check=True
        ).stdout

    cluster = hand_made(3)
    cluster.wait_until_healthy()
    run(etcdctl, "--endpoints", cluster.endpoints[1], "put", "kept", "value")
    run(etcdctl, "--endpoints", cluster.endpoints[1], "get", "kept")  # Wait until it has the key.
    cluster.members[1].process.terminate()
    cluster.members[1].process.wait(20)
    cluster.stop()

    copy = tmp_path / "hand/m2.data"
    script = "\n".join(("set -eu", *snapshot_from_copy_commands)).replace("/var/lib/etcd/copy", str(copy))
    subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True)
    snapshot = (tmp_path / "last.db").read_bytes()
    read_snapshot_metadata(lambda offset, length: snapshot[offset : offset + length], len(snapshot))
    assert b"".join(verify_stream([snapshot])) == snapshot

    new_member = Identity("new", "new-1", addresses[5])
    environment = build_etcd_environment(MemberSpec(new_member, "new"), {"new-1": new_member.peer_url})
    run(
        etcdutl if etcdutl.exists() else etcdctl,
        *("snapshot", "restore", str(tmp_path / "last.db"), "--data-dir", str(tmp_path / "new-1.data")),
        *("--name", "new-1", "--initial-cluster", environment["ETCD_INITIAL_CLUSTER"]),
        *("--initial-cluster-token", "new", "--initial-advertise-peer-urls", build_peer_url(addresses[5])),
    )
    started = EtcdProcess(etcd, tmp_path, environment)
    try:
        url = build_client_url(addresses[5])
        wait_for_healthy_cluster([url], 1)
        assert run(etcdctl, "--endpoints", url, "get", "kept", "--print-value-only") == "value\n"
    finally:
        started.kill()
