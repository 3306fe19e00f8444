"""Measure the end-to-end time of a resize, alternating between `sam deploy` and `etcd-resize resize`."""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator
from typing import Any

from bench.figures.results import ETCD_RESIZE_COMMAND, SAM_COMMAND
from bench.figures.sampling import rotate_for_round
from playground.client.account import SAM_TIMEOUT_SECONDS, PlaygroundError
from playground.client.local import Playground
from playground.load.world import World

STACK_NAME = "etcd"
TARGET_SIZES = ("2", "1")
"""The smallest possible resizes, in which the command's own overhead matters most."""


def measure_resize_commands(playground: Playground, rounds: int) -> Iterator[dict[str, Any]]:
    """Measure how long `sam deploy` and `etcd-resize resize` each take to grow a cluster to two members and back.

    Yield one measurement for each command in each round. The function creates its own stack, and deletes that stack
    at the end. The playground must have a build that has not been packaged yet.
    """
    created = playground.deploy(STACK_NAME, {"ClusterSize": TARGET_SIZES[-1]})
    if not created.ok:
        raise PlaygroundError(f"{STACK_NAME} is in {created.status}: {created.reason}")
    commands_by_tool = {
        SAM_COMMAND: [
            playground.build_deploy_command(STACK_NAME, {"ClusterSize": size}, playground.built_template)
            for size in TARGET_SIZES
        ],
        ETCD_RESIZE_COMMAND: [["etcd-resize", "resize", size] for size in TARGET_SIZES],
    }
    for round_number in range(1, rounds + 1):
        for tool, commands in rotate_for_round(commands_by_tool.items(), round_number):
            started_at, cpu_before = time.monotonic(), _get_child_cpu_seconds()
            for command in commands:
                playground.run_command(*command, timeout=SAM_TIMEOUT_SECONDS)
            seconds, cpu_seconds = time.monotonic() - started_at, _get_child_cpu_seconds() - cpu_before
            yield {"round": round_number, "way": tool, "seconds": seconds, "processor_seconds": cpu_seconds}
    World(playground, STACK_NAME).delete()


def _get_child_cpu_seconds() -> float:
    """Return the total CPU time of the child processes that have exited.

    The playground's server is not included, because it is still running.
    """
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
