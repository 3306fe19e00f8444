"""Measures a resize from the command to its end, by `sam deploy` and by `etcd-resize resize` in turns."""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator
from typing import Any

from bench.figures import OWN, SAM
from playground.client.account import COMMAND_SECONDS, PlaygroundError
from playground.client.local import Playground
from playground.load.world import World

STACK = "etcd"
SIZES = ("2", "1")
"""The smallest resizes, in which a command's own time counts most."""


def measured(playground: Playground, rounds: int) -> Iterator[dict[str, Any]]:
    """Yield the time of each way for all ``SIZES``. The playground must have a build that is not packaged yet."""
    created = playground.deploy(STACK, {"ClusterSize": SIZES[-1]})
    if not created.ok:
        raise PlaygroundError(f"{STACK} is in {created.status}: {created.reason}")
    ways = {
        SAM: [
            playground.deploy_command(STACK, {"ClusterSize": size}, playground.built_template)
            for size in SIZES
        ],
        OWN: [["etcd-resize", "resize", size] for size in SIZES],
    }
    for turn in range(1, rounds + 1):
        for way, commands in ways.items():
            begun, used = time.monotonic(), _processor_seconds()
            for command in commands:
                playground.run(*command, timeout=COMMAND_SECONDS)
            seconds, processor = time.monotonic() - begun, _processor_seconds() - used
            yield {"round": turn, "way": way, "seconds": seconds, "processor_seconds": processor}
    World(playground, STACK).delete()


def _processor_seconds() -> float:
    """Of the commands that have ended. The local AWS still runs, so it does not count."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
