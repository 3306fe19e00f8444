"""Model etcd keys as the proxy function reads and writes them. Keys and values are arbitrary bytes."""

from __future__ import annotations

import struct
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

HEALTH_KEY = "/etcd-resize/health"
"""The only etcd key that the health report writes. Its value is the time of the report, and compaction removes the
older values."""

_WRITE_HEADER = struct.Struct(">IIq")
"""The layout of a serialized write: the length of the key, the length of the value, and the expected revision. The
key and the value follow."""


def encode_key(key: bytes) -> str:
    """Encode a key as base64, so that JSON can carry it."""
    return b64encode(key).decode()


def decode_key(text: str) -> bytes:
    """Decode a key that ``encode_key`` has encoded."""
    return b64decode(text)


class LiveKey(NamedTuple):
    """The state of a key in the running cluster, without its value."""

    sha256: str
    """The checksum of the value."""
    mod_revision: int
    """The revision at which the key was last written."""
    lease: int
    """The ID of the key's lease, or 0 if it has none."""


class KeyPage(NamedTuple):
    """The first keys of a range in the running cluster."""

    keys: dict[bytes, LiveKey]
    next_key: bytes
    """The key at which the rest of the range starts, or empty if the page covers the whole range."""
    revision: int
    """The revision of the cluster when the page was read."""


@dataclass(frozen=True)
class EncodedKeyPage:
    """A ``KeyPage`` as JSON can carry it. Each key is in base64, and is followed by the fields of its ``LiveKey``."""

    keys: list[tuple[str, str, int, int]]
    next_key: str
    revision: int


class GuardedWrite(NamedTuple):
    """A write that etcd applies only if no client has written the key since it was read."""

    key: bytes
    value: bytes
    mod_revision: int
    """The revision at which the key must have been last written, or 0 if the key must not exist."""

    @property
    def size(self) -> int:
        """Return the number of bytes that the write adds to a request. The guard repeats the key."""
        return 2 * len(self.key) + len(self.value)


@dataclass(frozen=True)
class RejectedWrites:
    """The guarded writes of a batch that etcd did not apply. The keys are in base64, and may be truncated."""

    conflicting: tuple[str, ...]
    """The keys that a client has written or deleted since they were read."""
    too_large: tuple[str, ...]
    """The keys whose write exceeds etcd's limit for a request."""


def group_writes(
    writes: Iterable[GuardedWrite], max_count: int, max_bytes: int
) -> Iterator[list[GuardedWrite]]:
    """Split writes into consecutive groups within both limits. A write above ``max_bytes`` gets its own group."""
    group = list[GuardedWrite]()
    size = 0
    for write in writes:
        if group and (len(group) == max_count or size + write.size > max_bytes):
            yield group
            group = []
            size = 0
        group.append(write)
        size += write.size
    if group:
        yield group


def serialize_writes(writes: Iterable[GuardedWrite]) -> bytes:
    """Serialize a batch of writes for storage in S3."""
    return b"".join(
        _WRITE_HEADER.pack(len(key), len(value), mod_revision) + key + value
        for key, value, mod_revision in writes
    )


def deserialize_writes(content: bytes) -> Iterator[GuardedWrite]:
    """Yield the writes of a batch that ``serialize_writes`` has serialized."""
    offset = 0
    while offset < len(content):
        key_length, value_length, mod_revision = _WRITE_HEADER.unpack_from(content, offset)
        key_offset = offset + _WRITE_HEADER.size
        value_offset = key_offset + key_length
        offset = value_offset + value_length
        yield GuardedWrite(content[key_offset:value_offset], content[value_offset:offset], mod_revision)
