"""Compare ``etcd-resize history`` with a dry run of ``restore --prefix``: ``make bench-history``.

A real etcd is filled, and a few keys are deleted. Each way then reads the same snapshot, which it does not take itself.
The restored prefix is small, because comparing many keys would hide the cost of reading the history. The second
database has ten times as many keys, with shorter values. At last, all keys are deleted, which needs the most memory.

Each way runs the code of the Lambda functions in a new process. Local files take the place of S3.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench.figures.results import PROVIDER_MEGABYTES
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from bench.restores.point_in_time import save_snapshot
from bench.restores.prefix_restore import (
    FIRST_OTHER_NUMBER,
    PREFIX,
    VALUE_BYTES,
    SingleMember,
    call_etcd,
    read_peak_memory_mb,
    run_member,
)
from bench.snapshots.snapshot_check import write_keys
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.planning.recovery.prefix_restore import compute_range_end
from playground.host import tools
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.aws import FakeInstances
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.processes.prefix_restore import RefusalError, RestoreRun
from tests.support.processes.process_stack import create_services_for_cluster, create_services_with_fake_aws

DELETED_KEYS = 100
KEYS_PER_DELETION = 20_000
SHORT_VALUE_BYTES = 50
MAX_RATIO = 2.0
BASELINE = "`restore --dry-run`"


@dataclass(frozen=True)
class Way:
    """One command that reads a snapshot."""

    snapshot: Path
    prefix: bytes
    before_revision: int | None = None
    """The revision for a restore, or None for ``history``."""


@dataclass(frozen=True)
class Measurement:
    """The cost of one way, and the number of deleted keys that it has found, or None if it was refused."""

    seconds: float
    peak_memory_mb: float
    found_keys: int | None


def run_functions(state: State, settings: StoredSettings, way: Way) -> Measurement:
    """Run one way with the code of the Lambda functions, and return the cost to this process."""
    bucket = FakeBucket()
    bucket.write_state(STATE_PREFIX, state, "")
    bucket.write_settings(STATE_PREFIX, settings)
    services = create_services_with_fake_aws(bucket, FakeInstances())
    run = RestoreRun(services, way.snapshot.with_name("bucket"), way.snapshot, way.prefix)
    started_at = time.monotonic()

    try:
        found_keys = count_deleted_keys(run, way)
    except RefusalError as refusal:
        print(refusal, flush=True)
        found_keys = None
    return Measurement(time.monotonic() - started_at, read_peak_memory_mb(os.getpid()), found_keys)


def count_deleted_keys(run: RestoreRun, way: Way) -> int:
    """Send the requests of one way, and return how many keys it would restore."""
    if way.before_revision:
        run.begin()
        plan = run.send("compare", plan=run.plan, before_revision=way.before_revision)["Plan"]
        return int(plan["tallies"]["missing"]["count"])

    deletions = run.send("read-history", with_ranges=True)["History"]["changes"]["deletions"]
    return sum(group["count"] for deletion in deletions for group in deletion["groups"])


def measure_way(member: SingleMember, way: Way) -> Measurement:
    """Run one way in a new process."""
    store = create_services_for_cluster(member).state_store
    state, settings = store.read_state(STATE_PREFIX)[0], store.read_settings(STATE_PREFIX)
    assert settings  # noqa: S101 - They have just been stored.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(run_functions, state, settings, way).result()


def delete_other_keys(address: str, keys: int) -> None:
    """Delete the keys outside the prefix in parts, because one request for all of them would time out."""
    for start in range(FIRST_OTHER_NUMBER, FIRST_OTHER_NUMBER + keys, KEYS_PER_DELETION):
        first, end = (b"/bench/%033d" % number for number in (start, start + KEYS_PER_DELETION))
        call_etcd(address, "deleterange", key=first, range_end=end)


def measure_database(address: str, keys: int, value_bytes: int, rounds: int) -> Iterator[bool]:
    """Print a table for one database, and yield for each way whether it has met its limits."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as folder,
        run_member(tools.find_etcd(), Path(folder), address) as member,
    ):
        print(f"\nfilling etcd with {keys:,} keys", flush=True)
        write_keys(member.endpoints[0], range(DELETED_KEYS), value_bytes)
        write_keys(member.endpoints[0], range(FIRST_OTHER_NUMBER, FIRST_OTHER_NUMBER + keys), value_bytes)
        snapshot = Path(folder, "snapshot.db")
        response = call_etcd(address, "deleterange", key=PREFIX, range_end=compute_range_end(PREFIX))
        save_snapshot(member.endpoints[0], snapshot)

        ways = {
            BASELINE: Way(snapshot, PREFIX, int(response["header"]["revision"])),
            "`history`": Way(snapshot, b""),
            "`history --prefix`": Way(snapshot, PREFIX),
        }
        runs_by_way = {name: list[Measurement]() for name in ways}
        for round_number in range(1, rounds + 1):
            for name in rotate_for_round(ways, round_number):
                runs_by_way[name].append(measure_way(member, ways[name]))

        print(f"The snapshot has {snapshot.stat().st_size / 1e6:.0f} MB.\n")
        print("| way | time, s | ratio | peak memory, MB |\n" + "| --- " * 4 + "|")
        for name, runs in runs_by_way.items():
            seconds = compute_spread(run.seconds for run in runs)
            ratio = seconds["median"] / median(run.seconds for run in runs_by_way[BASELINE])
            memory = max(run.peak_memory_mb for run in runs)
            print(f"| {name} | {format_spread(seconds, 2)} | {ratio:.2f} | {memory:.0f} |", flush=True)
            is_complete = all(run.found_keys == DELETED_KEYS for run in runs)
            yield is_complete and ratio <= MAX_RATIO and memory < PROVIDER_MEGABYTES

        print("\ndeleting all keys", flush=True)
        delete_other_keys(address, keys)
        save_snapshot(member.endpoints[0], snapshot)
        run = measure_way(member, Way(snapshot, b""))
        outcome = "is refused" if run.found_keys is None else f"lists {run.found_keys:,} keys"
        print(f"`history` {outcome} after {run.seconds:.1f} s, with {run.peak_memory_mb:.0f} MB.")
        yield run.found_keys in {None, DELETED_KEYS + keys} and run.peak_memory_mb < PROVIDER_MEGABYTES


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a way misses keys, takes too long, or exceeds the function's memory."""
    parser = argparse.ArgumentParser(prog="python -m bench.restores.history", description=__doc__)
    parser.add_argument(
        "--keys", type=int, default=146_000, help="in the first database (default: %(default)s)"
    )
    parser.add_argument(
        "--rounds", type=int, default=5, help="how often each way runs (default: %(default)s)"
    )
    parser.add_argument("--network", default="127.76.202", help="the first three octets of etcd's address")
    options = parser.parse_args(arguments)

    address = f"{options.network}.11"
    results = [
        *measure_database(address, options.keys, VALUE_BYTES, options.rounds),
        *measure_database(address, 10 * options.keys, SHORT_VALUE_BYTES, options.rounds),
    ]
    return 0 if all(results) else 1


if __name__ == "__main__":
    raise SystemExit(main())
