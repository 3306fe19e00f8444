"""Measure ``etcd-resize status`` against an earlier version, and with hanging members: ``make bench-status``.

Each version runs its own command against its own stack, in the same playground. The samples alternate, so that other
load on the machine affects both versions equally.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from bench.baseline import build_cli_command, deploy_baseline, extract_baseline
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import machines

MAX_SLOWDOWN = 1.10
"""On a healthy cluster, the command may take at most this many times as long as the earlier version."""
MAX_SECONDS_WITH_HANGING_MEMBERS = 20.0
HEALTHY_SIZE, LARGE_SIZE, HANGING_MEMBERS = 3, 7, 3
WARM_UP_ROUNDS, HANGING_ROUNDS = 2, 3
COMMAND_TIMEOUT_SECONDS = 120.0


def time_status(world: World, source: Path, healthy_members: int) -> float:
    """Run the command of the version in ``source``, and return its duration in seconds.

    Raise PlaygroundError unless it finds the expected number of healthy members.
    """
    command = build_cli_command(source, "status", "--stack", world.stack)
    started_at = time.monotonic()
    printed = world.playground.run_command(*command, timeout=COMMAND_TIMEOUT_SECONDS, check=False).stdout
    if f" {healthy_members} of " not in printed.partition("\n")[0]:
        raise PlaygroundError(f"status does not find {healthy_members} healthy members:\n{printed}")
    return time.monotonic() - started_at


def compare_on_healthy_clusters(versions: Sequence[tuple[World, Path]], rounds: int) -> float:
    """Time the earlier and the current version in turn, print the medians, and return the median of their ratios."""
    samples = []
    for round_number in range(1, WARM_UP_ROUNDS + rounds + 1):
        order = rotate_for_round(versions, round_number)
        seconds = {world.stack: time_status(world, source, HEALTHY_SIZE) for world, source in order}
        samples.append([seconds[world.stack] for world, _ in versions])
    samples = samples[WARM_UP_ROUNDS:]
    before, after = (format_spread(compute_spread(seconds), 2) for seconds in zip(*samples, strict=True))
    ratio = median(current / earlier for earlier, current in samples)
    sys.stdout.write(
        f"{HEALTHY_SIZE} healthy members: {before} s before, {after} s now;"
        f" {ratio:.2f} times as long in the median of {rounds} rounds\n"
    )
    return ratio


def measure_with_hanging_members(world: World) -> float:
    """Grow the cluster, freeze its leader and two other members, and return the longest duration of ``status``."""
    world.resize(LARGE_SIZE, TimeoutSeconds="300")
    leader = world.wait_for_healthy_voters(LARGE_SIZE).leader
    healthy = median(time_status(world, tools.ROOT, LARGE_SIZE) for _ in range(HANGING_ROUNDS))
    leader_first = sorted(world.machines, key=lambda machine: not (leader and machine.name == leader.name))
    for machine in leader_first[:HANGING_MEMBERS]:
        machines.pause(machine)
    wait_until(lambda: world.read_cluster_view().has_quorum, "the others have elected a leader")
    longest = max(time_status(world, tools.ROOT, LARGE_SIZE - HANGING_MEMBERS) for _ in range(HANGING_ROUNDS))
    sys.stdout.write(
        f"{LARGE_SIZE} members: {healthy:.2f} s if all are healthy, and at most {longest:.2f} s if {HANGING_MEMBERS}"
        f" hang; {longest / healthy:.1f} times as long\n"
    )
    return longest


def main(arguments: Sequence[str] | None = None) -> int:
    """Run both measurements, and return 1 if either misses its goal."""
    parser = argparse.ArgumentParser(prog="python -m bench.diagnosis.status", description=__doc__)
    parser.add_argument(
        "--baseline", default="", help="a git revision to compare with, instead of the last release"
    )
    parser.add_argument(
        "--rounds", type=int, default=21, help="how often each version runs on a healthy cluster"
    )
    options = parser.parse_args(arguments)
    with (
        tempfile.TemporaryDirectory() as baseline,
        Playground(tools.ROOT / ".playground/bench-status") as playground,
    ):
        extract_baseline(options.baseline, Path(baseline))
        playground.build()
        playground.package()
        before, after = World(playground, "before"), World(playground, "after")
        # The restarts add reads to the health report, and are not on by default in every release.
        deploy_baseline(before, Path(baseline), {"ClusterSize": str(HEALTHY_SIZE), "RestartMembers": "on"})
        after.resize(HEALTHY_SIZE, TimeoutSeconds="300")
        ratio = compare_on_healthy_clusters([(before, Path(baseline)), (after, tools.ROOT)], options.rounds)
        seconds = measure_with_hanging_members(after)
    return int(ratio > MAX_SLOWDOWN or seconds > MAX_SECONDS_WITH_HANGING_MEMBERS)


if __name__ == "__main__":
    sys.exit(main())
