"""Build snapshots like those that etcd sends: a bolt database of four pages, followed by its SHA-256 checksum."""

from __future__ import annotations

import hashlib
import struct

PAGE_BYTES = 4096


def compute_fnv1a(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = ((value ^ byte) * 0x100000001B3) % 2**64
    return value


def build_meta_page(number: int, transaction: int, root: int, pages: int) -> bytes:
    body = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, PAGE_BYTES, 0, root, 0, 2, pages, transaction)
    page = struct.pack("<QHHI", number, 0x04, 0, 0) + body + struct.pack("<Q", compute_fnv1a(body))
    return page.ljust(PAGE_BYTES, b"\0")


def build_leaf_page(number: int, elements: dict[bytes, bytes]) -> bytes:
    """Build a leaf page as bolt writes it: first a header for each element, and then each key with its value."""
    headers, contents = b"", b""
    for index, (key, value) in enumerate(elements.items()):
        position = (len(elements) - index) * 16 + len(contents)
        headers += struct.pack("<IIII", 1, position, len(key), len(value))
        contents += key + value
    return struct.pack("<QHHI", number, 0x02, len(elements), 0) + headers + contents


def _build_key_bucket(keys: dict[bytes, bytes]) -> bytes:
    """Build an inline bucket with one revision for each key. A record has the protobuf fields 1 and 5."""
    records = {
        struct.pack(">QcQ", revision, b"_", 0): b"\x0a%c%b\x2a%c%b" % (len(key), key, len(value), value)
        for revision, (key, value) in enumerate(keys.items(), 2)
    }
    return struct.pack("<QQ", 0, 0) + build_leaf_page(0, records)


def build_snapshot(
    buckets: tuple[bytes, ...] = (b"alarm", b"cluster", b"key", b"members", b"meta"),
    version: bytes = b"",
    *,
    inline: bool = True,
    keys: dict[bytes, bytes] | None = None,
) -> bytes:
    """Build a database of four pages, followed by its checksum. The second of its two meta pages is the newer.

    ``version`` is the storage version, which etcd writes since 3.6. It is stored in the root page if ``inline`` is
    true, and otherwise in page 2. Each of the ``keys`` and their values must be shorter than 128 bytes.
    """
    version_page = build_leaf_page(0 if inline else 2, {b"storageVersion": version} if version else {})
    meta_bucket = struct.pack("<QQ", 0, 0) + version_page if inline else struct.pack("<QQ", 2, 0)
    old, new = build_meta_page(0, 1, root=2, pages=4), build_meta_page(1, 2, root=3, pages=4)
    contents = {b"meta": meta_bucket, b"key": _build_key_bucket(keys) if keys else b""}
    root = build_leaf_page(3, {bucket: contents.get(bucket, b"") for bucket in buckets})
    database = old + new + version_page.ljust(PAGE_BYTES, b"\0") + root.ljust(PAGE_BYTES, b"\0")
    return database + hashlib.sha256(database).digest()
