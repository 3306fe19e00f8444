"""Test that each reader of snapshots either returns or raises Refused, whatever part of the file is damaged."""

from __future__ import annotations

import hashlib
import random
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.errors import Refused, UnusableSource
from etcd_resize.etcd import bolt, snapshot_file
from etcd_resize.model.formats.serialization import to_json
from etcd_resize.model.recovery.patroni import PatroniHandling
from etcd_resize.planning.access.users import compute_usage_by_prefix
from etcd_resize.planning.recovery.snapshot_edit import read_and_plan_snapshot_edit, read_patroni_clusters
from etcd_resize.recovery.snapshot_history import read_history
from etcd_resize.recovery.snapshot_index import SnapshotIndex, index_keys
from tests.support.fakes.builders.snapshots import PAGE_BYTES, build_snapshot
from tests.support.fakes.services.restore_source import SNAPSHOT_URI, FakeS3Client

LEASE_ID = 7
MEMBER = b'{"id":1,"peerURLs":["https://10.0.0.1:2380"],"name":"etcd-1"}'
MAX_PASSES = 12
"""How many times a reader may read the size of the file. Each pass over a bucket begins with the file's head."""
OVERFLOW_OFFSET = 12
"""The position of the number of overflow pages in a page's header."""


@dataclass
class CountingFile:
    """A file in memory that fails the test if it is read without end."""

    data: bytes
    bytes_read: int = 0

    def read(self, offset: int, length: int) -> bytes:
        content = self.data[offset : offset + length]
        self.bytes_read += max(len(content), PAGE_BYTES)
        assert self.bytes_read <= MAX_PASSES * (len(self.data) + bolt.HEAD_BYTES), "the reader never ends"
        return content


def encode_field(number: int, content: bytes) -> bytes:
    return snapshot_file._encode_bytes_field(number << 3 | 2, content)


def encode_revision(revision: int) -> bytes:
    return struct.pack(">QcQ", revision, b"_", 0)


