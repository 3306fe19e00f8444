"""Fill a cluster with data, and write to it while it grows or is restored."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from bench.growth.methods import STEP_TIMEOUT_SECONDS, GrowthMeasurement
from playground.host.waiting import wait_until
from playground.load.client_bundle import ClientBundleLoader
from playground.load.connections import Connections
from playground.load.writer import KeySequence, Writer, WriterTiming

WRITER_COUNT = 4
WRITER_TIMING = WriterTiming(
    pause=0.01, attempt_timeout=STEP_TIMEOUT_SECONDS, total_timeout=STEP_TIMEOUT_SECONDS
)
"""The writers effectively never time out, so the full duration of every write is measured."""
OUTAGE_WRITER_TIMING = WriterTiming(pause=0.05, retry_delay=0.1)
"""The writers give up on an endpoint after a second, so they notice quickly when another one serves again."""
VALUE_BYTES = 64 * 1024
"""The size of each value. etcd keeps thousands of log entries in memory, so the values must not be larger."""


def fill_cluster(
    urls: Sequence[str], client_bundle: ClientBundleLoader, megabytes: int, values_per_write: int = 1
) -> None:
    """Write ``megabytes`` of random data into a cluster.

    More ``values_per_write`` are faster, but make etcd's log entries larger, and so increase its memory use.
    """
    value = os.urandom(VALUE_BYTES)
    pairs = [(b"/data/%d" % number, value) for number in range(megabytes * 10**6 // VALUE_BYTES)]
    batches = [pairs[first : first + values_per_write] for first in range(0, len(pairs), values_per_write)]
    with closing(Connections(client_bundle)) as connections, ThreadPoolExecutor(2 * WRITER_COUNT) as pool:
        list(pool.map(lambda batch: connections.put_all(urls[0], batch, STEP_TIMEOUT_SECONDS), batches))


class Writers:
    """A group of clients, each in its own thread, that write through all ``urls`` in turn."""

    def __init__(self, urls: Sequence[str], connections: Connections, timing: WriterTiming) -> None:
        self._writers = [
            Writer(connections, lambda: urls, KeySequence(f"bench-{number}"), timing=timing)
            for number in range(WRITER_COUNT)
        ]
        for writer in self._writers:
            writer.start()
        self.start_measurement()

    def start_measurement(self) -> None:
        """Start measuring from now on, and disregard all earlier writes."""
        self._started_at = time.monotonic()
        self._marks = [writer.ledger.get_write_counts() for writer in self._writers]

    def finish_measurement(self) -> GrowthMeasurement:
        """Stop the writers, and return the elapsed time, the longest write and the number of writes."""
        seconds = time.monotonic() - self._started_at
        self.stop()
        figures = [
            writer.ledger.compute_statistics(mark)
            for writer, mark in zip(self._writers, self._marks, strict=True)
        ]
        longest = max(figure.max_ms for figure in figures) / 1000
        return GrowthMeasurement(seconds, longest, sum(figure.acked for figure in figures))

    def wait_for_next_writes(self) -> None:
        """Wait until the cluster has acknowledged another write of each client."""
        counts = [(writer.ledger, writer.ledger.get_write_counts().acked) for writer in self._writers]
        wait_until(
            lambda: all(ledger.get_write_counts().acked > count for ledger, count in counts),
            "all clients write",
            STEP_TIMEOUT_SECONDS,
        )

    def finish_and_get_longest_gap(self) -> float:
        """Stop the writers once they write again, and return the longest gap between two writes of any, in seconds."""
        self.wait_for_next_writes()
        self.stop()
        return max(writer.ledger.compute_statistics().longest_gap_ms for writer in self._writers) / 1000

    def stop(self) -> None:
        """Stop the writers after their current writes."""
        for writer in self._writers:
            writer.stop()


@contextmanager
def run_writers(
    urls: Sequence[str], client_bundle: ClientBundleLoader, timing: WriterTiming = WRITER_TIMING
) -> Iterator[Writers]:
    """Start several clients that write to a cluster continuously, and stop them at the end of the ``with`` block."""
    with closing(Connections(client_bundle)) as connections:
        writers = Writers(urls, connections, timing)
        try:
            yield writers
        finally:
            writers.stop()
