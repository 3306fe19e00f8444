"""Write many keys in parallel transactions, and compute one SHA-256 checksum over all keys of a cluster.

Any thread may read the progress. The caller chooses the endpoints.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from typing import Protocol

from playground.load.connections import call_with_failover
from playground.load.writer import KeySequence

KEYS_PER_TRANSACTION = 100
"""The size of a transaction. etcd's limit is 128 (``max-txn-ops``,
https://etcd.io/docs/v3.5/op-guide/configuration/)."""
CONCURRENT_TRANSACTIONS = 10
"""How many transactions run at the same time."""
KEYS_PER_PAGE = 10_000
"""The number of keys in one response.

With the short values of ``KeySequence``, a response stays below gRPC's limit of 4 MiB. Reading a large store in
small pages takes minutes, because etcd counts all following keys for each page.
"""
REQUEST_TIMEOUT_SECONDS = 30.0
"""How long one endpoint may take to respond to one request."""
ALL_KEYS = b"\0"
"""The value that selects all keys in etcd when it is both the start and the end of a range."""


class BulkConnections(Protocol):
    """The connection methods that this module needs.

    Each method raises ``NoResponseError`` if there is no response within ``timeout`` seconds.
    """

    def put_all(self, url: str, pairs: Iterable[tuple[bytes, bytes]], timeout: float) -> None:
        """Write all the given keys in one atomic transaction."""

    def read(self, url: str, first: bytes, end: bytes, timeout: float, limit: int = 0) -> dict[bytes, bytes]:
        """Return the keys from ``first`` up to ``end`` (exclusive) in order, with their values.

        At most ``limit`` keys are returned. A ``limit`` of 0 means no limit.
        """


class BulkWriter:
    """A writer that stores many keys in parallel transactions.

    While it runs, any thread may read ``written``, the number of keys so far, and ``slowest_ms``, the duration of
    the slowest transaction.
    """

    def __init__(self, keys: KeySequence) -> None:
        self.written = 0
        self.slowest_ms = 0.0
        self._keys = keys
        self._lock = threading.Lock()

    def write_keys(self, connections: BulkConnections, urls: Sequence[str], numbers: range) -> None:
        """Write the keys with these numbers, spreading the transactions over ``urls`` round-robin.

        Raise NoResponseError if no endpoint accepts a transaction.
        """
        queue = deque(split_into_batches(numbers))
        with ThreadPoolExecutor(CONCURRENT_TRANSACTIONS, thread_name_prefix="load") as pool:
            try:
                futures = [
                    pool.submit(self._write_queued_batches, connections, urls, queue)
                    for _ in range(CONCURRENT_TRANSACTIONS)
                ]
                for worker in as_completed(futures):
                    worker.result()
            finally:  # If one worker fails, the others get no more work.
                queue.clear()

    def _write_queued_batches(
        self, connections: BulkConnections, urls: Sequence[str], queue: deque[range]
    ) -> None:
        """Take batches of key numbers from the shared queue and write them, until the queue is empty."""
        while True:
            try:
                numbers = queue.popleft()
            except IndexError:
                return
            self._write_batch(connections, urls, numbers)

    def _write_batch(self, connections: BulkConnections, urls: Sequence[str], numbers: range) -> None:
        """Write the keys with these numbers in one transaction, and update the progress counters."""
        pairs = [(self._keys.build_key(number), self._keys.build_value(number)) for number in numbers]
        first_index = numbers.start // KEYS_PER_TRANSACTION % len(urls)
        started_at = time.monotonic()
        call_with_failover(
            [*urls[first_index:], *urls[:first_index]],
            lambda url: connections.put_all(url, pairs, REQUEST_TIMEOUT_SECONDS),
        )
        duration_ms = (time.monotonic() - started_at) * 1000
        with self._lock:
            self.written += len(pairs)
            self.slowest_ms = max(self.slowest_ms, duration_ms)


def split_into_batches(numbers: range) -> list[range]:
    """Split a range of key numbers into smaller ranges that each fit into one etcd transaction."""
    return [
        numbers[first : first + KEYS_PER_TRANSACTION]
        for first in range(0, len(numbers), KEYS_PER_TRANSACTION)
    ]


@dataclass(frozen=True, slots=True)
class ContentSummary:
    """A summary of a cluster's data: the number of keys, the bytes of all keys and values, and their SHA-256."""

    keys: int
    bytes: int
    sha256: str


def compute_count_size_and_checksum(pairs: Iterable[tuple[bytes, bytes]]) -> ContentSummary:
    """Return the number of the given key-value pairs, their total size in bytes, and one SHA-256 checksum of them.

    This function does no I/O of its own.
    """
    digest, keys, size = hashlib.sha256(), 0, 0
    for key, value in pairs:
        # Include the lengths, so that the checksum also changes if a byte moves from a key to its value.
        digest.update(b"%d:%d:%b%b" % (len(key), len(value), key, value))
        keys, size = keys + 1, size + len(key) + len(value)
    return ContentSummary(keys, size, digest.hexdigest())


def read_all_keys(
    connections: BulkConnections,
    urls: Sequence[str],
    *,
    exclude: Iterable[bytes] = (),
) -> Iterator[tuple[bytes, bytes]]:
    """Yield all keys with their values in order, page by page, except the keys in ``exclude``.

    Raise NoResponseError if no endpoint responds.
    """
    excluded_keys, first = frozenset(exclude), ALL_KEYS
    while page := _read_key_page(connections, urls, first):
        yield from ((key, value) for key, value in page.items() if key not in excluded_keys)
        first = max(page) + b"\0"


def _read_key_page(connections: BulkConnections, urls: Sequence[str], first: bytes) -> dict[bytes, bytes]:
    """Read up to ``KEYS_PER_PAGE`` keys and their values, starting at the key ``first``."""
    return call_with_failover(
        urls, lambda url: connections.read(url, first, ALL_KEYS, REQUEST_TIMEOUT_SECONDS, KEYS_PER_PAGE)
    )
