"""The file format of etcd's database, bolt (https://github.com/etcd-io/bbolt, ``db.go`` and ``page.go``). PURE.

A file starts with two meta pages that take turns, each with a checksum. The newer one names the root of a tree of
pages, whose entries are the buckets. Each bucket is such a tree, too. A change never overwrites a page of a tree: it
writes new pages up to the root, and then a meta page.
"""

from __future__ import annotations

import mmap
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO, NamedTuple, TypeVar

from etcd_resize.errors import Refused

HEAD_BYTES = 2 * 65_536
"""Both meta pages are in these bytes, for each page size that Linux has, 4 to 64 KiB."""
_MAGIC, _VERSION = 0xED0CDAED, 2
_META = struct.Struct("<IIIIQQQQQ")
"""magic, version, page size, flags, root page, root sequence, freelist, number of pages, transaction."""
_NO_FREELIST = 2**64 - 1
"""bolt then finds the free pages itself, when it opens the file. etcd always runs it that way."""
_PAGE = struct.Struct("<QHHI")
"""Number, flags, count, overflow."""
_BRANCH_FLAG, _LEAF_FLAG, _META_FLAG = 0x01, 0x02, 0x04
_BRANCH = struct.Struct("<IIQ")
"""Position of the first key, its length, and the page below."""
_ELEMENT = struct.Struct("<IIII")
"""Flags, position from the element itself, length of the key, length of the value."""
_IS_BUCKET = 0x01
_BUCKET = struct.Struct("<QQ")
"""Root page and sequence, as a bucket's value; one without a root page has its only page behind that."""
_FANOUT = 64
"""The most elements of a page that is written here. A page that is too large takes the following ones, too."""

Read = Callable[[int, int], bytes]
"""Reads bytes of a file, from an offset and so many; fewer at the end of the file."""
Pairs = Sequence[tuple[bytes, bytes]]
"""Keys with their values, in ascending order."""
_Children = list[tuple[bytes, int]]
"""The first key and the number of pages that lie side by side."""
_T = TypeVar("_T")


@contextmanager
def mapped(file: IO[bytes]) -> Iterator[Read]:
    """Reads a file that may be larger than the memory, with all that was written to it."""
    file.flush()
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        yield lambda offset, length: content[offset : offset + length]


class Entry(NamedTuple):
    """A key with its value."""

    key: bytes
    value: bytes
    at: int
    """Offset of the value in the file."""


class Database:
    """The buckets of a bolt file. Raises Refused for another file."""

    def __init__(self, read: Read) -> None:
        self.read = read
        self.page_size, root, self.pages, self.transaction = _newest_meta(read(0, HEAD_BYTES))
        self.buckets = {entry.key: entry for entry in self._tree(root)}

    def root(self, bucket: bytes) -> int:
        """The root page of a bucket; 0 if it is inline, or does not exist."""
        value = self.buckets[bucket].value if bucket in self.buckets else b""
        return int(_BUCKET.unpack_from(value.ljust(_BUCKET.size, b"\0"))[0])

    def entries(self, bucket: bytes) -> Iterator[Entry]:
        """All keys of a bucket; nothing if there is no such bucket."""
        if root := self.root(bucket):
            yield from self._tree(root)
        elif inline := self.buckets.get(bucket):
            yield from _elements(inline.value[_BUCKET.size :], inline.at + _BUCKET.size)

    def last_key(self, bucket: bytes) -> bytes:
        """The last key of a bucket, which may be too large to read; empty if there is none."""
        number = self.root(bucket)
        while number and (children := self.node(number)[0]):
            number = children[-1][1]
        entries = self._tree(number) if number else self.entries(bucket)
        return max((entry.key for entry in entries), default=b"")

    def node(self, number: int) -> tuple[_Children, Iterator[Entry]]:
        """The children of a branch page, or the entries of a leaf page."""
        at = number * self.page_size
        page = self.read(at, self.page_size).ljust(_PAGE.size, b"\0")
        _, flags, count, overflow = _PAGE.unpack_from(page)
        if overflow and flags in {_BRANCH_FLAG, _LEAF_FLAG}:
            page += self.read(at + len(page), overflow * self.page_size)
        children = _Children()
        for start in _headers(page, count if flags == _BRANCH_FLAG else 0):
            position, length, child = _BRANCH.unpack_from(page, start)
            children.append((page[start + position : start + position + length], child))
        return children, _elements(page, at)

    def _tree(self, root: int) -> Iterator[Entry]:
        waiting, visited = [root], set[int]()
        while waiting:
            number = waiting.pop()
            if number not in visited:  # only a damaged file leads in a circle
                visited.add(number)
                children, entries = self.node(number)
                waiting += [child for _, child in reversed(children)]
                yield from entries


@dataclass(frozen=True)
class Patch:
    """The changed file is ``head``, the old file from there up to the offset ``end``, and ``tail``."""

    head: bytes
    end: int
    tail: bytes


