"""Check intact and damaged snapshots of each supported etcd with its own etcdutl."""

from __future__ import annotations

import hashlib
import random
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd import bolt
from etcd_resize.etcd.client import EtcdClient, create_client
from etcd_resize.etcd.snapshot_file import DIGEST_BYTES, iter_revision_sizes, read_snapshot_metadata
from etcd_resize.handlers.snapshot_check import BadSnapshot, Limits, verify_snapshot
from etcd_resize.model.credentials import User
from etcd_resize.model.recovery.snapshots import KeyspaceSummary
from etcd_resize.planning.access.users import compute_usage_by_prefix
from tests.support.processes.etcd import UnmanagedCluster

pytestmark = pytest.mark.integration

CHECK_TIMEOUT_SECONDS = 60.0
USER = User("root", "secret")
KEYS = [b"a", b"a\0b", b"b\xff", b"c/1", b"c/2", b"d"]


@dataclass(frozen=True)
class Source:
    """A running member, and the means to check its snapshots."""

    url: str
    etcdutl: Path
    folder: Path

    def take_snapshot(self, user: User | None = None) -> tuple[bytes, KeyspaceSummary]:
        """Return a snapshot, and what the member reports about its keys."""
        with closing(EtcdClient([self.url], None, user)) as gateway:
            (member,) = gateway.observe_cluster().members
            summary = gateway.summarize_keyspace(member, gateway.read_revision(member))
            return b"".join(gateway.stream_snapshot(member)), summary

    def check(
        self,
        data: bytes,
        expected: KeyspaceSummary | None,
        seconds: float = CHECK_TIMEOUT_SECONDS,
        memory_mb: int = 2048,
    ) -> int:
        """Check a snapshot, and return its number of keys. The memory includes that of pytest's process."""
        path = self.folder / "snapshot.db"
        path.write_bytes(data)
        return verify_snapshot(
            path, expected, lambda: self.etcdutl, Limits(time.monotonic() + seconds, memory_mb)
        )


def run_source(etcd: Path, folder: Path, address: str) -> Iterator[Source]:
    cluster = UnmanagedCluster(etcd, folder, {"m1": address})
    try:
        cluster.wait_until_healthy()
        yield Source(f"http://{address}:2379", etcd.with_name("etcdutl"), folder)
    finally:
        cluster.stop()


@pytest.fixture
def each_source(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Source]:
    yield from run_source(each_etcd, tmp_path, addresses[0])


@pytest.fixture
def source(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Source]:
    yield from run_source(etcd, tmp_path, addresses[0])


def append_checksum(database: bytes) -> bytes:
    return database + hashlib.sha256(database).digest()


def test_snapshot_has_the_keys_that_the_member_counted_throughout_a_history(each_source: Source) -> None:
    """The history has transactions, leases, deleted ranges, and compactions that remove the last change."""
    choices = random.Random(1)  # noqa: S311 - a repeatable history
    data, earlier = each_source.take_snapshot()
    assert each_source.check(data, earlier) == 0
    with create_client(each_source.url, None, timeout=5) as etcd:
        for turn in range(6):
            lease = etcd.lease(600)
            for key in choices.choices(KEYS, k=8):
                etcd.put(key, b"value", lease=choices.choice([None, lease]))
            etcd.delete_prefix(choices.choice("abcd"))
            if turn % 3:
                lease.revoke()
            if turn % 2:
                etcd.put(b"last", b"value")
                etcd.delete(b"last")
                etcd.compact(etcd.get_response(b"last").header.revision, physical=True)
            data, summary = each_source.take_snapshot()
            assert each_source.check(data, summary) == each_source.check(data, None) == len([*etcd.get_all()])
            # Clients write between the member's count and the snapshot. A compaction can discard that revision.
            assert each_source.check(data, earlier) == (summary.keys if turn % 2 else earlier.keys)
            earlier = summary


def test_snapshot_with_authentication_and_an_alarm_passes(source: Source) -> None:
    with create_client(source.url, None, timeout=5) as etcd:
        etcd.put(b"key", b"value")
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
                [source.etcdutl.with_name("etcdctl"), *arguments],
                env={"ETCDCTL_ENDPOINTS": source.url},
                check=True,
                capture_output=True,
            )
    with closing(EtcdClient([source.url], None, USER)) as gateway:
        (member,) = gateway.observe_cluster().members
        gateway.read_revision(member)
        gateway.authorize()
        gateway._get_member_client(member).create_alarm(member.id)
    data, summary = source.take_snapshot(USER)
    assert source.check(data, summary) == 1
    described = read_snapshot_metadata(lambda offset, length: data[offset : offset + length], len(data))
    assert described.admins == ("etcd-resize", "root")


