"""Write keys continuously while the cluster changes, and record the outcome of every write.

These records decide whether a demo has succeeded. A write therefore counts as acknowledged only after etcd has
responded, and every acknowledged key can be read back. The writer does not know why its endpoints change.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count, pairwise
from typing import Protocol

from playground.host.threads import StoppableThread
from playground.load.connections import NoResponseError, call_with_failover

READ_BATCH_SIZE = 1000
"""How many keys ``find_lost_writes`` reads at once. The response stays far below gRPC's limit of 4 MiB."""


@dataclass(frozen=True, slots=True)
class WriterTiming:
    """The pauses and timeouts of the writer, in seconds.

    ``pause`` separates two writes. ``attempt_timeout`` limits one request to one endpoint, and ``total_timeout``
    limits all attempts of a write together. An endpoint that has failed is tried last for the duration of
    ``cooldown``. When all endpoints have failed, the writer waits for ``retry_delay``.
    """

    pause: float = 0.002
    attempt_timeout: float = 1.0
    total_timeout: float = 5.0
    cooldown: float = 1.0
    retry_delay: float = 0.05


class WriteConnections(Protocol):
    """The connection method that the writer needs. It raises ``NoResponseError`` if a write is not acknowledged."""

    def put(self, url: str, key: bytes, value: bytes, timeout: float | None) -> None:
        """Write one key through one endpoint."""


class ReadConnections(Protocol):
    """The connection methods that are needed to read the written keys back."""

    def read(self, url: str, first: bytes, end: bytes, timeout: float) -> dict[bytes, bytes]:
        """Return the keys from ``first`` up to ``end`` (exclusive), with their values."""

    def count(self, url: str, first: bytes, end: bytes, timeout: float) -> int:
        """Count the keys from ``first`` up to ``end`` (exclusive)."""


@dataclass(frozen=True, slots=True)
class KeySequence:
    """The numbered keys of one run. Each value is derived from its key, so the writer does not have to store it."""

    run: str

    def build_key(self, number: int) -> bytes:
        """Return the key with this number. Keys sort in the same order as their numbers."""
        return f"/demo/{self.run}/{number:09d}".encode()

    def build_value(self, number: int) -> bytes:
        """Return the value for the key with this number: 32 characters that are different for each key."""
        return hashlib.sha256(self.build_key(number)).hexdigest()[:32].encode()

    @property
    def key_range(self) -> tuple[bytes, bytes]:
        """Return the start and the exclusive end of the range that contains all keys of the run."""
        return self.build_key(0), f"/demo/{self.run}0".encode()  # "0" is the character after "/".


@dataclass(frozen=True, slots=True)
class WriteStatistics:
    """The statistics of the writes in a period. Durations are in milliseconds, and are 0 if there was no write."""

    acked: int = 0
    failed: int = 0
    retried: int = 0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    max_ms: float = 0.0
    longest_gap_ms: float = 0.0