def patch(database: Database, appended: Mapping[bytes, Pairs], replaced: Mapping[bytes, Pairs]) -> Patch:
    """One transaction. ``appended``: keys behind the last one of each bucket. ``replaced``: all keys of each bucket."""
    writer = _Writer(database)
    roots = {bucket: writer.root(writer.leaves(pairs)) for bucket, pairs in replaced.items()}
    for bucket, pairs in appended.items():
        if root := database.root(bucket):
            roots[bucket] = writer.root(writer.append(root, pairs))
        else:
            inline = [(entry.key, entry.value) for entry in database.entries(bucket)]
            roots[bucket] = writer.root(writer.leaves([*inline, *pairs]))
    buckets = {name: entry.value for name, entry in database.buckets.items()}
    buckets |= {name: _BUCKET.pack(root, 0) for name, root in roots.items()}
    root = writer.root(writer.leaves(sorted(buckets.items()), _IS_BUCKET))
    size, head = database.page_size, b""
    for number in (0, 1):  # bolt writes the meta page of a transaction at its number modulo 2
        transaction = 2 * (database.transaction // 2 + 1) + number
        meta = _META.pack(_MAGIC, _VERSION, size, 0, root, 0, _NO_FREELIST, writer.pages, transaction)
        head += (_PAGE.pack(number, _META_FLAG, 0, 0) + meta + _checksum(meta)).ljust(size, b"\0")
    return Patch(head, database.pages * size, bytes(writer.tail))


class _Writer:
    """New pages behind the last one of a database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.pages = database.pages
        self.tail = bytearray()

    def append(self, number: int, pairs: Pairs) -> _Children:
        """The pages that replace this one. All leaves stay at the same depth, on which bolt relies."""
        children, entries = self._database.node(number)
        if children:
            return self._branches([*children[:-1], *self.append(children[-1][1], pairs)])
        return self.leaves([*((entry.key, entry.value) for entry in entries), *pairs])

    def root(self, level: _Children) -> int:
        """The one page above these."""
        while len(level) > 1:
            level = self._branches(level)
        return level[0][1]

    def leaves(self, pairs: Pairs, flags: int = 0) -> _Children:
        """Write leaf pages, at least one."""
        level = _Children()
        for part in _parts(pairs):
            headers, content = b"", b""
            for index, (key, value) in enumerate(part):
                position = (len(part) - index) * _ELEMENT.size + len(content)
                headers += _ELEMENT.pack(flags, position, len(key), len(value))
                content += key + value
            level.append((part[0][0] if part else b"", self._page(_LEAF_FLAG, len(part), headers + content)))
        return level

    def _branches(self, children: _Children) -> _Children:
        level = _Children()
        for part in _parts(children):
            headers, content = b"", b""
            for index, (key, child) in enumerate(part):
                headers += _BRANCH.pack((len(part) - index) * _BRANCH.size + len(content), len(key), child)
                content += key
            level.append((part[0][0], self._page(_BRANCH_FLAG, len(part), headers + content)))
        return level

    def _page(self, flags: int, count: int, body: bytes) -> int:
        number, size = self.pages, self._database.page_size
        overflow = (_PAGE.size + len(body) - 1) // size
        self.tail += (_PAGE.pack(number, flags, count, overflow) + body).ljust((overflow + 1) * size, b"\0")
        self.pages += overflow + 1
        return number


def _parts(elements: Sequence[_T]) -> list[Sequence[_T]]:
    """Parts of about the same length, because bolt panics at a branch with one child."""
    count = max(1, -(-len(elements) // _FANOUT))
    return [
        elements[len(elements) * part // count : len(elements) * (part + 1) // count] for part in range(count)
    ]


def _newest_meta(head: bytes) -> tuple[int, int, int, int]:
    """Page size, root page, number of pages and transaction, by the newer one of the valid meta pages."""
    metas = []
    for start in (0, *(1 << power for power in range(12, 17))):
        meta = head[start + _PAGE.size : start + _PAGE.size + _META.size]
        if len(meta) == _META.size and head.startswith(_checksum(meta), start + _PAGE.size + _META.size):
            magic, version, page_size, _, root, _, _, pages, transaction = _META.unpack(meta)
            if (magic, version) == (_MAGIC, _VERSION) and page_size and start in {0, page_size}:
                metas.append((transaction, (page_size, root, pages, transaction)))
    if not metas:
        raise Refused("it is not a snapshot of etcd", "choose another snapshot")
    return max(metas)[1]


def _headers(page: bytes, count: int) -> range:
    """The offsets of the headers of a page's elements. Those of branches and leaves have the same size."""
    end = min(_PAGE.size + count * _ELEMENT.size, len(page) - _ELEMENT.size + 1)
    return range(_PAGE.size, end, _ELEMENT.size)


def _elements(page: bytes, start: int) -> Iterator[Entry]:
    """The keys of a leaf page, which begins at ``start``."""
    _, flags, count, _ = _PAGE.unpack_from(page.ljust(_PAGE.size, b"\0"))
    for at in _headers(page, count if flags == _LEAF_FLAG else 0):
        _, position, length, more = _ELEMENT.unpack_from(page, at)
        value = at + position + length
        yield Entry(page[at + position : value], page[value : value + more], start + value)


def _checksum(meta: bytes) -> bytes:
    """FNV-1a with 64 bits."""
    value = 0xCBF29CE484222325
    for byte in meta:
        value = ((value ^ byte) * 0x100000001B3) & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(8, "little")
