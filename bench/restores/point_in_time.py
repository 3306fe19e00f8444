"""Compare ``etcd-resize restore --prefix`` with and without ``--before``: ``make bench-point-in-time``.

A real etcd is filled while the time is recorded as by the health check. Each way then restores the same keys. The
prefix is small, because writing many keys would hide the cost of searching the history.

Each restore runs the code of the Lambda functions in a new process. Local files take the place of S3.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from bench.restores.prefix_restore import (
    FIRST_OTHER_NUMBER,
    PREFIX,
    VALUE_BYTES,
    SingleMember,
    call_etcd,
    count_keys,
    read_peak_memory_mb,
    run_member,
)
from bench.snapshots.snapshot_check import write_keys
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.model.urls import build_client_url
from etcd_resize.planning.recovery.prefix_restore import compute_range_end
from playground.host import tools
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.aws import FakeInstances
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.processes.prefix_restore import RestoreRun
from tests.support.processes.process_stack import create_services_for_cluster, create_services_with_fake_aws

MINUTES = 100
FIRST_TIME = 1_800_000_000
LAST_TIME = FIRST_TIME + 60 * MINUTES
"""The time before which the keys are restored. It is at the end, so that the whole history must be searched."""
BASELINE = "without `--before`"


@dataclass(frozen=True)
class Way:
    """The work of one kind of restore."""

    snapshots: tuple[Path, ...]
    """The snapshots that are read in turn. Only the last one has the keys."""
    before: int | None = None
    takes_snapshot: bool = False


@dataclass(frozen=True)
class Measurement:
    """The cost of one restore. The CPU time leaves out the cluster itself."""

    seconds: float
    cpu_seconds: float
    peak_memory_mb: float


def fill_history(address: str, keys: int, other_keys: int) -> None:
    """Write the keys under the prefix, and then the other keys, with a recorded time after each part of them."""
    url = build_client_url(address)
    write_keys(url, range(keys), VALUE_BYTES)
    for minute in range(MINUTES):
        write_keys(
            url, range(FIRST_OTHER_NUMBER + minute, FIRST_OTHER_NUMBER + other_keys, MINUTES), VALUE_BYTES
        )
        call_etcd(address, "put", key=HEALTH_KEY.encode(), value=b"%d" % (FIRST_TIME + 60 * minute))


def save_snapshot(url: str, path: Path) -> None:
    """Save a snapshot with the code of the proxy function."""
    client = EtcdClient([url])
    with path.open("wb") as file:
        file.writelines(client.stream_snapshot(client.observe_cluster().members[0]))


def run_functions(state: State, settings: StoredSettings, url: str, folder: Path, way: Way) -> Measurement:
    """Restore the prefix with the code of the Lambda functions, and return the cost to this process."""
    bucket = FakeBucket()
    bucket.write_state(STATE_PREFIX, state, "")
    bucket.write_settings(STATE_PREFIX, settings)
    services = create_services_with_fake_aws(bucket, FakeInstances())
    started_at, cpu_before = time.monotonic(), time.process_time()

    if way.takes_snapshot:
        save_snapshot(url, folder / "new.db")

    *unusable, usable = way.snapshots
    for snapshot in unusable:
        run = RestoreRun(services, folder, snapshot, PREFIX, before=way.before)
        run.begin()
        if "Gap" not in run.send("compare", plan=run.plan):
            raise RuntimeError(f"{snapshot.name} still has the history")

    run = RestoreRun(services, folder, usable, PREFIX, before=way.before)
    run.compare()
    run.write()

    seconds, cpu_seconds = time.monotonic() - started_at, time.process_time() - cpu_before
    return Measurement(seconds, cpu_seconds, read_peak_memory_mb(os.getpid()))


def measure_restore(member: SingleMember, address: str, scratch: Path, way: Way) -> Measurement:
    """Delete the keys under the prefix, and restore them in a new process."""
    store = create_services_for_cluster(member).state_store
    state, settings = store.read_state(STATE_PREFIX)[0], store.read_settings(STATE_PREFIX)
    assert settings  # noqa: S101 - They have just been stored.
    call_etcd(address, "deleterange", key=PREFIX, range_end=compute_range_end(PREFIX))

    scratch.mkdir()
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        measurement = pool.submit(run_functions, state, settings, member.endpoints[0], scratch, way).result()
    shutil.rmtree(scratch)
    return measurement


def print_results(runs_by_way: Mapping[str, Sequence[Measurement]]) -> None:
    """Print the measurements as a Markdown table, with the ratios of their medians to those of the baseline."""
    baseline = runs_by_way[BASELINE]
    print("| way | time, s | ratio | CPU time, s | ratio | peak memory, MB |")
    print("| --- " * 6 + "|")
    for name, runs in runs_by_way.items():
        seconds = compute_spread(run.seconds for run in runs)
        cpu_seconds = compute_spread(run.cpu_seconds for run in runs)
        print(
            f"| {name} | {format_spread(seconds, 2)}"
            f" | {seconds['median'] / median(run.seconds for run in baseline):.2f}"
            f" | {format_spread(cpu_seconds, 2)}"
            f" | {cpu_seconds['median'] / median(run.cpu_seconds for run in baseline):.2f}"
            f" | {format_spread(compute_spread(run.peak_memory_mb for run in runs))} |"
        )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a restore has left keys out."""
    parser = argparse.ArgumentParser(prog="python -m bench.restores.point_in_time", description=__doc__)
    parser.add_argument("--keys", type=int, default=100, help="under the prefix (default: %(default)s)")
    parser.add_argument("--other-keys", type=int, default=146_000, help="(default: %(default)s)")
    parser.add_argument(
        "--rounds", type=int, default=8, help="how often each way runs (default: %(default)s)"
    )
    parser.add_argument("--network", default="127.76.201", help="the first three octets of etcd's address")
    options = parser.parse_args(arguments)
    etcd, address = tools.find_etcd(), f"{options.network}.11"

    with (
        tempfile.TemporaryDirectory(prefix="bench-") as name,
        run_member(etcd, Path(name), address) as member,
    ):
        folder, url = Path(name), member.endpoints[0]
        complete, compacted = folder / "complete.db", folder / "compacted.db"
        print("filling etcd", flush=True)
        fill_history(address, options.keys, options.other_keys)
        save_snapshot(url, complete)
        revision = call_etcd(address, "put", key=b"/other")["header"]["revision"]
        call_etcd(address, "compaction", revision=revision, physical=True)
        save_snapshot(url, compacted)
        print(f"restoring {options.keys:,} keys from {complete.stat().st_size / 1e6:.0f} MB", flush=True)

        ways = {
            BASELINE: Way((complete,)),
            "with `--before`": Way((complete,), LAST_TIME),
            "and a new snapshot": Way((complete,), LAST_TIME, takes_snapshot=True),
            "and a compacted snapshot first": Way((compacted, complete), LAST_TIME),
        }
        runs_by_way = {description: list[Measurement]() for description in ways}
        for round_number in range(1, options.rounds + 1):
            for description in rotate_for_round(ways, round_number):
                measurement = measure_restore(member, address, folder / "scratch", ways[description])
                runs_by_way[description].append(measurement)
                if count_keys(address) != options.keys:
                    print(f"keys are missing after the restore {description}")
                    return 1

    print_results(runs_by_way)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
