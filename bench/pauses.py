"""Measure how long etcd's hash checks and compactions hold writes: ``make bench-pauses``. This needs root.

Each case compares settings on the same data, and prints a row as soon as it is measured. A scan is a read of the
whole database, with which a member answers a hash check if it does not have the hash in memory.
"""

from __future__ import annotations

import argparse
import os
import shutil
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median

from bench.bare_cluster import TIMEOUT_SECONDS, BareCluster, BareMember, Variables, run_bare_cluster
from bench.figures.sampling import rotate_for_round
from bench.host import add_directory_option, create_working_folder, describe_host_hardware, read_cpu_times
from etcd_resize.etcd.tuning import CATCH_UP_ENTRIES, HASH_CHECK_MINUTES
from playground.host import tools
from playground.load.connections import NoResponseError

ETCD_HASH_CHECK_MINUTES = 1
"""etcd's own interval, which the members of release 0.12 have."""
SCALED_HOUR_SECONDS = 20.0
"""How long an hour lasts in the case ``changes``. The intervals of the hash check shrink by the same factor."""
MIXED_CHECK_SECONDS = 2.0
"""The interval of the hash check in the case ``mixed``. It is short, so that checks fall into the compaction."""
WRITE_PAUSE_SECONDS = 0.02
MEMORY_CASE_MEGABYTES = (1300, 1400, 1500, 1600)
SCANS_METRIC = "etcd_mvcc_hash_rev_duration_seconds_count"
BYTES_IN_USE_METRIC = "etcd_mvcc_db_total_size_in_use_in_bytes"
COLUMNS = (
    *("case", "time, s", "scans", "read, MB", "median write, ms", "mean write, ms", "longest write, ms"),
    *("failed writes", "load average", "steal, %"),
)


@dataclass(frozen=True)
class Dataset:
    """The contents of a database. If there are more revisions than keys, a compaction discards the difference."""

    revisions: int
    keys: int
    value_bytes: int


CHANGES_DATASET = Dataset(revisions=2_500, keys=2_500, value_bytes=20_000)
LARGE_VALUES = Dataset(revisions=83_000, keys=83_000, value_bytes=20_000)
SMALL_REVISIONS = Dataset(revisions=1_010_000, keys=10_000, value_bytes=100)


@dataclass(frozen=True)
class Batching:
    """The number of revisions that a compaction handles under one lock, and its sleep between two batches."""

    limit: int
    sleep_ms: int

    def __str__(self) -> str:
        """Format the settings in the syntax of ``--candidates``."""
        return f"{self.limit}/{self.sleep_ms}"

    def build_variables(self) -> dict[str, str]:
        """Build the environment variables that give etcd these settings."""
        return {
            "ETCD_COMPACTION_BATCH_LIMIT": str(self.limit),
            "ETCD_COMPACTION_SLEEP_INTERVAL": f"{self.sleep_ms}ms",
        }


ETCD_BATCHING = Batching(1000, 10)
CANDIDATES = (Batching(150, 1),)


def parse_batching(text: str) -> Batching:
    """Parse a batch limit and a sleep in milliseconds, such as ``100/1``."""
    limit, sleep_ms = map(int, text.split("/"))
    return Batching(limit, sleep_ms)


def build_hash_check_variables(seconds: float) -> dict[str, str]:
    """Build the environment variables that enable the hash check with this interval."""
    return {"ETCD_FEATURE_GATES": "CompactHashCheck=true", "ETCD_COMPACT_HASH_CHECK_TIME": f"{seconds:.3f}s"}