def compute_percentile(sorted_values: Sequence[float], fraction: float) -> float:
    """Return a percentile of the sorted values, using the nearest-rank method.

    ``fraction`` selects the percentile, so 0.99 means the 99th. Return 0 if there are no values.
    """
    if not sorted_values:
        return 0.0
    rank = -int(-fraction * len(sorted_values) // 1)  # Round up.
    return sorted_values[min(max(rank, 1), len(sorted_values)) - 1]


@dataclass(frozen=True, slots=True)
class LedgerPosition:
    """A position in a ledger that marks the start or the end of a period."""

    acked: int = 0
    failed: int = 0
    retried: int = 0


@dataclass(slots=True)
class WriteLedger:
    """The outcomes of all writes so far. One thread records them, and any thread may read them.

    ``acked_numbers`` holds the numbers of the acknowledged keys. ``errors`` counts the error messages of each
    endpoint.
    """

    acked_numbers: list[int] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    retried: int = 0
    slowest_ms: float = 0.0
    _durations: list[float] = field(default_factory=list)
    _ack_times: list[float] = field(default_factory=list)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def record_success(self, number: int, started_at: float, ended_at: float, *, retried: bool) -> None:
        """Record an acknowledged write. Its start and end are in seconds of a monotonic clock."""
        with self._lock:
            self.acked_numbers.append(number)
            self._durations.append(ended_at - started_at)
            self._ack_times.append(ended_at)
            self.retried += retried
            self.slowest_ms = max(self.slowest_ms, (ended_at - started_at) * 1000)

    def record_failed_attempt(self, url: str, reason: str) -> None:
        """Record an attempt that an endpoint did not acknowledge."""
        with self._lock:
            self.errors[f"{url}: {reason}"] += 1

    def record_failed_write(self, key: bytes, reason: str) -> None:
        """Record a write that no endpoint acknowledged in time."""
        with self._lock:
            self.failures.append(f"{key.decode()}: {reason}")

    def get_write_counts(self) -> LedgerPosition:
        """Return the current counts of acknowledged, failed and retried writes.

        ``compute_statistics`` accepts the result as the start or the end of a period.
        """
        with self._lock:
            return LedgerPosition(len(self.acked_numbers), len(self.failures), self.retried)

    def compute_statistics(
        self, since: LedgerPosition = LedgerPosition(), until: LedgerPosition | None = None
    ) -> WriteStatistics:
        """Compute the counts and latencies of the writes in a period, by default from the first write until now.

        ``since`` and ``until`` are results of ``get_write_counts``.
        """
        until = until or self.get_write_counts()
        with self._lock:
            durations = sorted(self._durations[since.acked : until.acked])
            # The gap before the first write belongs to the period, so include the previous acknowledgement.
            ack_times = self._ack_times[max(since.acked - 1, 0) : until.acked]
        return WriteStatistics(
            acked=len(durations),
            failed=until.failed - since.failed,
            retried=until.retried - since.retried,
            p50_ms=compute_percentile(durations, 0.50) * 1000,
            p99_ms=compute_percentile(durations, 0.99) * 1000,
            max_ms=(durations[-1] if durations else 0.0) * 1000,
            longest_gap_ms=max((later - earlier for earlier, later in pairwise(ack_times)), default=0.0)
            * 1000,
        )

    def find_slowest_write_per_interval(
        self, since: float, interval_seconds: float
    ) -> list[tuple[float, float]]:
        """Return the slowest write in each interval of ``interval_seconds``.

        Each result has the time of the acknowledgement, in seconds after the monotonic time ``since``, and the
        duration of the write in milliseconds.
        """
        with self._lock:
            slowest: dict[int, tuple[float, float]] = {}
            for ack_time, seconds in zip(self._ack_times, self._durations, strict=True):
                interval, sample = (
                    int((ack_time - since) // interval_seconds),
                    (ack_time - since, seconds * 1000),
                )
                slowest[interval] = max(slowest.get(interval, sample), sample, key=lambda write: write[1])
        return [slowest[interval] for interval in sorted(slowest)]


class Writer:
    """A background thread that writes one key after another, using the endpoints round-robin.

    A write that gets no response is retried with the same key and value, which is harmless if etcd has already
    applied it.
    """

    def __init__(
        self,
        connections: WriteConnections,
        endpoints: Callable[[], Sequence[str]],
        keys: KeySequence,
        *,
        timing: WriterTiming = WriterTiming(),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.ledger = WriteLedger()
        self.keys = keys
        self._connections = connections
        self._endpoints = endpoints
        self._timing = timing
        self._clock = clock
        self._rotation = 0
        self._cooldown_until: dict[str, float] = {}
        self._thread = StoppableThread(self._write_until_stopped, "writer")

    def start(self) -> None:
        """Start the background thread, which begins to write as soon as there is an endpoint."""
        self._thread.start()

    def stop(self) -> None:
        """Stop writing after the current write."""
        self._thread.stop()

    def write_key(self, number: int) -> None:
        """Write one key, retrying until the total timeout, and record the outcome."""
        key, value = self.keys.build_key(number), self.keys.build_value(number)
        started_at = self._clock()
        deadline = started_at + self._timing.total_timeout
        last_error = "there is no endpoint"
        for attempt, url in enumerate(self._iterate_endpoints(deadline)):
            try:
                self._connections.put(
                    url, key, value, min(self._timing.attempt_timeout, deadline - self._clock())
                )
            except NoResponseError as error:
                last_error = f"{url}: {error}"
                self.ledger.record_failed_attempt(url, str(error))
                self._cooldown_until[url] = self._clock() + self._timing.cooldown
            else:
                self.ledger.record_success(number, started_at, self._clock(), retried=attempt > 0)
                return
        self.ledger.record_failed_write(key, last_error)

    def _iterate_endpoints(self, deadline: float) -> Iterator[str]:
        """Yield the endpoints to try for one write, and keep cycling through them until the deadline.

        The order is round-robin, except that endpoints which have failed recently come last.
        """
        self._rotation += 1
        while self._clock() < deadline:
            tried: set[str] = set()
            while url := next((url for url in self._order_endpoints() if url not in tried), None):
                if self._clock() >= deadline:
                    return
                tried.add(url)
                yield url
            time.sleep(self._timing.retry_delay)

    def _order_endpoints(self) -> list[str]:
        """Return the endpoints in round-robin order, with those that failed recently at the end."""
        urls = list(self._endpoints())
        first = self._rotation % len(urls) if urls else 0
        now = self._clock()
        return sorted(urls[first:] + urls[:first], key=lambda url: self._cooldown_until.get(url, 0.0) > now)

    def _write_until_stopped(self) -> None:
        """Wait until an endpoint is known, and then write one key after another until the thread is stopped."""
        while not self._endpoints():
            if self._thread.wait_for_stop(self._timing.retry_delay):
                return
        for number in count():
            if self._thread.is_stop_requested:
                return
            try:
                self.write_key(number)
            except Exception as error:
                # Without this record, a crashed writer would look like a writer that had no failures.
                self.ledger.record_failed_write(self.keys.build_key(number), f"the writer crashed: {error!r}")
                raise
            self._thread.wait_for_stop(self._timing.pause)


class NonRetryingWriter(Writer):
    """A writer that behaves like many simple clients: it tries each write once, on one endpoint, without a timeout.

    etcd can drop a write during a leadership transfer. This writer then waits until etcd gives up on the request.
    """

    def stop(self) -> None:
        """Stop writing, and wait a limited time for the current write to finish.

        The wait is limited to ``total_timeout``, because a write without a timeout may never return.
        """
        self._thread.stop(self._timing.total_timeout)

    def write_key(self, number: int) -> None:
        """Write one key in a single attempt, and record the outcome."""
        key, started_at = self.keys.build_key(number), self._clock()
        urls = self._endpoints()
        url = urls[number % len(urls)]
        try:
            self._connections.put(url, key, self.keys.build_value(number), None)
        except NoResponseError as error:
            self.ledger.record_failed_write(key, f"{url}: {error}")
        else:
            self.ledger.record_success(number, started_at, self._clock(), retried=False)


def find_lost_writes(
    connections: ReadConnections,
    urls: Sequence[str],
    keys: KeySequence,
    numbers: Iterable[int],
    *,
    timeout: float = 5.0,
) -> list[int]:
    """Read the acknowledged keys back, and return the numbers of the keys that are missing or have a wrong value.

    ``numbers`` holds the sequence numbers of the acknowledged keys. Each batch is a linearizable read from the
    first endpoint that responds within ``timeout`` seconds. Raise ``NoResponseError`` if no endpoint responds.
    """
    batches: dict[int, list[int]] = {}
    for number in numbers:
        batches.setdefault(number // READ_BATCH_SIZE, []).append(number)
    lost: list[int] = []
    for batch, expected in batches.items():
        first, end = keys.build_key(batch * READ_BATCH_SIZE), keys.build_key((batch + 1) * READ_BATCH_SIZE)
        pairs = call_with_failover(urls, partial(connections.read, first=first, end=end, timeout=timeout))
        lost += [
            number for number in expected if pairs.get(keys.build_key(number)) != keys.build_value(number)
        ]
    return lost


def count_keys_per_member(
    connections: ReadConnections, urls: Sequence[str], keys: KeySequence, *, timeout: float = 5.0
) -> dict[str, int]:
    """Ask each member how many keys of the sequence ``keys`` it stores, and return the counts by client URL.

    Raise ``NoResponseError`` if a member does not respond.
    """
    return {url: connections.count(url, *keys.key_range, timeout) for url in urls}
