"""Restore a snapshot of each supported etcd with its own tool, and compare the result with the member's data."""

from __future__ import annotations

import hashlib
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd import bolt
from etcd_resize.etcd.client import EtcdClient, create_client
from etcd_resize.etcd.snapshot_file import iter_revision_sizes, read_snapshot_metadata
from etcd_resize.handlers import snapshot_check
from etcd_resize.handlers.snapshot_check import Limits
from etcd_resize.model.membership import User
from etcd_resize.planning.users import compute_usage_by_prefix
from playground.host import tools
from tests.support.processes.etcd import UnmanagedCluster, require_etcd

pytestmark = pytest.mark.integration

RESTORE_TIMEOUT_SECONDS = 60.0
USER = User("root", "secret")
KEYS = [b"a", b"a\0b", b"b\xff", b"c/1", b"c/2", b"d"]


@pytest.fixture
def programs(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Path]:
    """Start etcd at the first address, and yield the folder that contains its programs."""
    created = UnmanagedCluster(each_etcd, tmp_path, {"m1": addresses[0]})
    created.wait_until_healthy()
    yield each_etcd.parent
    created.stop()


def test_restored_snapshot_has_the_members_keys_and_is_readable_without_a_user(
    programs: Path, addresses: list[str], tmp_path: Path
) -> None:
    url = f"http://{addresses[0]}:2379"
    with create_client(url, None, timeout=5) as etcd:
        for key in KEYS * 3:
            etcd.put(key, b"value")
        etcd.delete(b"d")
        etcd.compact(9)
        for arguments in (
            ("user", "add", "root:secret"),
            ("user", "grant-role", "root", "root"),
            ("role", "add", "app"),
            ("user", "add", "app:secret"),
            ("user", "grant-role", "app", "app"),
            ("user", "add", "etcd-resize", "--no-password"),
            ("user", "grant-role", "etcd-resize", "app"),
            ("user", "grant-role", "etcd-resize", "root"),
            ("auth", "enable"),
        ):
            subprocess.run(
                [programs / "etcdctl", *arguments],
                env={"ETCDCTL_ENDPOINTS": url},
                check=True,
                capture_output=True,
            )
    with closing(EtcdClient([url], None, USER)) as gateway:
        source = gateway.observe_cluster().members[0]
        revision = gateway.read_revision(source)
        gateway.measure_write_latency(source, "later", "x")
        written = gateway.summarize_keyspace(source, revision)
        # The alarm does not invalidate the snapshot.
        gateway._get_member_client(source).create_alarm(source.id)
        snapshot = tmp_path / "snapshot.db"
        data = b"".join(gateway.stream_snapshot(source))
        snapshot.write_bytes(data)
    assert written.keys == len(KEYS) - 1
    described = read_snapshot_metadata(lambda offset, length: data[offset : offset + length], len(data))
    assert described.admins == ("etcd-resize", "root")
    begin = time.monotonic()
    with snapshot_check.run_etcd_on_snapshot(
        snapshot, programs, Limits(begin + RESTORE_TIMEOUT_SECONDS, 512)
    ) as copy:
        assert copy.read_key_count_and_hash(revision) == written
        assert copy.read_key_count_and_hash(0).keys == len(KEYS)
        assert copy.read_key_count_and_hash(revision + 100).revision == revision + 1


def test_a_restore_adds_no_key_to_the_prefixes(programs: Path, addresses: list[str], tmp_path: Path) -> None:
    snapshot = tmp_path / "snapshot.db"
    with closing(EtcdClient([f"http://{addresses[0]}:2379"])) as gateway:
        (member,) = gateway.observe_cluster().members
        gateway.measure_write_latency(member, "/app/key", "value")
        snapshot.write_bytes(b"".join(gateway.stream_snapshot(member)))
    options = [f"--data-dir={tmp_path}/restored", "--bump-revision=1000", "--mark-compacted"]
    subprocess.run([programs / "etcdutl", "snapshot", "restore", snapshot, *options], check=True)
    data = (tmp_path / "restored/member/snap/db").read_bytes()
    assert [
        *compute_usage_by_prefix(iter_revision_sizes(lambda offset, length: data[offset : offset + length]))
    ] == ["/app/"]


def test_invalid_snapshot_is_refused_with_etcds_own_message(tmp_path: Path) -> None:
    (tmp_path / "snapshot.db").write_bytes(b"-" * 4096)
    programs = require_etcd(tools.SUPPORTED_ETCD_VERSIONS[-1]).parent
    with (
        pytest.raises(Refused, match=r"etcd's own tool does not restore it: \S+"),
        snapshot_check.run_etcd_on_snapshot(
            tmp_path / "snapshot.db", programs, Limits(time.monotonic() + RESTORE_TIMEOUT_SECONDS, 512)
        ),
    ):
        pass
    with pytest.raises(Refused, match=r"it has \d+ bytes, and only \d+ can be restored here"):
        snapshot_check.check_disk_space(tmp_path, 10**18)


def append_long_keys(snapshot: bytes, count: int) -> bytes:
    """Return the snapshot with more keys of 16 KiB each. etcd keeps every key in memory."""
    entries = []
    for revision in range(100, 100 + count):
        key = b"%016384d" % revision
        # This is a KeyValue of etcd's kv.proto with only the key, whose length is a varint.
        entries.append((revision.to_bytes(8, "big") + b"_" + bytes(8), b"\x0a\x80\x80\x01" + key))
    database = bolt.Database(lambda offset, length: snapshot[offset : offset + length])
    patch = bolt.build_patch(database, appended={b"key": entries}, replaced={})
    data = patch.head + snapshot[len(patch.head) : patch.end] + patch.tail
    return data + hashlib.sha256(data).digest()


def test_snapshot_beyond_the_limits_names_the_parameter_and_is_not_called_bad(
    addresses: list[str], tmp_path: Path
) -> None:
    programs, source = require_etcd().parent, UnmanagedCluster(require_etcd(), tmp_path, {"m1": addresses[0]})
    try:
        source.wait_until_healthy()
        with closing(EtcdClient([f"http://{addresses[0]}:2379"])) as gateway:
            (member,) = gateway.observe_cluster().members
            data = append_long_keys(b"".join(gateway.stream_snapshot(member)), 8192)
    finally:
        source.stop()

    def count_keys(seconds: float, memory_mb: int) -> int:
        snapshot = tmp_path / f"{seconds:.0f}-{memory_mb}.db"
        snapshot.write_bytes(data)
        with snapshot_check.run_etcd_on_snapshot(
            snapshot, programs, Limits(time.monotonic() + seconds, memory_mb)
        ) as etcd:
            return etcd.read_key_count_and_hash(0).keys

    advice = "run etcd-resize deploy SnapshotCheckMemory=1024"
    with pytest.raises(Refused, match=f"may be intact, but .* ran out of memory with 270 MB: {advice}"):
        count_keys(RESTORE_TIMEOUT_SECONDS, 270)
    with pytest.raises(Refused, match=f"may be intact, but .* ran out of time with 512 MB: {advice}"):
        count_keys(0, 512)
    assert count_keys(RESTORE_TIMEOUT_SECONDS, 1024) == 8192
