"""Read and patch bolt files, the format of etcd's database. This module opens no files itself.

A file starts with two meta pages, which are written alternately, and each has a checksum. The newer meta page
points to the root of a tree of pages, whose entries are the buckets. Each bucket is such a tree as well. A
transaction never overwrites a page of a tree. It writes new pages up to the root, and then a meta page.

Only the meta pages have checksums, and a file is often read before its own checksum is known. Every number in any
other page is therefore checked before it is used, and Refused is raised if bolt cannot have written it.

See ``db.go`` and ``page.go`` in https://github.com/etcd-io/bbolt.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO, NamedTuple, TypeVar

from etcd_resize.errors import Refused

HEAD_BYTES = 2 * 65_536
"""The size of the start of a file that contains both meta pages, for every page size of Linux from 4 to 64 KiB."""
_MAGIC = 0xED0CDAED
_VERSION = 2
_META_STRUCT = struct.Struct("<IIIIQQQQQ")
"""The layout of a meta page: magic, version, page size, flags, root page, root sequence, freelist, page count and
transaction ID."""
_NO_FREELIST = 2**64 - 1
"""The value that tells bolt to find the free pages itself when it opens the file. etcd always uses bolt in this
mode."""
_PAGE_HEADER = struct.Struct("<QHHI")
"""The layout of a page header: page number, flags, element count and overflow page count."""
_BRANCH_FLAG = 0x01
_LEAF_FLAG = 0x02
_META_FLAG = 0x04
_BRANCH_ELEMENT = struct.Struct("<IIQ")
"""The layout of a branch element: the position and the length of the child's first key, and the child's page number."""
_LEAF_ELEMENT = struct.Struct("<IIII")
"""The layout of a leaf element: flags, the position relative to the element, the key length and the value length."""
_BUCKET_FLAG = 0x01
_BUCKET_HEADER = struct.Struct("<QQ")
"""The layout of a bucket's value: root page and sequence. A bucket without a root page is inline, and its only page
follows this header."""
_META_PAGE_COUNT = 2
_BITMAP_BLOCK_PAGES = 256
_MAX_SMALL_BUCKET_BYTES = 1024 * 1024
"""Far more than etcd stores in the list of its buckets, or in a bucket of its own settings."""
_FANOUT = 64
"""The maximum number of elements in a page that this module writes. An oversized page overflows into the following
pages."""

ReadAt = Callable[[int, int], bytes]
"""A function that reads a number of bytes from an offset in a file. It returns fewer bytes at the end of the file."""
KeyValuePairs = Sequence[tuple[bytes, bytes]]
"""Keys and their values, in ascending order of the keys."""
_Children = list[tuple[bytes, int]]
"""The first key and the page number of each page in a row of sibling pages."""
_T = TypeVar("_T")


@contextmanager
def open_mmap_reader(file: IO[bytes]) -> Iterator[ReadAt]:
    """Memory-map a file, and yield a function that reads a range of bytes from it.

    The file is flushed first. It may be larger than the available memory.
    """
    file.flush()
    if not os.fstat(file.fileno()).st_size:  # An empty file cannot be mapped.
        yield lambda _offset, _length: b""
        return

    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        yield lambda offset, length: content[offset : offset + length]


def build_damage_error(evidence: str) -> Refused:
    """Return the error for content that neither bolt nor etcd can have written."""
    return Refused(f"it is damaged: {evidence}", "choose another snapshot")


class Entry(NamedTuple):
    """A key and its value in a bucket."""

    key: bytes
    value: bytes
    offset: int
    """The offset of the value in the file."""


class Database:
    """A read-only view of the buckets in a bolt file. It raises Refused for any other file, and for damage."""

    def __init__(self, read: ReadAt, size: int | None = None) -> None:
        """Read the list of buckets. If the ``size`` of the file is given, first check that it has all its pages."""
        self.read = read
        head = read(0, HEAD_BYTES) if size != 0 else b""  # S3 rejects every range of an empty object.
        self.page_size, root, self.page_count, self.transaction_id = _parse_newest_meta(head)

        expected_size = self.page_count * self.page_size
        if size is not None and size < expected_size:
            raise Refused(
                f"it is incomplete: it has {size} of {expected_size} bytes", "choose another snapshot"
            )

        self.buckets = {entry.key: entry for entry in _limit_size(self._iter_tree_entries(root))}

    def get_root_page(self, bucket: bytes) -> int:
        """Return the number of a bucket's root page, or 0 if the bucket is inline or does not exist."""
        value = self.buckets[bucket].value if bucket in self.buckets else b""
        return int(_BUCKET_HEADER.unpack_from(value.ljust(_BUCKET_HEADER.size, b"\0"))[0])

    def iter_entries(self, bucket: bytes, value_prefix: bytes = b"") -> Iterator[Entry]:
        """Yield the entries of a bucket whose values have this prefix, or nothing if the bucket does not exist."""
        if root := self.get_root_page(bucket):
            yield from self._iter_tree_entries(root, value_prefix)
        elif (inline := self.buckets.get(bucket)) and (page := inline.value[_BUCKET_HEADER.size :]):
            yield from _parse_leaf_entries(page, inline.offset + _BUCKET_HEADER.size, value_prefix)

    def read_small_bucket(self, bucket: bytes) -> dict[bytes, bytes]:
        """Return the keys and values of a bucket that clients cannot fill."""
        return {entry.key: entry.value for entry in _limit_size(self.iter_entries(bucket))}

    def find_last_key(self, bucket: bytes) -> bytes:
        """Return the last key of a bucket without reading the whole bucket, or empty bytes if it has no keys."""
        page_number = self.get_root_page(bucket)
        if not page_number:
            return max((entry.key for entry in self.iter_entries(bucket)), default=b"")

        visited = dict[int, int]()
        while True:
            _record_visit(page_number, visited)
            children, entries = self.read_page(page_number)
            if not children:
                return max((entry.key for entry in entries), default=b"")
            page_number = children[-1][1]

    def read_page(self, page_number: int, value_prefix: bytes = b"") -> tuple[_Children, Iterator[Entry]]:
        """Read a page of the B+ tree, and return its child pages and its entries.

        A branch page has only children, and a leaf page has only entries. ``value_prefix`` selects among them.
        """
        if not _META_PAGE_COUNT <= page_number < self.page_count:
            raise build_damage_error(f"it has no page {page_number}")

        offset = page_number * self.page_size
        page = self.read(offset, self.page_size)
        flags, count, overflow = _parse_page_header(page)
        is_tree_page = flags == _LEAF_FLAG or (flags == _BRANCH_FLAG and count > 0)
        if not is_tree_page or page_number + overflow >= self.page_count:
            raise build_damage_error(f"the header of its page {page_number} is invalid")

        if overflow:
            page = self._read_overflow(page, offset, (overflow + 1) * self.page_size)
        if flags == _BRANCH_FLAG:
            return _parse_branch_children(page), iter(())
        return [], _parse_leaf_entries(page, offset, value_prefix)

    def _read_overflow(self, page: bytes, offset: int, max_length: int) -> bytes:
        """Extend an oversized page up to the end of its last element.

        The header and that element must agree on the length, so that one wrong number cannot cause a huge read.
        """
        flags, count, _ = _parse_page_header(page)
        if not count:
            return page

        def extend(content: bytes, length: int) -> bytes:
            if length > max_length:
                raise build_damage_error("an element lies outside its page")
            if length <= len(content):
                return content
            return content + self.read(offset + len(content), length - len(content))

        page = extend(page, _PAGE_HEADER.size + count * _LEAF_ELEMENT.size)
        last_element = _get_element_offsets(page)[-1]
        if flags == _BRANCH_FLAG:
            lengths = _BRANCH_ELEMENT.unpack_from(page, last_element)[:2]
        else:
            lengths = _LEAF_ELEMENT.unpack_from(page, last_element)[1:]
        return extend(page, last_element + sum(lengths))

    def _iter_tree_entries(self, root: int, value_prefix: bytes = b"") -> Iterator[Entry]:
        """Yield the entries of all leaf pages under the page ``root``, in the order of their keys."""
        pending = [root]
        visited = dict[int, int]()
        while pending:
            page_number = pending.pop()
            _record_visit(page_number, visited)
            children, entries = self.read_page(page_number, value_prefix)
            pending += [child for _, child in reversed(children)]
            yield from entries


