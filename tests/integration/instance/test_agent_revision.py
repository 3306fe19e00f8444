"""Test with real etcd that the revision of a stopped member is that of its last write."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.etcd.client import create_client
from etcd_resize.etcd.snapshot_file import read_snapshot_metadata
from etcd_resize.instance.agent import build_join_command
from playground.machines import machines
from tests.support.processes import recovery_member
from tests.support.processes.etcd import ETCD_VERSION_PARAMS, require_etcd
from tests.support.processes.recovery_member import RecoveryMember

pytestmark = [pytest.mark.integration, pytest.mark.long]

LOAD_SECONDS = 170
"""How long a default member needs to load 2 GB."""
SLOW_ETCD = """#!/bin/sh
[ -e {marker} ] || ETCD_BACKEND_BATCH_INTERVAL=1h exec {etcd} "$@"
[ "$1" = --version ] || for _ in $(seq {seconds}); do sleep 1; done
exec {etcd} "$@"
"""
"""An etcd that keeps its writes only in its log until the marker exists, and that starts slowly from then on."""


@contextmanager
def run_single_member(etcd: Path, folder: Path, address: str) -> Iterator[RecoveryMember]:
    member = RecoveryMember(etcd, folder, "etcd-1", address)
    try:
        member.send_command(build_join_command(member.single_member_cluster, "new"))
        member.wait_until_healthy()
        yield member
    finally:
        member.machine.terminate()


def test_stop_waits_for_a_crashed_etcd_that_needs_minutes_to_load(
    etcd: Path, addresses: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recovery_member, "TIMEOUT_SECONDS", 2.0 * LOAD_SECONDS)
    marker = tmp_path / "slow"
    slow_etcd = tmp_path / "bin/etcd"
    slow_etcd.parent.mkdir()
    for name in ("etcdctl", "etcdutl"):
        slow_etcd.with_name(name).symlink_to(etcd.with_name(name))
    slow_etcd.write_text(SLOW_ETCD.format(marker=marker, etcd=etcd, seconds=LOAD_SECONDS))
    slow_etcd.chmod(0o755)

    with run_single_member(slow_etcd, tmp_path, addresses[1]) as member:
        revisions = [member.put(f"key-{number}") for number in range(50)]
        marker.touch()
        machines.kill(member.machine._get_machine_state())
        machines.restart(member.machine._get_machine_state())

        assert member.stop_etcd() == revisions[-1]
        assert member.read_status().replay == "finished"


@pytest.mark.parametrize("version", ["3.4.23", *ETCD_VERSION_PARAMS])
def test_revision_counts_a_deletion_that_a_compaction_has_removed(
    version: str, addresses: list[str], tmp_path: Path
) -> None:
    etcd = require_etcd(version)
    with run_single_member(etcd, tmp_path, addresses[1]) as member:
        member.put("kept")
        revision = member.put("deleted") + 1
        with create_client(member.identity.client_url, None, timeout=5) as client:
            client.delete("deleted")
            client.compact(revision, physical=True)

        path = tmp_path / "snapshot.db"
        etcdctl = [etcd.with_name("etcdctl"), f"--endpoints={member.identity.client_url}"]
        subprocess.run([*etcdctl, "snapshot", "save", path], check=True, capture_output=True)
        data = path.read_bytes()
        metadata = read_snapshot_metadata(lambda offset, length: data[offset : offset + length], len(data))

        assert (metadata.revision, member.stop_etcd()) == (revision, revision)
