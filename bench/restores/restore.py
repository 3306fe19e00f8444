"""Measure ``etcd-resize restore`` in turns with a bare script.

Both stop etcd, save its data in S3, and start it from a snapshot. The figure that is compared is the longest gap
that a writing client sees.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from bench.baseline import build_cli_command, deploy_baseline, extract_baseline
from bench.figures.restore_profile import VERIFICATION_STEP, CpuSample, build_profile
from bench.figures.results import KMS_KEY_METHOD, SCRIPT_METHOD, STACK_METHOD
from bench.figures.sampling import rotate_for_round
from bench.growth import clients
from bench.growth.rounds import STACK_PARAMETERS
from bench.restores.restore_script import TIMEOUT_SECONDS, RestoreScript
from etcd_resize.etcd.client import create_client
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.host.threads import StoppableThread
from playground.load.client_bundle import get_bucket_name
from playground.load.world import World
from playground.server.aws_lambda.forked_process import FORK_SERVER_SCRIPT

RESTORE_LINE = "restore of {members} x {megabytes} MB, round {round}, {way}: longest gap {gap_seconds:.1f} s"
SAMPLE_SECONDS = 0.2
LOCK_TTL_SECONDS = 300
VALUES_PER_WRITE = 4
FUNCTION_SCRIPTS = FORK_SERVER_SCRIPT.name.encode(), b"_worker.py"
"""The command line of a function names one of these scripts, depending on whether its process was forked."""
MEMORY_PER_SNAPSHOT_BYTE = 9
"""The playground's S3 keeps objects in memory. A restore stores five copies of the data, and more while it uploads."""


class RestoreCase(NamedTuple):
    """The size of a cluster whose restore is measured."""

    members: int
    megabytes: int


@dataclass(frozen=True)
class RestoreTarget:
    """A stack with data, and the snapshot that the command restores into it."""

    world: World
    uri: str
    source: Path
    """The folder with the version of the command that belongs to the stack."""


@dataclass
class FunctionUsage:
    """The resources that the Lambda functions of a playground have used during a measurement."""

    cpu_seconds_by_process: dict[int, float] = field(default_factory=dict)
    peak_bytes: int = 0
    """The largest anonymous memory of any one function. The kernel can drop the pages of a mapped snapshot."""
    cpu_samples: list[CpuSample] = field(default_factory=list)


def measure_restores(
    playground: Playground,
    folder: Path,
    rounds: Mapping[RestoreCase, int],
    echo: Callable[[str], None],
    *,
    with_key: bool = False,
    releases: Sequence[str] = (),
) -> Iterator[list[dict[str, Any]]]:
    """Restore a snapshot with each method in turn, and yield the measurements of each round.

    ``rounds`` has the number of rounds for each case. A new stack with ``SnapshotKeyArn=off`` is created for each
    case. With ``with_key``, a second stack with the same amount of data and the default KMS key takes its turn, too. So
    does a stack of each of the earlier ``releases``, with that release's command.
    """
    further_stack_count = len(releases) + (1 if with_key else 0)
    _check_enough_memory(max((case.megabytes for case in rounds), default=0), further_stack_count)
    for case, round_count in rounds.items():
        echo(f"creating a cluster of size {case.members} with {case.megabytes} MB")
        stack_name = f"restore-{case.members}x{case.megabytes}"
        target = _create_target(World(playground, stack_name), case, SnapshotKeyArn="off")
        targets = {STACK_METHOD: target}
        if with_key:
            echo("creating the same cluster with the default KMS key")
            # A World owns all machines whose names begin with its own, so a suffix would not separate the stacks.
            world = World(playground, f"key-{stack_name}")
            targets[KMS_KEY_METHOD] = _create_target(world, case)
        echo("creating the cluster of the script")
        with closing(
            RestoreScript(target.world, target.uri, case.members, folder / "restore-script")
        ) as script:
            methods = {
                SCRIPT_METHOD: partial(_restore_with_script, script),
                **{name: partial(_restore_and_profile, each, echo) for name, each in targets.items()},
            }
            for number, release in enumerate(releases):
                echo(f"creating the same cluster with release {release}")
                world = World(playground, f"earlier{number}-{stack_name}")
                targets[release] = _create_baseline_target(world, case, release, folder / release)
                # A profile needs the log messages of the current release.
                methods[release] = partial(_restore_with_command, targets[release])
            for round_number in range(1, round_count + 1):
                measurements = []
                for name, restore in rotate_for_round(methods.items(), round_number):
                    measurements.append({**case._asdict(), "round": round_number, "way": name, **restore()})
                    echo(RESTORE_LINE.format(**measurements[-1]))
                    used_target = targets.get(name, target)
                    _delete_databases(used_target.world, keep=used_target.uri)
                yield measurements
        for world in (each.world for each in targets.values()):
            _delete_databases(world, keep="")
            for machine in world.machines:
                playground.kill(machine)