@dataclass(frozen=True)
class Patch:
    """A change to a file. The new file consists of ``head``, the old bytes from there up to ``end``, and ``tail``."""

    head: bytes
    end: int
    tail: bytes


def build_patch(
    database: Database, appended: Mapping[bytes, KeyValuePairs], replaced: Mapping[bytes, KeyValuePairs]
) -> Patch:
    """Build a patch that applies one transaction to the database.

    ``appended`` contains the entries to add after the last key of each bucket. ``replaced`` contains the complete
    new contents of each bucket that is overwritten.
    """
    writer = _PageWriter(database)
    roots = {
        bucket: writer.write_branches_up_to_root(writer.write_leaves(pairs))
        for bucket, pairs in replaced.items()
    }
    for bucket, pairs in appended.items():
        if root := database.get_root_page(bucket):
            roots[bucket] = writer.write_branches_up_to_root(writer.append_entries(root, pairs))
        else:
            inline = [(entry.key, entry.value) for entry in database.iter_entries(bucket)]
            roots[bucket] = writer.write_branches_up_to_root(writer.write_leaves([*inline, *pairs]))

    buckets = {name: entry.value for name, entry in database.buckets.items()}
    buckets |= {name: _BUCKET_HEADER.pack(root, 0) for name, root in roots.items()}
    root = writer.write_branches_up_to_root(writer.write_leaves(sorted(buckets.items()), _BUCKET_FLAG))

    page_size = database.page_size
    head = b""
    for number in (0, 1):  # bolt stores a transaction in the meta page with its ID modulo 2.
        transaction = 2 * (database.transaction_id // 2 + 1) + number
        meta = _META_STRUCT.pack(
            _MAGIC, _VERSION, page_size, 0, root, 0, _NO_FREELIST, writer.page_count, transaction
        )
        head += (_PAGE_HEADER.pack(number, _META_FLAG, 0, 0) + meta + _compute_checksum(meta)).ljust(
            page_size, b"\0"
        )

    return Patch(head, database.page_count * page_size, bytes(writer.tail))


class _PageWriter:
    """A writer that appends new pages after the last page of a database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.page_count = database.page_count
        self.tail = bytearray()

    def append_entries(self, page_number: int, pairs: KeyValuePairs) -> _Children:
        """Append entries to the subtree whose root is ``page_number``, by writing new copies of the changed pages.

        Returns the new pages that replace that root. All leaves stay at the same depth, which bolt relies on.
        """
        children, entries = self._database.read_page(page_number)
        if children:
            return self._write_branches([*children[:-1], *self.append_entries(children[-1][1], pairs)])
        return self.write_leaves([*((entry.key, entry.value) for entry in entries), *pairs])

    def write_branches_up_to_root(self, level: _Children) -> int:
        """Build the upper levels of a B+ tree above the pages in ``level``, and return the root's page number."""
        while len(level) > 1:
            level = self._write_branches(level)
        return level[0][1]

    def write_leaves(self, pairs: KeyValuePairs, flags: int = 0) -> _Children:
        """Write the entries to one or more leaf pages, and return these pages."""
        level = _Children()
        for part in _split_into_page_groups(pairs):
            headers = b""
            content = b""
            for index, (key, value) in enumerate(part):
                position = (len(part) - index) * _LEAF_ELEMENT.size + len(content)
                headers += _LEAF_ELEMENT.pack(flags, position, len(key), len(value))
                content += key + value
            level.append(
                (part[0][0] if part else b"", self._write_page(_LEAF_FLAG, len(part), headers + content))
            )
        return level

    def _write_branches(self, children: _Children) -> _Children:
        level = _Children()
        for part in _split_into_page_groups(children):
            headers = b""
            content = b""
            for index, (key, child) in enumerate(part):
                headers += _BRANCH_ELEMENT.pack(
                    (len(part) - index) * _BRANCH_ELEMENT.size + len(content), len(key), child
                )
                content += key
            level.append((part[0][0], self._write_page(_BRANCH_FLAG, len(part), headers + content)))
        return level

    def _write_page(self, flags: int, count: int, body: bytes) -> int:
        page_number = self.page_count
        page_size = self._database.page_size
        overflow = (_PAGE_HEADER.size + len(body) - 1) // page_size
        self.tail += (_PAGE_HEADER.pack(page_number, flags, count, overflow) + body).ljust(
            (overflow + 1) * page_size, b"\0"
        )
        self.page_count += overflow + 1
        return page_number


def _split_into_page_groups(elements: Sequence[_T]) -> list[Sequence[_T]]:
    """Split the elements into groups of about equal size, with at most ``_FANOUT`` elements in each group.

    The sizes are balanced because bolt panics on a branch page with only one child.
    """
    count = max(1, -(-len(elements) // _FANOUT))
    return [
        elements[len(elements) * part // count : len(elements) * (part + 1) // count] for part in range(count)
    ]


def _parse_newest_meta(head: bytes) -> tuple[int, int, int, int]:
    """Return the page size, root page, page count and transaction ID from the newest valid meta page."""
    metas = []
    for start in (0, *(1 << power for power in range(12, 17))):
        meta = head[start + _PAGE_HEADER.size : start + _PAGE_HEADER.size + _META_STRUCT.size]
        if len(meta) == _META_STRUCT.size and head.startswith(
            _compute_checksum(meta), start + _PAGE_HEADER.size + _META_STRUCT.size
        ):
            magic, version, page_size, _, root, _, _, pages, transaction = _META_STRUCT.unpack(meta)
            if (magic, version) == (_MAGIC, _VERSION) and page_size and start in {0, page_size}:
                metas.append((transaction, (page_size, root, pages, transaction)))
    if not metas:
        raise Refused("it is not a snapshot of etcd", "choose another snapshot")
    return max(metas)[1]


def _record_visit(page_number: int, visited: dict[int, int]) -> None:
    """Add a page to those that a walk through a tree has visited, and raise Refused if it is among them.

    ``visited`` is a sparse bitmap, because a set would need megabytes for each walk through a large database.
    """
    block, bit = divmod(page_number, _BITMAP_BLOCK_PAGES)
    bits = visited.get(block, 0)
    if bits >> bit & 1:
        raise build_damage_error(f"its page {page_number} has more than one parent")
    visited[block] = bits | 1 << bit


def _limit_size(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries of a small tree, and raise Refused if a wrong page number has led into a large one."""
    size = 0
    for entry in entries:
        size += _LEAF_ELEMENT.size + len(entry.key) + len(entry.value)
        if size > _MAX_SMALL_BUCKET_BYTES:
            raise build_damage_error("its metadata is too large")
        yield entry


def _parse_page_header(page: bytes) -> tuple[int, int, int]:
    """Return the flags, the element count and the overflow page count of a page."""
    if len(page) < _PAGE_HEADER.size:
        raise build_damage_error("a page is incomplete")
    _, flags, count, overflow = _PAGE_HEADER.unpack_from(page)
    return flags, count, overflow


def _get_element_offsets(page: bytes) -> range:
    """Return the offsets of a page's element headers, which have the same size in branches and in leaves."""
    _, count, _ = _parse_page_header(page)
    end = _PAGE_HEADER.size + count * _LEAF_ELEMENT.size
    if end > len(page):
        raise build_damage_error("an element lies outside its page")
    return range(_PAGE_HEADER.size, end, _LEAF_ELEMENT.size)


def _parse_branch_children(page: bytes) -> _Children:
    """Return the children of a branch page."""
    children = _Children()
    element_offsets = _get_element_offsets(page)
    end = element_offsets.stop
    for element_offset in element_offsets:
        position, key_length, child = _BRANCH_ELEMENT.unpack_from(page, element_offset)
        key_offset = element_offset + position
        if key_offset < end or key_offset + key_length > len(page):
            raise build_damage_error("an element overlaps another, or lies outside its page")

        end = key_offset + key_length
        children.append((page[key_offset:end], child))
    return children


def _parse_leaf_entries(page: bytes, page_offset: int, value_prefix: bytes) -> Iterator[Entry]:
    """Yield a leaf page's entries whose values have this prefix. ``page_offset`` is the page's position in the file."""
    if value_prefix not in page:  # This is much faster than parsing the page.
        return

    element_offsets = _get_element_offsets(page)
    end = element_offsets.stop
    for element_offset in element_offsets:
        _, position, key_length, value_length = _LEAF_ELEMENT.unpack_from(page, element_offset)
        key_offset = element_offset + position
        value_offset = key_offset + key_length
        if key_offset < end or value_offset + value_length > len(page):
            raise build_damage_error("an element overlaps another, or lies outside its page")

        end = value_offset + value_length
        if not value_prefix or page.startswith(value_prefix, value_offset, end):
            yield Entry(page[key_offset:value_offset], page[value_offset:end], page_offset + value_offset)


def _compute_checksum(meta: bytes) -> bytes:
    """Compute the 64-bit FNV-1a hash that bolt uses as the checksum of a meta page."""
    value = 0xCBF29CE484222325
    for byte in meta:
        value = ((value ^ byte) * 0x100000001B3) & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(8, "little")
