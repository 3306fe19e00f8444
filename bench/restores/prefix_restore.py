"""Compare ``etcd-resize restore --prefix`` with the manual way: ``make bench-prefix-restore``.

A real etcd is filled, and the keys under one prefix are deleted after a snapshot. Each way then restores them while
another client writes. The manual way restores the snapshot into a temporary etcd, and copies the keys in transactions.

The code of both Lambda functions runs in one separate process, so its peak memory is an upper bound for each of them.
Local files take the place of S3.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import re
import shutil
import subprocess
import tempfile
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from statistics import median
from typing import Any

from bench.figures.results import MEGABYTES_PER_VCPU, PROVIDER_MEGABYTES
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from bench.snapshots.snapshot_check import TRANSACTION_KEYS, write_keys
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_client_url
from etcd_resize.planning.recovery.prefix_restore import compute_range_end
from playground.host import tools
from playground.host.threads import StoppableThread
from playground.host.waiting import wait_until
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.aws import FakeInstances
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster, build_etcd_environment
from tests.support.processes.prefix_restore import RestoreRun
from tests.support.processes.process_stack import create_services_for_cluster, create_services_with_fake_aws

VALUE_BYTES = 1000
PREFIX = b"/bench/0"
FIRST_OTHER_NUMBER = 10**32
"""The first number whose key, as ``write_keys`` formats it, is not under ``PREFIX``."""
MANUAL_TRANSACTION_KEYS, MANUAL_PAGE_KEYS = 100, 1000
WRITE_INTERVAL_SECONDS, WRITE_TIMEOUT_SECONDS = 0.05, 5.0
START_TIMEOUT_SECONDS = 600.0


def call_etcd(address: str, method: str, timeout: float = 600, **fields: Any) -> dict[str, Any]:
    """Call a method of etcd's JSON gateway, and return the response. Raise OSError if the call fails."""
    with closing(
        HTTPConnection(build_client_url(address).removeprefix("http://"), timeout=timeout)
    ) as connection:
        body = json.dumps(fields, default=lambda content: b64encode(content).decode())
        connection.request("POST", f"/v3/kv/{method}", body)
        response = connection.getresponse()
        content: dict[str, Any] = json.load(response)
    if response.status != HTTPStatus.OK:
        raise OSError(f"etcd refused {method}: {content}")
    return content


def count_keys(address: str) -> int:
    """Return the number of keys under ``PREFIX``."""
    response = call_etcd(address, "range", key=PREFIX, range_end=compute_range_end(PREFIX), count_only=True)
    return int(response.get("count", 0))


class SingleMember(UnmanagedCluster):
    """A cluster of one member, which starts from the data in ``folder`` if there is any."""

    def __init__(self, etcd: Path, folder: Path, address: str) -> None:
        """Start the member."""
        identity = Identity("etcd", "etcd-1", address)
        environment = build_etcd_environment(MemberSpec(identity, "bench"), {"etcd-1": identity.peer_url})
        self.members = [EtcdProcess(etcd, folder, {**environment, "ETCD_MAX_TXN_OPS": str(TRANSACTION_KEYS)})]
        self.endpoints = (identity.client_url,)


@contextmanager
def run_member(etcd: Path, folder: Path, address: str) -> Iterator[SingleMember]:
    """Run a cluster of one member during the block, which begins when the member serves clients."""

    def is_serving() -> bool:
        try:
            return bool(call_etcd(address, "range", key=b"health"))
        except (OSError, HTTPException):
            return False

    member = SingleMember(etcd, folder, address)
    try:
        wait_until(is_serving, "etcd serves clients", START_TIMEOUT_SECONDS)
        yield member
    finally:
        member.stop()


@dataclass
class ClientWrites:
    """The outcome of another client's writes."""

    seconds: list[float] = field(default_factory=list)
    failures: int = 0


