"""The format of etcd's snapshots: whether one is complete, and which users, keys and leases it has. PURE.

A snapshot is etcd's database, a bolt file, and the sha256 of it behind that (``Maintenance.Snapshot`` of etcd's
rpc.proto). The bucket ``key`` has each revision of each key, in the order of the revisions.
"""

from __future__ import annotations

import hashlib
import json
import struct
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, BinaryIO

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import bolt
from etcd_resize.etcd.bolt import Database, Entry, Read
from etcd_resize.model.membership import host_of

DIGEST_BYTES = hashlib.sha256().digest_size
_OTHER = "choose another snapshot"
_SECTOR = 512
_BUCKETS = {b"key", b"meta", b"members", b"cluster"}
"""Buckets that every database of etcd 3 has (``server/mvcc/buckets``)."""
_ADMIN = b"root"
"""The role that may do everything."""
_PASSWORD, _ROLES = 2, 3
"""The fields of a ``User`` in etcd's auth.proto."""
_KEY, _VALUE, _LEASE = 1, 5, 6
"""The fields of a ``KeyValue`` in etcd's kv.proto."""
_TTL = 2
"""The field of a ``Lease`` in etcd's lease.proto with the seconds for which it was granted."""
_REVISION = struct.Struct(">QcQ")
"""A key of the bucket ``key``: the revision, an underscore, and the number of the change in its transaction."""
_TOMBSTONE = b"t"
"""This stands behind the revision of a deletion."""
_COMPACTIONS = b"finishedCompactRev", b"scheduledCompactRev"
_CHUNK_BYTES = 1024 * 1024
_ON, _OFF = b"\1", b"\0"


def verified(parts: Iterable[bytes]) -> Iterator[bytes]:
    """The chunks as they come. Raises Retryable after the last one if the sha256 at their end is wrong."""
    digest, held, size = hashlib.sha256(), b"", 0
    for chunk in parts:
        size += len(chunk)
        held += chunk
        digest.update(held[:-DIGEST_BYTES])
        held = held[-DIGEST_BYTES:]
        yield chunk
    if size % _SECTOR != DIGEST_BYTES or held != digest.digest():
        raise Retryable(f"the snapshot is incomplete or damaged: the sha256 of its {size} bytes is wrong")


@dataclass(frozen=True)
class Described:
    """The properties that a snapshot contains."""

    version: str = ""
    """Version of etcd that the data is for, like ``3.6.0``; empty before 3.6."""
    admins: tuple[str, ...] = ()
    """Users with the role root; empty if etcd's authentication is disabled."""
    passwords: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The bcrypt hash of each of these users' passwords; empty for a user without a password."""
    revision: int = 0
    """Revision of the last write."""
    members: tuple[str, ...] = ()
    """Members of the cluster that it was taken of, as ``name@host``."""


def describe(read: Read, size: int) -> Described:
    """Raise Refused unless a file of ``size`` bytes is a snapshot of etcd. ``read`` reads it.

    This reads only small parts. ``verified`` checks the whole file.
    """
    if size % _SECTOR != DIGEST_BYTES:
        raise Refused(f"it is incomplete, or not a snapshot: it has {size} bytes", _OTHER)
    database = Database(read)
    if (needed := database.pages * database.page_size) > size - DIGEST_BYTES:
        raise Refused(f"it is incomplete: it has {size - DIGEST_BYTES} of {needed} bytes", _OTHER)
    if _BUCKETS - set(database.buckets):
        raise Refused("it is a database of another program", _OTHER)
    version = {entry.key: entry.value for entry in database.entries(b"meta")}.get(b"storageVersion", b"")
    users = {
        entry.key.decode(errors="replace"): _fields(entry.value)
        for entry in (database.entries(b"authUsers") if _enabled(database) else ())
    }
    admins = [name for name, user in users.items() if (_ROLES, _ADMIN) in user]
    passwords = tuple(
        (name, dict(users[name]).get(_PASSWORD, b"").decode("ascii", "replace")) for name in admins
    )
    members = tuple(_member(entry.value) for entry in database.entries(b"members"))
    last = database.last_key(b"key")[:8]
    return Described(
        version.decode("ascii", "replace"), tuple(admins), passwords, int.from_bytes(last, "big"), members
    )


