"""Measure ``etcd-resize restore`` on a stack of one member, alternating with a bare script.

Both stop etcd, save its data in S3, download the snapshot, run ``etcdutl snapshot restore``, and start etcd. The figure
that is compared is the time for which etcd is down.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench import clients
from bench.restore_profile import CpuSample, build_profile
from bench.restore_script import TIMEOUT_SECONDS, measure_script_downtime
from bench.results import SCRIPT_METHOD, STACK_METHOD
from bench.rounds import STACK_PARAMETERS
from etcd_resize.etcd.client import create_client
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host.threads import StoppableThread
from playground.load.client_bundle import get_bucket_name
from playground.load.world import World
from playground.server.forked_process import FORK_SERVER_SCRIPT

SAMPLE_SECONDS = 0.2
LOCK_TTL_SECONDS = 300
VALUES_PER_WRITE = 4
FUNCTION_SCRIPTS = FORK_SERVER_SCRIPT.name.encode(), b"_worker.py"
"""The command line of a function names one of these scripts, depending on whether its process was forked."""
MEMORY_PER_SNAPSHOT_BYTE = 8
"""The playground's S3 keeps objects in memory. A restore stores five copies of the data, and more while it uploads."""


@dataclass
class FunctionUsage:
    """The resources that the Lambda functions of a playground have used during a measurement."""

    cpu_seconds_by_process: dict[int, float] = field(default_factory=dict)
    peak_bytes: int = 0
    """The largest anonymous memory of any one function. The kernel can drop the pages of a mapped snapshot."""
    cpu_samples: list[CpuSample] = field(default_factory=list)


def measure_restores(
    playground: Playground, folder: Path, rounds: Mapping[int, int], echo: Callable[[str], None]
) -> Iterator[dict[str, Any]]:
    """Restore a snapshot alternately with a bare script and with the stack, and yield each measurement.

    ``rounds`` maps megabytes of data to the number of rounds. A new stack is created for each amount of data.
    """
    _check_enough_memory(max(rounds, default=0))
    for megabytes, round_count in rounds.items():
        echo(f"creating one member with {megabytes} MB")
        world = World(playground, f"restore-{megabytes}")
        world.resize(1, **STACK_PARAMETERS)
        echo("writing the data")
        clients.fill_cluster(world.endpoints, world.client_bundle, megabytes, VALUES_PER_WRITE)
        with closing(create_client(world.endpoints[0], world.client_bundle(), timeout=60)) as etcd:
            etcd.put("/lock", "held", etcd.lease(LOCK_TTL_SECONDS))
        echo("taking a snapshot")
        uri = _run_command(world, "snapshot").split()[-1]
        echo("restoring the snapshot")
        for round_number in range(1, round_count + 1):
            labels = {"megabytes": megabytes, "round": round_number}
            seconds = measure_script_downtime(world, uri, folder / "restore-script")
            _delete_databases(world, keep=uri)
            yield labels | {"way": SCRIPT_METHOD, "seconds": seconds}
            measurement = _restore_with_stack(world, uri)
            # A fallback, such as the wait for Patroni after a failed search, distorts the measurement.
            for line in measurement["log"]:
                if "[WARNING]" in line:
                    echo(line)
            yield labels | {"way": STACK_METHOD} | measurement
            _delete_databases(world, keep=uri)
        _delete_databases(world, keep="")
        world.kill(1)


