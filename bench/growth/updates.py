"""Measure what the rule for the members' parameters costs an update: ``python -m bench.growth.updates``."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence

from bench.baseline import deploy_baseline, extract_baseline
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from bench.host import create_working_folder
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts.history import LATEST_RELEASE

CLUSTER_SIZE = 3
REPLACEMENT_ROUNDS = 6
UPDATE_ROUNDS = 12
MAX_RATIO = 1.1


def time_replacements(world: World) -> dict[str, list[float]]:
    """Time updates that replace all members: for a larger type, and for a switch of ``Members``, which undoes that."""
    enlargements = []
    switches = []
    for round_number in range(REPLACEMENT_ROUNDS):
        marker = "blue" if round_number % 2 else "green"
        enlargements.append(world.resize(CLUSTER_SIZE, InstanceType="t4g.medium").seconds)
        switches.append(world.resize(CLUSTER_SIZE, InstanceType="t4g.small", Members=marker).seconds)
    return {"a larger type": enlargements, "a switch of Members": switches}


def time_updates(worlds: Mapping[str, World]) -> dict[str, list[float]]:
    """Time updates that change a setting, but no member, in each of these stacks."""
    samples: dict[str, list[float]] = {label: [] for label in worlds}
    for round_number in range(1, UPDATE_ROUNDS + 1):
        for label, world in rotate_for_round(worlds.items(), round_number):
            deployment = world.resize(CLUSTER_SIZE, TimeoutSeconds=str(200 + round_number))
            samples[label].append(deployment.seconds)
    return samples


def print_comparison(samples: Mapping[str, Sequence[float]]) -> float:
    """Print two series of durations, and return the ratio of the first one's median to the second one's."""
    spreads = {label: compute_spread(seconds) for label, seconds in samples.items()}
    first, second = spreads.values()
    ratio = first["median"] / second["median"]

    durations = ", ".join(f"{label}: {format_spread(spread, 2)} s" for label, spread in spreads.items())
    sys.stdout.write(f"{durations}: {ratio:.2f} times as long\n")
    return ratio


def main() -> int:
    """Compare the updates, and return 1 if one takes a tenth longer than its counterpart."""
    folder = create_working_folder(tools.ROOT / "build/bench/updates")
    with Playground(folder / "aws", network="127.94", port=0) as playground:
        worlds = {}
        for stack, version in {"current": "HEAD", "earlier": LATEST_RELEASE}.items():
            source = folder / stack
            extract_baseline(version, source)
            worlds[version] = World(playground, stack)
            deploy_baseline(worlds[version], source, {"ClusterSize": str(CLUSTER_SIZE)})

        update_ratio = print_comparison(time_updates(worlds))
        replacement_ratio = print_comparison(time_replacements(worlds["HEAD"]))

    return int(max(update_ratio, replacement_ratio) > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
