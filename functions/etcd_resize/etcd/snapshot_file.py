"""Parse etcd's snapshot format, in order to verify a snapshot and to read its users, keys and leases.

A snapshot is etcd's database, which is a bolt file, followed by its SHA-256 checksum (``Maintenance.Snapshot`` in
etcd's rpc.proto). The bolt bucket ``key`` contains every revision of every key, in the order of the revisions.

This module opens no files and no connections itself. Its readers raise Refused for content that is damaged.
"""

from __future__ import annotations

import hashlib
import json
import re
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import bolt
from etcd_resize.etcd.bolt import Database, ReadAt
from etcd_resize.model.etcd_options import MAX_REQUEST_LIMIT_BYTES
from etcd_resize.model.urls import parse_host

DIGEST_BYTES = hashlib.sha256().digest_size
_CHOOSE_ANOTHER_REMEDY = "choose another snapshot"
_SECTOR_BYTES = 512
_REQUIRED_BUCKETS = {b"key", b"meta", b"members", b"cluster"}
"""The buckets that every etcd 3 database has (``server/mvcc/buckets``)."""
_ROOT_ROLE = b"root"
"""The role that has all permissions."""
_VARINT = 0
"""Protobuf's wire type for integers. A field is identified by its tag, which consists of its number and its wire
type, so that a damaged record cannot give a field another type."""
_BYTES = 2
"""Protobuf's wire type for strings, bytes and nested messages."""
_MAX_VARINT_BITS = 64
# These are the tags of ``User`` in etcd's auth.proto.
_USER_NAME_TAG = 1 << 3 | _BYTES
_PASSWORD_TAG = 2 << 3 | _BYTES
_ROLES_TAG = 3 << 3 | _BYTES
# These are the tags of ``KeyValue`` in etcd's kv.proto.
_KEY_TAG = 1 << 3 | _BYTES
_CREATE_REVISION_TAG = 2 << 3 | _VARINT
_MOD_REVISION_TAG = 3 << 3 | _VARINT
_VERSION_TAG = 4 << 3 | _VARINT
_VALUE_TAG = 5 << 3 | _BYTES
_LEASE_TAG = 6 << 3 | _VARINT
_BLOB_TAG = 3 << 3 | _BYTES
"""The tag of the field of ``SnapshotResponse`` in etcd's rpc.proto that holds a chunk of the snapshot."""
_TTL_TAG = 2 << 3 | _VARINT
"""The tag of the field of ``Lease`` in etcd's lease.proto that holds the granted TTL in seconds."""
_REVISION_STRUCT = struct.Struct(">QcQ")
"""The layout of a key in the bucket ``key``: the revision, an underscore, and the index of the change within its
transaction."""
_MAX_REVISION = 2**63 - 1
_TOMBSTONE = b"t"
"""The suffix that marks a revision as a deletion."""
_TOMBSTONE_PATTERN = re.compile(rb"_\0\0\0\0.{4}t\n(?=[\x80-\xff]{0,3}[\0-\x7f])", re.DOTALL)
"""Matches the end of a deletion's revision and the tag of its key, if the length of a key follows."""
_REVISION_FIELDS_PATTERN = re.compile(rb"(?:[\x10\x18\x20][\x80-\xff]{0,9}[\0-\x7f])*")
"""Matches the three integers between the key and the value of a record."""
_LEASE_FIELD_PATTERN = re.compile(rb"\x30[\x80-\xff]{0,9}[\0-\x7f]\Z")
"""Matches the lease at the end of a record, and the end of a few values."""
_MAX_LEASE_FIELD_BYTES = 11
_COMPACTION_KEYS = b"finishedCompactRev", b"scheduledCompactRev"
_CHUNK_BYTES = 1024 * 1024
_AUTH_ENABLED = b"\1"
_ARCHIVE_FORMATS = (
    (rb"\x1f\x8b\x08", "a gzip file", "gzip -dc FILE > unpacked.db"),
    # pzstd begins its output with a skippable frame.
    (rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18", "a zstd file", "zstd -dc FILE > unpacked.db"),
    (rb"PK\x03\x04", "a zip archive", "unzip FILE"),
    (rb"(?s).{257}ustar", "a tar archive", "tar -xf FILE"),
)
"""The signature in the first sector, the description and the unpacking command of each format of backup tools."""
_DATABASE_FILE_REMEDY = (
    "only if it was copied from a stopped member, download it, run openssl dgst -sha256 -binary FILE >> FILE, and"
    " upload the result. It lacks the writes that this member had not applied. A checksum would hide that a copy from"
    " a running member is inconsistent, so save such a member with etcdctl snapshot save instead"
)


class Checksum:
    """The SHA-256 checksums of a snapshot's database and of its whole file, which are computed in a single pass."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()

    def update(self, data: bytes | memoryview) -> None:
        """Add the next bytes of the database."""
        self._digest.update(data)

    @property
    def trailer(self) -> bytes:
        """Return the checksum of the database, with which a snapshot file ends."""
        return self._digest.digest()

    @property
    def file_sha256(self) -> str:
        """Return the checksum of the database and its trailer in hexadecimal."""
        digest = self._digest.copy()
        digest.update(self.trailer)
        return digest.hexdigest()


def decode_snapshot_response(message: bytes) -> bytes:
    """Return the chunk of a snapshot in a serialized ``SnapshotResponse``, which is empty if the message has none.

    The protobuf library needs several times as long, because etcd3 requires its pure Python implementation.
    """
    return bytes(dict(_decode_protobuf_fields(message)).get(_BLOB_TAG, b""))


def is_valid_size(size: int) -> bool:
    """Return whether a file of ``size`` bytes can consist of a database, which has whole sectors, and its checksum."""
    return size % _SECTOR_BYTES == DIGEST_BYTES


def verify_stream(snapshot_chunks: Iterable[bytes], checksum: Checksum | None = None) -> Iterator[bytes]:
    """Yield the chunks of a snapshot unchanged, and raise Retryable at the end if its trailing checksum is wrong.

    Pass a new ``checksum`` to learn the checksum of the whole file.
    """
    checksum = checksum or Checksum()
    tail = b""
    size = 0
    for chunk in snapshot_chunks:
        size += len(chunk)
        tail += chunk
        checksum.update(memoryview(tail)[:-DIGEST_BYTES])
        tail = tail[-DIGEST_BYTES:]
        yield chunk
    if not is_valid_size(size) or tail != checksum.trailer:
        raise Retryable(f"the snapshot is incomplete or damaged: the sha256 of its {size} bytes is wrong")


@dataclass(frozen=True)
class SnapshotMetadata:
    """The metadata that is read from a snapshot file."""

    version: str = ""
    """The etcd storage version of the data, such as ``3.6.0``, or empty for versions before 3.6."""
    admins: tuple[str, ...] = ()
    """The users with the root role, or empty if authentication is disabled."""
    passwords: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The bcrypt hash of each admin's password, which is empty for a user without a password."""
    revision: int = 0
    """The revision of the last write."""
    members: tuple[str, ...] = ()
    """The members of the cluster that the snapshot was taken from, as ``name@host``."""


def recognize_other_backup_format(read: ReadAt, size: int) -> Refused | None:
    """Return a refusal that says how to make a snapshot of an archive or a member's database file, or else None.

    A database file must have all pages that its header counts, because a new checksum would hide a truncation.
    """
    first_sector = read(0, _SECTOR_BYTES) if size else b""
    for signature, description, command in _ARCHIVE_FORMATS:
        if re.match(signature, first_sector):
            return Refused(
                f"it looks like {description}, and not like a snapshot",
                f"download it, run {command}, and upload the snapshot that it contains",
            )

    if size % _SECTOR_BYTES:
        return None
    try:
        _open_complete_database(read, size)
    except Refused:
        return None
    return Refused(
        "it looks like a member's database file (member/snap/db), which lacks the checksum of a snapshot",
        _DATABASE_FILE_REMEDY,
    )


def open_snapshot(read: ReadAt, size: int) -> Database:
    """Open the database in a file of ``size`` bytes. Raise Refused if its headers are not those of a whole snapshot."""
    if refusal := recognize_other_backup_format(read, size):
        raise refusal
    if not is_valid_size(size):
        raise Refused(f"it is incomplete, or not a snapshot: it has {size} bytes", _CHOOSE_ANOTHER_REMEDY)
    return _open_complete_database(read, size - DIGEST_BYTES)


def _open_complete_database(read: ReadAt, size: int) -> Database:
    """Open the database in the first ``size`` bytes. Raise Refused unless it has all its pages and etcd's buckets."""
    database = Database(read, size)
    if _REQUIRED_BUCKETS - set(database.buckets):
        raise Refused("it is a database of another program", _CHOOSE_ANOTHER_REMEDY)
    return database


def read_snapshot_metadata(read: ReadAt, size: int) -> SnapshotMetadata:
    """Read the metadata of a snapshot. Raise Refused if the file of ``size`` bytes is not an etcd snapshot.

    This reads only small parts of the file. Use ``verify_stream`` to verify the whole file.
    """
    database = open_snapshot(read, size)
    meta = database.read_small_bucket(b"meta")
    passwords = tuple(_iter_admin_passwords(database)) if _is_auth_enabled(database) else ()
    members = database.read_small_bucket(b"members")

    return SnapshotMetadata(
        version=meta.get(b"storageVersion", b"").decode("ascii", "replace"),
        admins=tuple(name for name, _ in passwords),
        passwords=passwords,
        revision=_read_last_revision(database, meta),
        members=tuple(map(_format_stored_member, members.values())),
    )


def _iter_admin_passwords(database: Database) -> Iterator[tuple[str, str]]:
    """Yield the name and the password's hash of each user with the root role."""
    for entry in database.iter_entries(b"authUsers"):
        fields = _decode_protobuf_fields(entry.value)
        if (_USER_NAME_TAG, entry.key) not in fields:
            raise bolt.build_damage_error("the record of a user is invalid")

        if (_ROLES_TAG, _ROOT_ROLE) in fields:
            password_hash = dict(fields).get(_PASSWORD_TAG, b"")
            yield entry.key.decode(errors="replace"), password_hash.decode("ascii", "replace")


def _parse_compacted_revision(meta: Mapping[bytes, bytes]) -> int:
    """Return the revision of the last compaction, given the bucket ``meta``, or 0 if there was none."""
    return max(_parse_revision(meta.get(key, b"")) for key in _COMPACTION_KEYS)


def _read_last_revision(database: Database, meta: Mapping[bytes, bytes]) -> int:
    """Return the revision of the last write, or 0 if there was none.

    In older releases of etcd, a compaction removes the last change if that was a deletion. The compaction then has the
    only record of its revision.
    """
    return max(_parse_revision(database.find_last_key(b"key")), _parse_compacted_revision(meta))


def read_revision_range(read: ReadAt) -> tuple[int, int]:
    """Return the oldest and the newest revision at which etcd could read the keys of a snapshot.

    A new cluster has revision 1.
    """
    database = Database(read)
    meta = database.read_small_bucket(b"meta")
    return max(1, _parse_compacted_revision(meta)), max(1, _read_last_revision(database, meta))


def iter_keys_up_to_revision(read: ReadAt, revision: int) -> Iterator[tuple[bytes, bool]]:
    """Yield ``(key, is_deletion)`` for each change up to and including ``revision``, oldest first."""
    for entry in Database(read).iter_entries(b"key"):
        if _parse_revision(entry.key) > revision:
            return
        yield _parse_key(entry.value), len(entry.key) > _REVISION_STRUCT.size


def count_live_keys(changes: Iterable[tuple[bytes, bool]]) -> int:
    """Count the keys that exist after the changes that ``iter_keys_up_to_revision`` yields."""
    keys = set[bytes]()
    for key, is_deletion in changes:
        if is_deletion:
            keys.discard(key)
        else:
            keys.add(key)
    keys.discard(b"")  # A restore raises the revision with a record that has no key.
    return len(keys)


def iter_revision_sizes(read: ReadAt) -> Iterator[tuple[bytes, int, bool]]:
    """Yield ``(key, size in bytes, is_deletion)`` for each revision in a snapshot, oldest first."""
    for entry in Database(read).iter_entries(b"key"):
        yield (
            _parse_key(entry.value),
            len(entry.key) + len(entry.value),
            len(entry.key) > _REVISION_STRUCT.size,
        )


def iter_key_changes(read: ReadAt) -> Iterator[tuple[bytes, bytes | None, int]]:
    """Yield the key, the value and the lease ID of every revision, oldest first.

    The value is None for a deletion, and the lease ID is 0 for a key without a lease.
    """
    for entry in Database(read).iter_entries(b"key"):
        fields = dict(_decode_protobuf_fields(entry.value))
        value = None if len(entry.key) > _REVISION_STRUCT.size else fields.get(_VALUE_TAG, b"")
        yield fields.get(_KEY_TAG, b""), value, fields.get(_LEASE_TAG, 0)


def iter_changes(read: ReadAt) -> Iterator[tuple[int, bytes, int, bytes]]:
    """Yield the revision, the key, the record's offset and the record of every change, oldest first.

    The record is empty for a deletion.
    """
    for revision, record, offset in Database(read).iter_entries(b"key"):
        is_deletion = len(revision) > _REVISION_STRUCT.size
        yield _parse_revision(revision), _parse_key(record), offset, b"" if is_deletion else record


def search_deleted_keys(read: ReadAt) -> Iterator[bytes]:
    """Yield the key of every deletion in any order, and possibly other keys.

    This searches the raw bytes, which is much faster than reading the records. A match can be a part of a value.
    """
    database = Database(read)
    for offset in range(0, database.page_count * database.page_size, _CHUNK_BYTES):
        chunk = read(offset, _CHUNK_BYTES + _SECTOR_BYTES)
        for match in _TOMBSTONE_PATTERN.finditer(chunk):
            length, start = _decode_varint(chunk, match.end())
            if start + length <= len(chunk):
                yield chunk[start : start + length]
            elif length <= MAX_REQUEST_LIMIT_BYTES:
                yield read(offset + start, length)


def iter_key_history(read: ReadAt, key: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield each revision of one key with its value, oldest first. The value is empty for a deletion."""
    key_field = _encode_bytes_field(_KEY_TAG, key)
    for entry in Database(read).iter_entries(b"key", value_prefix=key_field):
        yield _parse_revision(entry.key), parse_value_and_lease(entry.value)[0]


def iter_record_locations(read: ReadAt, revision: int | None = None) -> Iterator[tuple[bytes, int, int]]:
    """Yield the key of every change, oldest first, with the offset and the length of its record in the file.

    ``revision`` is the last one to include. The length is 0 for a deletion. ``parse_value_and_lease`` parses a record.
    """
    for entry in Database(read).iter_entries(b"key"):
        if revision is not None and _parse_revision(entry.key) > revision:
            return
        is_deletion = len(entry.key) > _REVISION_STRUCT.size
        yield _parse_key(entry.value), entry.offset, 0 if is_deletion else len(entry.value)


def parse_value_and_lease(record: bytes) -> tuple[bytes, int]:
    """Return the value and the lease ID in the record of a revision. The ID is 0 for a key without a lease."""
    key_length, key_offset = _decode_varint(record, 1)
    skipped = _REVISION_FIELDS_PATTERN.match(record, min(key_offset + key_length, len(record)))
    fields = dict(_decode_protobuf_fields(record[skipped.end() :] if skipped else record))
    return fields.get(_VALUE_TAG, b""), fields.get(_LEASE_TAG, 0)


def has_lease(record: bytes) -> bool:
    """Return whether the record of a revision has a lease. That is its last field, so most records need no parsing."""
    may_have_lease = _LEASE_FIELD_PATTERN.search(record[-_MAX_LEASE_FIELD_BYTES:])
    return bool(may_have_lease and parse_value_and_lease(record)[1])


def read_lease_ttls(read: ReadAt) -> dict[int, int]:
    """Return the granted TTL of each lease in seconds, by lease ID."""
    return {
        int.from_bytes(entry.key, "big"): dict(_decode_protobuf_fields(entry.value)).get(_TTL_TAG, 0)
        for entry in Database(read).iter_entries(b"lease")
    }


def read_user_names(read: ReadAt) -> list[bytes]:
    """Return the names of all users, whether or not authentication is enabled."""
    return [entry.key for entry in Database(read).iter_entries(b"authUsers")]


def read_password_users(read: ReadAt) -> list[bytes] | None:
    """Return the names of the users that have a password, or None if authentication is disabled."""
    database = Database(read)
    if not _is_auth_enabled(database):
        return None
    return [
        entry.key
        for entry in database.iter_entries(b"authUsers")
        if dict(_decode_protobuf_fields(entry.value)).get(_PASSWORD_TAG)
    ]


def may_have_key_suffix(read: ReadAt, size: int, suffix: bytes) -> bool:
    """Return False if no key in the snapshot ends with ``suffix``.

    This searches the raw bytes, which is much faster than reading the keys. A match proves nothing, because it can
    be a part of a value, or of a deleted key.
    """
    pattern = suffix + _encode_varint(_CREATE_REVISION_TAG)  # This field follows the key.
    return any(
        pattern in read(offset, _CHUNK_BYTES + len(pattern)) for offset in range(0, size, _CHUNK_BYTES)
    )


def stream_edited_snapshot(
    read: ReadAt,
    revoked_leases: Collection[int],
    deletions: Iterable[bytes],
    puts: Mapping[bytes, bytes],
    checksum: Checksum | None = None,
) -> Iterator[bytes]:
    """Yield the chunks of a copy of the snapshot in which leases are revoked, and keys are deleted and created.

    ``deletions`` must include the keys of the revoked leases, and those keys of ``puts`` that exist. One additional
    revision deletes them, and the next creates the keys of ``puts``. Pass a new ``checksum`` to learn the checksum of
    the copy.
    """
    database = Database(read)
    revision = 1 + read_revision_range(read)[1]
    if revision >= _MAX_REVISION:
        raise bolt.build_damage_error("its revision is invalid")

    tombstones = [
        (_REVISION_STRUCT.pack(revision, b"_", number) + _TOMBSTONE, _encode_bytes_field(_KEY_TAG, key))
        for number, key in enumerate(sorted(deletions))
    ]
    revision += bool(tombstones)
    creations = [
        (_REVISION_STRUCT.pack(revision, b"_", number), _encode_new_key(key, puts[key], revision))
        for number, key in enumerate(sorted(puts))
    ]
    remaining = [
        (entry.key, entry.value)
        for entry in database.iter_entries(b"lease")
        if int.from_bytes(entry.key, "big") not in revoked_leases
    ]
    patch = bolt.build_patch(
        database, appended={b"key": tombstones + creations}, replaced={b"lease": remaining}
    )
    checksum = checksum or Checksum()
    for chunk in chain([patch.head], read_chunks(read, len(patch.head), patch.end), [patch.tail]):
        checksum.update(chunk)
        yield chunk
    yield checksum.trailer


def read_chunks(read: ReadAt, start: int, end: int) -> Iterator[bytes]:
    """Read the bytes of a file between two offsets in chunks."""
    return (read(offset, min(_CHUNK_BYTES, end - offset)) for offset in range(start, end, _CHUNK_BYTES))


def _parse_revision(encoded: bytes) -> int:
    """Return the revision with which a key of the bucket ``key`` begins, or 0 for empty bytes."""
    return int.from_bytes(encoded[:8], "big")


def _parse_key(record: bytes) -> bytes:
    """Return the key in the record of a revision, without decoding the other fields. The key is the first field."""
    length, offset = _decode_varint(record, 1)
    return record[offset : offset + length]


def _is_auth_enabled(database: Database) -> bool:
    return database.read_small_bucket(b"auth").get(b"authEnabled") == _AUTH_ENABLED


def _decode_protobuf_fields(message: bytes) -> list[tuple[int, Any]]:
    """Decode a protobuf message into pairs of tag and value.

    Only varints and length-delimited fields are supported, because etcd stores no other types.
    """
    fields = list[tuple[int, Any]]()
    offset = 0
    while offset < len(message):
        tag = message[offset]
        number, offset = _decode_varint(message, offset + 1)
        if tag & 7 == _VARINT:
            fields.append((tag, number))
        else:
            fields.append((tag, message[offset : offset + number]))
            offset += number
    return fields


def _encode_new_key(key: bytes, value: bytes, revision: int) -> bytes:
    """Encode the ``KeyValue`` of a key that is created in this revision, without a lease."""
    numbers = {_CREATE_REVISION_TAG: revision, _MOD_REVISION_TAG: revision, _VERSION_TAG: 1}
    return b"".join(
        [
            _encode_bytes_field(_KEY_TAG, key),
            *(_encode_varint(tag) + _encode_varint(number) for tag, number in numbers.items()),
            _encode_bytes_field(_VALUE_TAG, value),
        ]
    )


def _encode_bytes_field(tag: int, content: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    return _encode_varint(tag) + _encode_varint(len(content)) + content


def _encode_varint(value: int) -> bytes:
    """Encode a protobuf varint."""
    encoded = bytearray()
    while value >> 7:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*encoded, value])


def _format_stored_member(record: bytes) -> str:
    """Format a member's JSON record from the database as ``name@host``."""
    try:
        member = json.loads(record)
        urls = member.get("peerURLs") or [""]
        return f"{member.get('name', '')}@{parse_host(urls[0])}"
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        # An error with a cause would count as a failed call, and not as evidence about the file.
        raise bolt.build_damage_error("the record of a member is invalid") from None


def _decode_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Decode the protobuf varint at ``offset``, and return its value and the offset after it."""
    value = shift = 0
    while offset < len(data):
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:  # noqa: PLR2004 - the last byte of a varint
            break
        if shift > _MAX_VARINT_BITS:
            raise bolt.build_damage_error("a record has a number of more than 64 bits")
    return value, offset