def _create_target(world: World, case: RestoreCase, **parameters: str) -> RestoreTarget:
    """Create a stack with these further parameters, fill its cluster, and take a snapshot."""
    world.resize(case.members, **STACK_PARAMETERS, **parameters)
    return _fill_cluster_and_take_snapshot(world, case, tools.ROOT)


def _create_baseline_target(world: World, case: RestoreCase, release: str, source: Path) -> RestoreTarget:
    """Extract an earlier release into ``source``, create a stack with it, fill its cluster, and take a snapshot."""
    extract_baseline(release, source)
    deploy_baseline(world, source, STACK_PARAMETERS | {"ClusterSize": str(case.members)})
    return _fill_cluster_and_take_snapshot(world, case, source)


def _fill_cluster_and_take_snapshot(world: World, case: RestoreCase, source: Path) -> RestoreTarget:
    clients.fill_cluster(world.endpoints, world.client_bundle, case.megabytes, VALUES_PER_WRITE)
    with closing(create_client(world.endpoints[0], world.client_bundle(), timeout=60)) as etcd:
        etcd.put("/lock", "held", etcd.lease(LOCK_TTL_SECONDS))
    return RestoreTarget(world, _run_command(world, source, "snapshot").split()[-1], source)


def _restore_with_script(script: RestoreScript) -> dict[str, Any]:
    os.sync()  # The previous method must not leave its writes to this one.
    return {"gap_seconds": script.measure_write_gap()}


def _restore_with_command(target: RestoreTarget) -> dict[str, Any]:
    """Run ``etcd-resize restore`` while clients write, and return their longest gap and the command's duration."""
    world = target.world
    os.sync()
    with clients.run_writers(world.endpoints, world.client_bundle, clients.OUTAGE_WRITER_TIMING) as writers:
        writers.wait_for_next_writes()
        start_time = time.time()
        _run_command(world, target.source, "restore", target.uri, "--yes")
        seconds = time.time() - start_time
        return {
            "gap_seconds": writers.finish_and_get_longest_gap(),
            "start_time": start_time,
            "seconds": seconds,
        }


def _restore_and_profile(target: RestoreTarget, echo: Callable[[str], None]) -> dict[str, Any]:
    """Measure ``etcd-resize restore``, and add the functions' use of resources and a profile to the result."""
    playground = target.world.playground
    with _sample_function_usage(playground) as usage:
        measurement = _restore_with_command(target)
    start_time = measurement["start_time"]
    events = playground.client("logs").filter_log_events(
        logGroupName=playground.get_physical_ids(target.world.stack)["ProviderLog"],
        startTime=int(start_time * 1000),
    )
    log = [(event["timestamp"] / 1000, event["message"].strip()) for event in events["events"]]
    # A fallback, such as the wait for Patroni after a failed search, distorts the measurement.
    for _, message in log:
        if "[WARNING]" in message:
            echo(message)

    profile = build_profile(start_time, start_time + measurement["seconds"], log, usage.cpu_samples)
    verification_seconds = profile[VERIFICATION_STEP]["seconds"]
    echo(f"{target.world.stack}: the saved data was verified and stored in {verification_seconds:.1f} s")
    return measurement | {
        "function_cpu_seconds": sum(usage.cpu_seconds_by_process.values()),
        "function_peak_megabytes": usage.peak_bytes / 1024**2,
        "profile": profile,
        "log": [f"{logged_at - start_time:.1f} s: {message[:200]}" for logged_at, message in log],
    }


def _run_command(world: World, source: Path, *arguments: str) -> str:
    command = build_cli_command(source, *arguments, "--stack", world.stack)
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


def _check_enough_memory(megabytes: int, further_stack_count: int) -> None:
    """Raise PlaygroundError unless this machine has the free memory for a restore of this size.

    The stacks take turns, so each further one adds only its snapshot.
    """
    copies = MEMORY_PER_SNAPSHOT_BYTE + further_stack_count
    lines = Path("/proc/meminfo").read_text(encoding="ascii").splitlines()
    available = next(int(line.split()[1]) // 1000 for line in lines if line.startswith("MemAvailable:"))
    if (needed := copies * megabytes) > available:
        raise PlaygroundError(
            f"a restore of {megabytes} MB needs {needed} MB of memory, and {available} MB are free: choose less data"
            " with --restores"
        )