def prepare_database(folder: Path, dataset: Dataset) -> Path:
    """Return a database file with this dataset. Create it unless an earlier case has done so."""
    path = folder / f"{dataset.revisions}x{dataset.value_bytes}.db"
    if path.exists():
        return path
    value, step = os.urandom(dataset.value_bytes), min(125, 10**6 // dataset.value_bytes)
    with run_bare_cluster(folder, [{"ETCD_SNAPSHOT_CATCHUP_ENTRIES": "10"}]) as cluster:
        for first in range(0, dataset.revisions, step):
            pairs = [(b"/data/%d" % (number % dataset.keys), value) for number in range(first, first + step)]
            cluster.connections.put_all(cluster.leader.url, pairs, TIMEOUT_SECONDS)
        cluster.leader.run_etcdctl("snapshot", "save", str(path))
    return path


def time_writes(cluster: BareCluster, member: BareMember, stop: threading.Event) -> tuple[list[float], int]:
    """Write through a member until ``stop`` is set. Return each write's milliseconds, and the number of failures."""
    durations, failures = [], 0
    while True:
        started_at = time.monotonic()
        try:
            cluster.connections.put(member.url, b"probe", b"value", TIMEOUT_SECONDS)
        except NoResponseError:
            failures += 1
        durations.append(1000 * (time.monotonic() - started_at))
        if stop.wait(WRITE_PAUSE_SECONDS):
            return durations, failures


@contextmanager
def report_writes(title: str, cluster: BareCluster) -> Iterator[None]:
    """Write through each member during the block. Then print a row with each member's figures, the leader's first."""
    members, stop = cluster.members, threading.Event()
    scans = {member: member.read_metric(SCANS_METRIC) for member in members}
    bytes_read = {member: member.count_bytes_read() for member in members}
    started_at, cpu_times = time.monotonic(), read_cpu_times()
    with ThreadPoolExecutor(len(members)) as pool:
        writers = [pool.submit(time_writes, cluster, member, stop) for member in members]
        try:
            yield
        finally:
            stop.set()
    durations, failures = zip(*(writer.result() for writer in writers), strict=True)
    cells: list[list[float]] = [
        [time.monotonic() - started_at],
        [member.read_metric(SCANS_METRIC) - scans[member] for member in members],
        [(member.count_bytes_read() - bytes_read[member]) // 10**6 for member in members],
        [median(samples) for samples in durations],
        [mean(samples) for samples in durations],
        [max(samples) for samples in durations],
        [sum(failures)],
        [os.getloadavg()[0]],
        [read_cpu_times().compute_steal_percent(cpu_times)],
    ]
    print_row([title, *(", ".join(f"{round(figure, 1):g}" for figure in cell) for cell in cells)])


def print_row(cells: Sequence[str]) -> None:
    """Print one row of a Markdown table."""
    print(f"| {' | '.join(cells)} |", flush=True)


def apply_change(cluster: BareCluster, change: str, variables: Variables) -> None:
    """Restart or replace the leader, or add or remove two followers. New members get ``variables``."""
    match change:
        case "restart":
            cluster.leader.stop()
            cluster.leader.start(cluster.initial_cluster)
            cluster.rotate_leader()
        case "growth":
            cluster.add_member(variables)
            cluster.add_member(variables)
        case "shrink":
            cluster.remove_last_member()
            cluster.remove_last_member()
        case "replacement":
            cluster.add_member(variables)
            cluster.rotate_leader()
            cluster.remove_last_member()
    cluster.wait_until_serving()


def measure_changes(folder: Path) -> None:
    """Measure the hour after each change of a cluster whose last compaction has passed the hash check."""
    database = prepare_database(folder, CHANGES_DATASET)
    earlier, current = (
        build_hash_check_variables(minutes * SCALED_HOUR_SECONDS / 60)
        for minutes in (ETCD_HASH_CHECK_MINUTES, HASH_CHECK_MINUTES)
    )
    all_changes = ("restart", "growth", "shrink", "replacement")
    for title, first_members, new_members, changes in (
        ("etcd's interval", earlier, earlier, all_changes),
        ("the stack's interval", current, current, all_changes),
        ("mixed intervals", earlier, current, ("replacement",)),
    ):
        with run_bare_cluster(folder, [first_members] * 3, database) as cluster:
            for change in changes:
                revision = cluster.compact_history()
                cluster.leader.wait_for_log(f'checked hash on whole cluster.*"revision":{revision},')
                apply_change(cluster, change, new_members)
                with report_writes(f"{change}, {title}", cluster):
                    time.sleep(SCALED_HOUR_SECONDS)


def measure_compaction(title: str, cluster: BareCluster) -> None:
    """Measure a compaction of the whole history, with each member's disk throttled."""
    for member in cluster.members:
        member.limits.throttle_disk(member.folder)
    with report_writes(title, cluster):
        cluster.compact_history()


def measure_single_members(folder: Path, dataset: Dataset, batchings: Sequence[Batching]) -> None:
    """Measure the compaction of a dataset by one member, once with each of the settings."""
    database = prepare_database(folder, dataset)
    for batching in batchings:
        with run_bare_cluster(folder, [batching.build_variables()], database) as cluster:
            megabytes = cluster.leader.read_metric(BYTES_IN_USE_METRIC) / 10**6
            measure_compaction(f"{dataset.revisions:,} revisions in {megabytes:.0f} MB, {batching}", cluster)


def measure_mixed_clusters(folder: Path, batchings: Sequence[Batching]) -> None:
    """Measure the compaction of small revisions by three members, of which only the last has other settings."""
    database = prepare_database(folder, SMALL_REVISIONS)
    check = build_hash_check_variables(MIXED_CHECK_SECONDS)
    for batching in batchings:
        with run_bare_cluster(
            folder, [check, check, check | batching.build_variables()], database
        ) as cluster:
            measure_compaction(f"three members, the last with {batching}", cluster)


def measure_growing_database(folder: Path) -> None:
    """Compact a member at several sizes, to find the size from which it reads its database from the disk.

    A first compaction loads the pages that the filling has evicted, so the second reads only what cannot stay in
    memory. The disk is not throttled, because only the bytes read matter.
    """
    value, values_per_write = os.urandom(LARGE_VALUES.value_bytes), 25
    # The Raft log should take about as much memory as if each value were a write of its own.
    variables = {"ETCD_SNAPSHOT_CATCHUP_ENTRIES": str(CATCH_UP_ENTRIES // values_per_write)}
    with run_bare_cluster(folder, [variables]) as cluster:

        def write_keys(transactions: int) -> None:
            for _ in range(transactions):
                pairs = [(os.urandom(16), value) for _ in range(values_per_write)]
                cluster.connections.put_all(cluster.leader.url, pairs, TIMEOUT_SECONDS)

        for megabytes in MEMORY_CASE_MEGABYTES:
            while cluster.leader.read_metric(BYTES_IN_USE_METRIC) < megabytes * 10**6:
                write_keys(20)
            cluster.compact_history()
            write_keys(1)  # etcd does not compact the same revision twice.
            with report_writes(f"{megabytes} MB in use", cluster):
                cluster.compact_history()


CASES: dict[str, Callable[[Path, Sequence[Batching]], None]] = {
    "changes": lambda folder, _: measure_changes(folder),
    "large": lambda folder, batchings: measure_single_members(folder, LARGE_VALUES, batchings),
    "small": lambda folder, batchings: measure_single_members(folder, SMALL_REVISIONS, batchings),
    "mixed": measure_mixed_clusters,
    "memory": lambda folder, _: measure_growing_database(folder),
}


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the chosen cases, and print their table."""
    parser = argparse.ArgumentParser(prog="python -m bench.pauses", description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="what to measure")
    parser.add_argument(
        "--candidates",
        nargs="+",
        type=parse_batching,
        default=CANDIDATES,
        metavar="LIMIT/SLEEP_MS",
        help=f"the compaction settings to compare with etcd's own, which are {ETCD_BATCHING}",
    )
    parser.add_argument("--rounds", type=int, default=1, help="how often each case runs")
    add_directory_option(parser, tools.ROOT / ".playground/bench-pauses")
    options = parser.parse_args(arguments)
    if os.geteuid():
        parser.error("limiting the members' memory and IOPS needs root")
    folder = create_working_folder(options.directory)
    print(f"etcd {tools.DEFAULT_ETCD_VERSION} on {describe_host_hardware()}\n")
    print_row(COLUMNS)
    print_row(["---"] * len(COLUMNS))
    for round_number in range(1, options.rounds + 1):
        for case in options.cases:
            CASES[case](folder, rotate_for_round([ETCD_BATCHING, *options.candidates], round_number))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