def build_database(buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> bytes:
    """Build a snapshot in which each of these buckets has its own pages."""
    empty = build_snapshot()
    patch = bolt.build_patch(bolt.Database(CountingFile(empty).read), appended={}, replaced=buckets)
    database = patch.head + empty[len(patch.head) : patch.end] + patch.tail
    return database + hashlib.sha256(database).digest()


@cache
def build_varied_snapshot(large_values: int = 1) -> bytes:
    """Build a snapshot with branches, overflow pages, users, a lease, a compaction and a Patroni cluster."""
    values = {b"/app/%d" % number: b"value" for number in range(70)}
    values |= {b"/large/%d" % number: bytes(2 * PAGE_BYTES) for number in range(large_values)}
    values |= {
        b"/service/db/initialize": b"7000000000000000001",
        b"/service/db/config": b'{"loop_wait":10,"retry_timeout":10}',
    }
    records = [snapshot_file._encode_new_key(key, value, 2) for key, value in values.items()]
    records.append(snapshot_file._encode_new_key(b"/service/db/leader", b"a", 2) + bytes([6 << 3, LEASE_ID]))
    user = encode_field(1, b"root") + encode_field(2, b"$2a$04$hash") + encode_field(3, b"root")

    return build_database(
        {
            b"auth": [(b"authEnabled", b"\1")],
            b"authUsers": [(b"root", user)],
            b"key": [(encode_revision(revision), record) for revision, record in enumerate(records, 2)],
            b"lease": [(LEASE_ID.to_bytes(8, "big"), bytes([1 << 3, LEASE_ID, 2 << 3, 30]))],
            b"members": [(b"1", MEMBER)],
            b"meta": [(b"finishedCompactRev", encode_revision(5)), (b"storageVersion", b"3.6.0")],
        }
    )


def read_metadata(file: CountingFile) -> snapshot_file.SnapshotMetadata:
    return snapshot_file.read_snapshot_metadata(file.read, len(file.data))


def revoke_leases_and_pause_patroni(file: CountingFile) -> bytes:
    handling = PatroniHandling(pause=True, live_clusters=())
    edit = read_and_plan_snapshot_edit(file.read, len(file.data), "auto", handling, summarize=True)
    to_json(edit.summary)
    chunks = snapshot_file.stream_edited_snapshot(file.read, edit.revoked_leases, edit.deletions, edit.puts)
    return b"".join(chunks)


def count_keys(file: CountingFile) -> int:
    _, newest = snapshot_file.read_revision_range(file.read)
    return snapshot_file.count_live_keys(snapshot_file.iter_keys_up_to_revision(file.read, newest))


def read_prefix(file: CountingFile) -> list[tuple[bytes, int]]:
    index = index_keys(file.read, b"/service/")
    assert isinstance(index, SnapshotIndex)
    return [index.read_value_and_lease(key) for key in index.keys]


READERS: dict[str, Callable[[CountingFile], object]] = {
    "metadata": read_metadata,
    "leases": revoke_leases_and_pause_patroni,
    "Patroni": lambda file: read_patroni_clusters(file.read, len(file.data)),
    "daily check": count_keys,
    "usage": lambda file: compute_usage_by_prefix(snapshot_file.iter_revision_sizes(file.read)),
    "prefix": read_prefix,
    "history": lambda file: read_history(file.read, b"", None),
    "history of a prefix": lambda file: read_history(file.read, b"/service/", None),
}


@cache
def list_meaningful_positions() -> list[int]:
    """Return the positions near any content of the varied snapshot, and the headers of its pages many times over."""
    data = build_varied_snapshot()
    content = [
        position for position in range(len(data) - 32) if any(data[max(0, position - 8) : position + 1])
    ]
    headers = [position for position in content if position % PAGE_BYTES < 128]
    return content + 5 * headers


def damage_snapshot(generator: random.Random) -> bytes:
    """Return the varied snapshot with flipped bits, overwritten ranges, misplaced pages, or without its end."""
    data = bytearray(build_varied_snapshot())
    for _ in range(generator.choice([1, 1, 2, 5])):
        position = generator.choice(list_meaningful_positions())
        length = min(generator.choice([1, 2, 8, 64, 512]), len(data) - position)
        match generator.choice(["bit", "bit", "bit", "small number", "noise", "fill", "page"]):
            case "bit":
                data[position] ^= 1 << generator.randrange(8)
            case "small number":
                data[position] = generator.randrange(len(data) // PAGE_BYTES)
            case "noise":
                data[position : position + length] = generator.randbytes(length)
            case "fill":
                data[position : position + length] = generator.choice([b"\0", b"\xff"]) * length
            case "page":
                source, target = generator.sample(range(0, len(data) - PAGE_BYTES, PAGE_BYTES), 2)
                data[target : target + PAGE_BYTES] = data[source : source + PAGE_BYTES]

    is_truncated = generator.random() < 0.02
    return bytes(data[: generator.randrange(len(data))] if is_truncated else data)


def test_every_reader_finds_something_in_the_intact_snapshot() -> None:
    for name, reader in READERS.items():
        assert reader(CountingFile(build_varied_snapshot())), name

    metadata = read_metadata(CountingFile(build_varied_snapshot()))
    assert (metadata.version, metadata.admins, metadata.members) == ("3.6.0", ("root",), ("etcd-1@10.0.0.1",))


@pytest.mark.parametrize(
    "seeds", [range(600), pytest.param(range(600, 40_000), marks=pytest.mark.long)], ids=str
)
def test_damage_neither_crashes_nor_hangs_a_reader(seeds: range) -> None:
    for seed in seeds:
        data = damage_snapshot(random.Random(seed))  # noqa: S311 - The test must be repeatable.
        for name, reader in READERS.items():
            try:
                with suppress(Refused):
                    reader(CountingFile(data))
            except Exception as error:
                error.add_note(f"The seed is {seed}, and the reader is {name}.")
                raise


def test_wrong_overflow_count_does_not_make_the_metadata_read_the_rest_of_the_file() -> None:
    data = bytearray(build_varied_snapshot(large_values=400))
    database = bolt.Database(CountingFile(bytes(data)).read)
    page_number = database.get_root_page(b"auth")
    overflow = database.page_count - page_number - 1
    struct.pack_into("<I", data, page_number * PAGE_BYTES + OVERFLOW_OFFSET, overflow)

    file = CountingFile(bytes(data))
    read_metadata(file)
    assert file.bytes_read < len(data) / 3


@pytest.mark.parametrize("bucket", [b"meta", b"auth", b"authUsers", b"members"])
def test_wrong_root_page_does_not_make_the_metadata_read_all_keys(bucket: bytes) -> None:
    data = bytearray(build_varied_snapshot(large_values=600))
    database = bolt.Database(CountingFile(bytes(data)).read)
    struct.pack_into("<Q", data, database.buckets[bucket].offset, database.get_root_page(b"key"))

    file = CountingFile(bytes(data))
    with pytest.raises(Refused, match="it is damaged"):
        read_metadata(file)
    assert file.bytes_read < len(data) / 2


def test_page_that_is_its_own_child_is_refused() -> None:
    data = bytearray(build_varied_snapshot())
    root = bolt.Database(CountingFile(bytes(data)).read).get_root_page(b"key")
    last_child_offset = 16 + 16 + 8
    struct.pack_into("<Q", data, root * PAGE_BYTES + last_child_offset, root)

    for reader in READERS.values():
        with pytest.raises(Refused, match="has more than one parent"):
            reader(CountingFile(bytes(data)))


def test_damaged_record_of_a_member_proves_the_snapshot_unusable() -> None:
    data = build_varied_snapshot().replace(b'{"id"', b'z"id"')
    with pytest.raises(UnusableSource, match="it is damaged: the record of a member"):
        RestoreFolder("bucket", client=FakeS3Client(data)).describe_snapshot(SNAPSHOT_URI)


def test_empty_file_is_not_a_snapshot(tmp_path: Path) -> None:
    with (
        (tmp_path / "empty.db").open("w+b") as file,
        bolt.open_mmap_reader(file) as read,
        pytest.raises(Refused, match="not a snapshot"),
    ):
        snapshot_file.read_revision_range(read)


@pytest.mark.parametrize("key", [b"finishedCompactRev", b"scheduledCompactRev"])
def test_revision_counts_a_deletion_that_a_compaction_has_removed(key: bytes) -> None:
    data = build_database(
        {b"key": [(encode_revision(2), encode_field(1, b"a"))], b"meta": [(key, encode_revision(55))]}
    )
    assert read_metadata(CountingFile(data)).revision == 55