def _restore_with_stack(world: World, uri: str) -> dict[str, Any]:
    """Run ``etcd-resize restore``, and return its duration, the functions' use of resources, and a profile."""
    start_time = time.time()
    with _sample_function_usage(world.playground) as usage:
        _run_command(world, "restore", uri, "--yes")
        end_time = time.time()
    group = world.playground.get_physical_ids(world.stack)["ProviderLog"]
    events = world.playground.client("logs").filter_log_events(
        logGroupName=group, startTime=int(start_time * 1000)
    )
    log = [(event["timestamp"] / 1000, event["message"].strip()) for event in events["events"]]
    return {
        "seconds": end_time - start_time,
        "function_cpu_seconds": sum(usage.cpu_seconds_by_process.values()),
        "function_peak_megabytes": usage.peak_bytes / 1024**2,
        "profile": build_profile(start_time, end_time, log, usage.cpu_samples),
        "log": [f"{logged_at - start_time:.1f} s: {message[:200]}" for logged_at, message in log],
    }


def _run_command(world: World, *arguments: str) -> str:
    command = "etcd-resize", *arguments, "--stack", world.stack
    return world.playground.run_command(*command, timeout=TIMEOUT_SECONDS).stdout


@contextmanager
def _sample_function_usage(playground: Playground) -> Iterator[FunctionUsage]:
    """Sample the CPU time and the memory of the Lambda functions, and the local AWS's CPU time, during the block."""
    server = json.loads((playground.directory / "state.json").read_text(encoding="utf-8"))["cloud_pid"]
    usage = FunctionUsage()
    initial_seconds = {pid: seconds for pid, seconds, _ in _read_function_processes(server)}

    def take_sample() -> None:
        for pid, seconds, memory in _read_function_processes(server):
            usage.cpu_seconds_by_process[pid] = seconds - initial_seconds.get(pid, 0)
            usage.peak_bytes = max(usage.peak_bytes, memory)
        function_seconds = sum(usage.cpu_seconds_by_process.values())
        usage.cpu_samples.append(CpuSample(time.time(), function_seconds, _read_cpu_seconds(server)))

    def sample_until_done() -> None:
        while not sampler.wait_for_stop(SAMPLE_SECONDS):
            take_sample()

    take_sample()
    sampler = StoppableThread(sample_until_done, "sampler")
    sampler.start()
    try:
        yield usage
    finally:
        sampler.stop()
    if not usage.peak_bytes:
        raise PlaygroundError("found no process of a Lambda function")


def _read_function_processes(parent: int) -> Iterator[tuple[int, float, int]]:
    """Yield the ID, the CPU seconds and the anonymous bytes of each function's process below ``parent``."""
    for children in Path(f"/proc/{parent}/task").glob("*/children"):
        with suppress(OSError):  # The thread or the process has just exited.
            for pid in map(int, children.read_text(encoding="ascii").split()):
                command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
                if any(script in command_line for script in FUNCTION_SCRIPTS):
                    resident, shared = Path(f"/proc/{pid}/statm").read_bytes().split()[1:3]
                    anonymous_bytes = (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")
                    yield pid, _read_cpu_seconds(pid), anonymous_bytes
                    yield from _read_function_processes(pid)


def _read_cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used, without that of its children."""
    user, system = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _delete_databases(world: World, keep: str) -> None:
    """Delete the stack's snapshots, except the one with the URI ``keep``, and all that a restore has prepared."""
    s3, bucket = world.playground.client("s3"), get_bucket_name(world.playground, world.stack)
    for folder in ("snapshots", "restore"):
        listing = s3.list_object_versions(Bucket=bucket, Prefix=f"{world.stack}/{folder}/")
        for version in listing.get("Versions", ()):
            if f"s3://{bucket}/{version['Key']}" != keep:
                s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])


def _check_enough_memory(megabytes: int) -> None:
    """Raise PlaygroundError unless this machine has the free memory for a restore of this size."""
    lines = Path("/proc/meminfo").read_text(encoding="ascii").splitlines()
    available = next(int(line.split()[1]) // 1000 for line in lines if line.startswith("MemAvailable:"))
    if (needed := MEMORY_PER_SNAPSHOT_BYTE * megabytes) > available:
        raise PlaygroundError(
            f"a restore of {megabytes} MB needs {needed} MB of memory, and {available} MB are free: choose less data"
            " with --restores"
        )
