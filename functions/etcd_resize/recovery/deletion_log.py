"""Remember the deletions of a snapshot in little memory, until it is known which keys were written again."""

from __future__ import annotations

import marshal
import zlib
from collections.abc import Iterator
from itertools import chain, groupby
from operator import itemgetter

_CHUNK_KEYS = 4000
"""The number of deletions that are compressed together."""
_CHUNK_BYTES = 1024**2
"""The size of their keys at which fewer deletions are compressed."""
_FILTER_BYTES = 2**22
"""The size of the hash filter that recognizes a key's further deletions."""


class DeletionLog:
    """The revision, the key and the revision of an earlier write of each deletion, oldest first."""

    def __init__(self) -> None:
        self.repeated_deletions = dict[bytes, int]()
        """The revision of the last deletion of each key that was deleted more than once, and of a few other keys."""
        self.size = 0
        """The number of bytes in the compressed chunks."""

        self._filter = bytearray(_FILTER_BYTES)
        self._chunks = list[bytes]()
        self._latest = list[tuple[int, bytes, int]]()
        self._latest_bytes = 0

    def mark_deleted(self, revision: int, key: bytes) -> bool:
        """Note any deletion, even one that is not listed. Return whether that has added a key to the memory."""
        slot, bit = divmod(hash(key) % (8 * _FILTER_BYTES), 8)
        if not self._filter[slot] >> bit & 1:
            self._filter[slot] |= 1 << bit
            return False

        is_new = key not in self.repeated_deletions
        self.repeated_deletions[key] = revision
        return is_new

    def append(self, revision: int, key: bytes, written_at: int) -> None:
        """Add a deletion that may become a part of an entry."""
        self._latest.append((revision, key, written_at))
        self._latest_bytes += len(key)
        if len(self._latest) < _CHUNK_KEYS and self._latest_bytes < _CHUNK_BYTES:
            return

        self._chunks.append(zlib.compress(marshal.dumps(self._latest), level=1))
        self.size += len(self._chunks[-1])
        self._latest = []
        self._latest_bytes = 0

    def __iter__(self) -> Iterator[tuple[int, bytes, int]]:
        chunks = (marshal.loads(zlib.decompress(chunk)) for chunk in self._chunks)  # noqa: S302 - They are its own.
        return chain(chain.from_iterable(chunks), self._latest)

    def iter_first_keys(self) -> Iterator[tuple[int, bytes]]:
        """Yield each revision with the first key that it has deleted."""
        for revision, deletions in groupby(self, itemgetter(0)):
            _, key, _ = next(deletions)
            yield revision, key