def test_a_restore_adds_no_key_to_the_count_or_the_prefixes(each_source: Source, tmp_path: Path) -> None:
    with create_client(each_source.url, None, timeout=5) as etcd:
        etcd.put(b"/app/key", b"value")
    snapshot = tmp_path / "original.db"
    data, summary = each_source.take_snapshot()
    snapshot.write_bytes(data)
    options = [f"--data-dir={tmp_path}/restored", "--bump-revision=1000", "--mark-compacted"]
    subprocess.run([each_source.etcdutl, "snapshot", "restore", snapshot, *options], check=True)
    data = (tmp_path / "restored/member/snap/db").read_bytes()
    assert each_source.check(append_checksum(data), replace(summary, revision=summary.revision + 1000)) == 1
    assert [
        *compute_usage_by_prefix(iter_revision_sizes(lambda offset, length: data[offset : offset + length]))
    ] == ["/app/"]


def test_damaged_snapshots_are_called_bad(each_source: Source) -> None:
    with create_client(each_source.url, None, timeout=5) as etcd:
        for number in range(30):
            etcd.put(b"key-%02d" % number, b"secret" * 100)
        older, _ = each_source.take_snapshot()
        etcd.put(b"key-00", b"newer")
    data, summary = each_source.take_snapshot()
    content = data[:-DIGEST_BYTES]
    database = bolt.Database(lambda offset, length: content[offset : offset + length])
    branch, page_size = database.get_root_page(b"key"), database.page_size
    (_, leaf), (_, next_leaf), *_ = database.read_page(branch)[0]

    def overwrite(offset: int, replacement: bytes) -> bytes:
        """Damage the database before its checksum is computed, as a fault of the member's disk would."""
        return append_checksum(content[:offset] + replacement + content[offset + len(replacement) :])

    for damaged, message in [
        (b"", "sha256 of its 0 bytes is wrong"),
        (b"-" * 4096, "sha256 of its 4096 bytes is wrong"),
        (data[: len(data) // 2], "sha256"),
        (data.replace(b"secret", b"secreT", 1), "sha256"),
        (append_checksum(b"-" * 16384), "its database is damaged"),
        (append_checksum(content[: 4 * page_size]), "its database is damaged"),
        (overwrite(0, bytes(2 * page_size)), "its database is damaged"),
        (overwrite(branch * page_size, bytes(page_size)), "its database is damaged"),
        (overwrite(leaf * page_size, bytes(page_size)), "its database is damaged"),
        (
            overwrite(leaf * page_size, database.read(next_leaf * page_size, page_size)),
            "its database is damaged",
        ),
        (
            append_checksum(content.replace(b"key-07", b"key-08")),
            "it has 29 keys at revision 32, and its member had 30",
        ),
        (older, "it ends at revision 31, and its member had reached 32"),
    ]:
        with pytest.raises(BadSnapshot, match=message):
            each_source.check(damaged, summary)


@pytest.mark.parametrize(
    "script",
    [
        "echo 'Error: operation not permitted' >&2; exit 1",
        "echo 'runtime: failed to create new OS thread' >&2; exit 2",
        "kill -SYS $$",
        "kill -KILL $$",
        "exec /nonexistent",
    ],
)
def test_etcdutl_that_cannot_run_does_not_make_the_snapshot_bad(script: str, tmp_path: Path) -> None:
    etcdutl = tmp_path / "etcdutl"
    etcdutl.write_text(f"#!/bin/sh\nulimit -c 0\n{script}\n")
    etcdutl.chmod(0o755)
    with pytest.raises(Refused) as failure:
        Source("", etcdutl, tmp_path).check(append_checksum(bytes(512)), None)
    assert not isinstance(failure.value, BadSnapshot)


def append_long_keys(snapshot: bytes, count: int) -> bytes:
    """Return the snapshot with more keys of 16 KiB each. The check keeps every key in memory."""
    entries = []
    for revision in range(100, 100 + count):
        key = b"%016384d" % revision
        # This is a KeyValue of etcd's kv.proto with only the key, whose length is a varint.
        entries.append((revision.to_bytes(8, "big") + b"_" + bytes(8), b"\x0a\x80\x80\x01" + key))
    database = bolt.Database(lambda offset, length: snapshot[offset : offset + length])
    patch = bolt.build_patch(database, appended={b"key": entries}, replaced={})
    return append_checksum(patch.head + snapshot[len(patch.head) : patch.end] + patch.tail)


@pytest.mark.long
def test_snapshot_beyond_the_limits_names_the_parameter(source: Source) -> None:
    data = append_long_keys(source.take_snapshot()[0], 8192)
    advice = "run etcd-resize deploy SnapshotCheckMemory=1024"
    with pytest.raises(Refused, match=f"ran out of memory with 230 MB: {advice}"):
        source.check(data, None, memory_mb=230)
    with pytest.raises(Refused, match=f"ran out of time with 512 MB: {advice}"):
        source.check(data, None, seconds=0, memory_mb=512)
    assert source.check(data, None) == 8192