@contextmanager
def write_in_background(address: str) -> Iterator[ClientWrites]:
    """Write a key outside of the prefix during the block, without retries."""
    writes = ClientWrites()

    def write_until_done() -> None:
        while not writer.wait_for_stop(WRITE_INTERVAL_SECONDS):
            started_at = time.monotonic()
            try:
                call_etcd(address, "put", WRITE_TIMEOUT_SECONDS, key=b"/other", value=b"1")
            except (OSError, HTTPException):
                writes.failures += 1
            writes.seconds.append(time.monotonic() - started_at)

    writer = StoppableThread(write_until_done, "writer")
    writer.start()
    try:
        yield writes
    finally:
        writer.stop()


def read_peak_memory_mb(process_id: int) -> float:
    """Return the largest resident memory that a running process has had."""
    status = Path("/proc", str(process_id), "status").read_text(encoding="utf-8")
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) / 1024


def run_functions(state: State, settings: StoredSettings, folder: Path, snapshot: Path) -> float:
    """Restore the prefix with the code of the Lambda functions, and return the peak memory of this process."""
    bucket = FakeBucket()
    bucket.write_state(STATE_PREFIX, state, "")
    bucket.write_settings(STATE_PREFIX, settings)
    run = RestoreRun(create_services_with_fake_aws(bucket, FakeInstances()), folder, snapshot, PREFIX)
    run.compare()
    run.write()
    return read_peak_memory_mb(os.getpid())


def restore_with_functions(member: SingleMember, folder: Path, snapshot: Path) -> float:
    """Restore the prefix as the command does, and return the peak memory of the functions in MB."""
    store = create_services_for_cluster(member).state_store
    state, settings = store.read_state(STATE_PREFIX)[0], store.read_settings(STATE_PREFIX)
    assert settings  # noqa: S101 - They have just been stored.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(run_functions, state, settings, folder, snapshot).result()


def restore_manually(etcd: Path, folder: Path, snapshot: Path, target: str, temporary: str) -> float:
    """Copy the missing keys through a temporary etcd, and return the peak memory of that etcd in MB."""
    peer_url = Identity("etcd", "etcd-1", temporary).peer_url
    options = ["--name=etcd-1", f"--initial-cluster=etcd-1={peer_url}", f"--data-dir={folder}/etcd-1.data"]
    options += [f"--initial-advertise-peer-urls={peer_url}"]
    restore = [str(etcd.with_name("etcdutl")), "snapshot", "restore", str(snapshot), *options]
    subprocess.run(restore, check=True, capture_output=True)
    with run_member(etcd, folder, temporary) as member:
        start, end = PREFIX, compute_range_end(PREFIX)
        while pairs := call_etcd(temporary, "range", key=start, range_end=end, limit=MANUAL_PAGE_KEYS).get(
            "kvs"
        ):
            for first in range(0, len(pairs), MANUAL_TRANSACTION_KEYS):
                group = pairs[first : first + MANUAL_TRANSACTION_KEYS]
                guards = [{"key": pair["key"], "target": "MOD", "mod_revision": 0} for pair in group]
                puts = [{"request_put": {"key": pair["key"], "value": pair["value"]}} for pair in group]
                call_etcd(target, "txn", compare=guards, success=puts)
            start = b64decode(pairs[-1]["key"]) + b"\0"
        return read_peak_memory_mb(member.members[0].process.pid)


def fill_and_save_snapshot(etcd: Path, address: str, snapshot: Path, keys: int, other_keys: int) -> None:
    """Write the keys under the prefix in turns with the other keys, and save a snapshot."""
    url, turns = build_client_url(address), 100
    for turn in range(turns):
        write_keys(url, range(turn, keys, turns), VALUE_BYTES)
        write_keys(url, range(FIRST_OTHER_NUMBER + turn, FIRST_OTHER_NUMBER + other_keys, turns), VALUE_BYTES)
    save = [str(etcd.with_name("etcdctl")), f"--endpoints={url}", "snapshot", "save", str(snapshot)]
    subprocess.run(save, check=True, capture_output=True)


@dataclass(frozen=True)
class Measurement:
    """The cost of one way to restore the prefix. The CPU time leaves out the cluster itself."""

    seconds: float
    cpu_seconds: float
    peak_memory_mb: float
    restored_keys: int
    writes: ClientWrites