def revisions(read: Read) -> Iterator[tuple[bytes, int, bool]]:
    """All revisions in the database, the oldest first: the key, the size in bytes, and whether it deletes the key."""
    for entry in Database(read).entries(b"key"):
        length, at = _varint(entry.value, 1)  # the key is the first field
        yield (
            entry.value[at : at + length],
            len(entry.key) + len(entry.value),
            len(entry.key) > _REVISION.size,
        )


def changes(read: Read) -> Iterator[tuple[bytes, bytes | None, int]]:
    """The same revisions: the key, its value or None for a deletion, and the ID of its lease or 0."""
    for entry in Database(read).entries(b"key"):
        fields = dict(_fields(entry.value))
        value = None if len(entry.key) > _REVISION.size else fields.get(_VALUE, b"")
        yield fields.get(_KEY, b""), value, fields.get(_LEASE, 0)


def leases(read: Read) -> dict[int, int]:
    """The seconds for which each lease was granted, by its ID."""
    return {
        int.from_bytes(entry.key, "big"): dict(_fields(entry.value)).get(_TTL, 0)
        for entry in Database(read).entries(b"lease")
    }


def without(read: Read, revoked: Collection[int], keys: Iterable[bytes]) -> Iterator[bytes]:
    """The snapshot after these leases were revoked, in chunks. As in etcd, one more revision deletes their ``keys``."""
    database = Database(read)
    compacted = (entry.value for entry in database.entries(b"meta") if entry.key in _COMPACTIONS)
    revision = 1 + max(int.from_bytes(last[:8], "big") for last in (database.last_key(b"key"), *compacted))
    tombstones = [
        (_REVISION.pack(revision, b"_", number) + _TOMBSTONE, _with_length(_KEY, key))
        for number, key in enumerate(sorted(keys))
    ]
    remaining = [
        (entry.key, entry.value)
        for entry in database.entries(b"lease")
        if int.from_bytes(entry.key, "big") not in revoked
    ]
    patch = bolt.patch(database, appended={b"key": tombstones}, replaced={b"lease": remaining})
    digest = hashlib.sha256()
    for chunk in chain([patch.head], chunks(read, len(patch.head), patch.end), [patch.tail]):
        digest.update(chunk)
        yield chunk
    yield digest.digest()


def chunks(read: Read, start: int, end: int) -> Iterator[bytes]:
    """The bytes of a file between two offsets."""
    return (read(at, min(_CHUNK_BYTES, end - at)) for at in range(start, end, _CHUNK_BYTES))


def disable_users(file: BinaryIO) -> None:
    """Let an etcd that starts on this database ask for no user. The keys stay as they are."""

    def read(offset: int, length: int) -> bytes:
        file.seek(offset)
        return file.read(length)

    if enabled := _enabled(Database(read)):
        file.seek(enabled.at)
        file.write(_OFF)


def _enabled(database: Database) -> Entry | None:
    """The entry by which etcd asks for users; None if it does not."""
    return next(
        (entry for entry in database.entries(b"auth") if entry.key == b"authEnabled" and entry.value == _ON),
        None,
    )


def _fields(message: bytes) -> list[tuple[int, Any]]:
    """The fields of a message of protobuf by their numbers. etcd stores only numbers, and bytes with a length."""
    fields, at = list[tuple[int, Any]](), 0
    while at < len(message):
        tag = message[at]
        number, at = _varint(message, at + 1)
        if tag & 7:
            fields.append((tag >> 3, message[at : at + number]))
            at += number
        else:
            fields.append((tag >> 3, number))
    return fields


def _with_length(number: int, content: bytes) -> bytes:
    """A field of protobuf with these bytes."""
    encoded, length = bytearray([number << 3 | 2]), len(content)
    while length >> 7:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*encoded, length]) + content


def _member(stored: bytes) -> str:
    """A member's name and host."""
    member = json.loads(stored)
    urls = member.get("peerURLs") or [""]
    return f"{member.get('name', '')}@{host_of(urls[0])}"


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """A number of protobuf, and where it ends."""
    value = shift = 0
    while at < len(data):
        byte, at = data[at], at + 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:  # noqa: PLR2004 - the last byte of a number
            break
    return value, at
