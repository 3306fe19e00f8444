"""The commands of docs/lost-quorum.md that turn a copy of a dead member's data into a snapshot."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.etcd.snapshot_file import describe, verified
from etcd_resize.model.membership import Identity, client_url, peer_url
from etcd_resize.model.specs import MemberSpec
from tests.support.etcd import Etcd, HandMade, started_with, wait_healthy
from tests.support.pages import blocks

pytestmark = pytest.mark.integration

*_, FROM_COPY = blocks("docs/lost-quorum.md")["Members of older releases"]


def test_the_data_of_one_dead_member_is_restored_from_a_copy(
    etcd: Path, hand_made: Callable[[int], HandMade], addresses: list[str], tmp_path: Path
) -> None:
    control, restore = etcd.parent / "etcdctl", etcd.parent / "etcdutl"

    def run(program: Path, *words: str) -> str:
        environment = {**os.environ, "ETCDCTL_API": "3"}  # etcdctl 3.4 restores too
        return subprocess.run(
            [program, *words], env=environment, capture_output=True, text=True, check=True
        ).stdout

    cluster = hand_made(3)
    cluster.wait_healthy()
    run(control, "--endpoints", cluster.endpoints[1], "put", "kept", "value")
    run(control, "--endpoints", cluster.endpoints[1], "get", "kept")  # so that this member has the key, too
    cluster.members[1].process.terminate()
    cluster.members[1].process.wait(20)
    cluster.stop()

    copy = tmp_path / "hand/m2.data"
    script = "\n".join(("set -eu", *FROM_COPY)).replace("/var/lib/etcd/copy", str(copy))
    subprocess.run(["sh", "-c", script], cwd=tmp_path, check=True)
    snapshot = (tmp_path / "last.db").read_bytes()
    describe(lambda offset, length: snapshot[offset : offset + length], len(snapshot))
    assert b"".join(verified([snapshot])) == snapshot

    alone = Identity("new", "new-1", addresses[5])
    environment = started_with(MemberSpec(alone, "new"), {"new-1": alone.peer_url})
    run(
        restore if restore.exists() else control,
        *("snapshot", "restore", str(tmp_path / "last.db"), "--data-dir", str(tmp_path / "new-1.data")),
        *("--name", "new-1", "--initial-cluster", environment["ETCD_INITIAL_CLUSTER"]),
        *("--initial-cluster-token", "new", "--initial-advertise-peer-urls", peer_url(addresses[5])),
    )
    started = Etcd(etcd, tmp_path, environment)
    try:
        url = client_url(addresses[5])
        wait_healthy([url], 1)
        assert run(control, "--endpoints", url, "get", "kept", "--print-value-only") == "value\n"
    finally:
        started.kill()
