"""Measure both methods of adding members alternately, so that other load on the machine affects both equally."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from bench.baseline import deploy_baseline, extract_baseline
from bench.figures.results import SCRIPT_METHOD, STACK_METHOD
from bench.figures.sampling import rotate_for_round
from bench.growth import clients
from bench.growth.methods import INITIAL_SIZE, GrowthMethod
from bench.growth.script import ScriptMethod
from bench.growth.stack import StackMethod
from playground.client.local import Playground
from playground.load.world import World

STACK_PARAMETERS = {"TimeoutSeconds": "600", "QuotaBackendBytes": str(4 * 1024**3)}


def measure_cluster_growths(
    playground: Playground,
    folder: Path,
    rounds: Mapping[int, int],
    releases: Sequence[str],
    echo: Callable[[str], None],
) -> Iterator[dict[str, Any]]:
    """Grow a cluster from three to five members, alternately by a stack update and by a bare script.

    Yield each measurement as soon as it finishes. ``rounds`` maps megabytes of data to the number of rounds. A new
    stack is created for each amount of data. Each of the earlier ``releases`` takes its turns with a stack of its own.
    """
    for megabytes, round_count in rounds.items():
        echo(f"creating a cluster with {megabytes} MB")
        world = World(playground, f"etcd-{megabytes}")
        world.resize(INITIAL_SIZE, **STACK_PARAMETERS)
        clients.fill_cluster(world.endpoints, world.client_bundle, megabytes)
        methods: dict[str, GrowthMethod] = {STACK_METHOD: StackMethod(world)}
        for number, release in enumerate(releases):
            echo(f"creating a cluster of release {release}")
            earlier = World(playground, f"earlier{number}-{megabytes}")
            extract_baseline(release, folder / release)
            deploy_baseline(earlier, folder / release, STACK_PARAMETERS | {"ClusterSize": str(INITIAL_SIZE)})
            clients.fill_cluster(earlier.endpoints, earlier.client_bundle, megabytes)
            methods[release] = StackMethod(earlier)
        with closing(ScriptMethod(world, folder / "script")) as script:
            methods[SCRIPT_METHOD] = script
            for round_number in range(1, round_count + 1):
                for name, method in rotate_for_round(methods.items(), round_number):
                    yield {
                        "megabytes": megabytes,
                        "round": round_number,
                        "way": name,
                        **asdict(method.grow()),
                    }
                    method.shrink()