def measure_restore(address: str, restore: Callable[[], float]) -> Measurement:
    """Delete the keys under the prefix, and measure ``restore``, which returns its peak memory."""
    call_etcd(address, "deleterange", key=PREFIX, range_end=compute_range_end(PREFIX))
    os.sync()
    with write_in_background(address) as writes:
        started_at, cpu_before = time.monotonic(), _read_cpu_seconds()
        peak_memory_mb = restore()
        seconds, cpu_seconds = time.monotonic() - started_at, _read_cpu_seconds() - cpu_before
    return Measurement(seconds, cpu_seconds, peak_memory_mb, count_keys(address), writes)


def _read_cpu_seconds() -> float:
    """Return the CPU time of this thread and of all child processes that have ended."""
    times = os.times()
    return time.thread_time() + times.children_user + times.children_system


def print_results(functions: Sequence[Measurement], manual: Sequence[Measurement]) -> None:
    """Print the measurements of both ways as a Markdown table, and the figures that follow from them."""
    print("| way | time, s | CPU time, s | peak memory, MB | other client's writes | failed | longest, s |")
    print("| --- " * 7 + "|")
    for name, runs in (("`restore --prefix`", functions), ("manual", manual)):
        write_seconds = [seconds for run in runs for seconds in run.writes.seconds]
        print(
            f"| {name} | {format_spread(compute_spread(run.seconds for run in runs), 0)}"
            f" | {format_spread(compute_spread(run.cpu_seconds for run in runs), 0)}"
            f" | {max(run.peak_memory_mb for run in runs):,.0f} | {len(write_seconds):,}"
            f" | {sum(run.writes.failures for run in runs)} | {max(write_seconds, default=0):.2f} |"
        )
    ratio = median(run.seconds for run in functions) / median(run.seconds for run in manual)
    lambda_seconds = median(run.cpu_seconds for run in functions) * MEGABYTES_PER_VCPU / PROVIDER_MEGABYTES
    print(
        f"\n`restore --prefix` takes {ratio:.2f} times as long as the manual way. On Lambda, its CPU time amounts to"
        f" about {lambda_seconds:.0f} seconds."
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if keys are missing, a client's write has failed, or the memory does not suffice."""
    parser = argparse.ArgumentParser(prog="python -m bench.restores.prefix_restore", description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000, help="under the prefix (default: %(default)s)")
    parser.add_argument("--other-keys", type=int, default=640_000, help="(default: %(default)s)")
    parser.add_argument(
        "--rounds", type=int, default=3, help="how often each way runs (default: %(default)s)"
    )
    parser.add_argument("--network", default="127.76.200", help="the first three octets of etcd's addresses")
    options = parser.parse_args(arguments)
    etcd, address, temporary = tools.find_etcd(), f"{options.network}.11", f"{options.network}.12"
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as name,
        run_member(etcd, Path(name), address) as member,
    ):
        folder, snapshot = Path(name), Path(name, "snapshot.db")
        print("filling etcd", flush=True)
        fill_and_save_snapshot(etcd, address, snapshot, options.keys, options.other_keys)
        print(f"restoring {options.keys:,} keys from {snapshot.stat().st_size / 1e9:.2f} GB", flush=True)
        scratch, functions, manual = folder / "scratch", list[Measurement](), list[Measurement]()
        ways = (
            ("with the functions", partial(restore_with_functions, member, scratch, snapshot), functions),
            (
                "the manual way",
                partial(restore_manually, etcd, scratch, snapshot, address, temporary),
                manual,
            ),
        )
        for round_number in range(1, options.rounds + 1):
            for description, restore, runs in rotate_for_round(ways, round_number):
                print(f"round {round_number}: {description}", flush=True)
                runs.append(measure_restore(address, restore))
                shutil.rmtree(scratch)
    print_results(functions, manual)
    is_complete = all(run.restored_keys == options.keys for run in (*functions, *manual))
    is_within_limits = all(
        not run.writes.failures and run.peak_memory_mb < PROVIDER_MEGABYTES for run in functions
    )
    return 0 if is_complete and is_within_limits else 1


if __name__ == "__main__":
    raise SystemExit(main())
