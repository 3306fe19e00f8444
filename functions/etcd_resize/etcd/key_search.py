"""Search all keys of a running etcd by the last part of their names, which etcd's API cannot do."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

PAGE_BYTES = 32 * 1024**2
"""The average amount of data in a page. etcd loads the values into memory, even if it returns only the keys."""
MIN_PAGE_KEYS = 20
MAX_PAGE_KEYS = 5000
_LOWEST_KEY = _NO_UPPER_BOUND = b"\0"

ReadRange = Callable[..., Any]
"""A function that takes the fields of etcd's ``RangeRequest``, and returns the ``RangeResponse``."""


def read_sibling_keys(read_range: ReadRange, database_bytes: int, names: Sequence[str]) -> dict[bytes, bytes]:
    """Return the keys ``<prefix>/<name>`` and their values, for each prefix that has a key for every name."""
    suffixes = tuple(f"/{name}".encode() for name in names)
    matches = {key for key in _iter_all_keys(read_range, database_bytes) if key.endswith(suffixes)}
    return {
        entry.key: entry.value
        for key in sorted(matches)
        if all(key.rpartition(b"/")[0] + suffix in matches for suffix in suffixes)
        for entry in read_range(key=key).kvs
    }


def _iter_all_keys(read_range: ReadRange, database_bytes: int) -> Iterator[bytes]:
    """Yield all keys in ascending order, and read them in pages that put little load on the member."""
    count = read_range(key=_LOWEST_KEY, range_end=_NO_UPPER_BOUND, count_only=True).count
    limit = min(max(PAGE_BYTES * count // max(database_bytes, 1), MIN_PAGE_KEYS), MAX_PAGE_KEYS)
    start = _LOWEST_KEY
    while True:
        page = read_range(key=start, range_end=_NO_UPPER_BOUND, limit=limit, keys_only=True)
        yield from (entry.key for entry in page.kvs)
        if not page.more:
            return
        start = page.kvs[-1].key + b"\0"
