"""Measure ``etcd-resize list`` with simulated network latency: ``python -m bench.diagnosis.overview``.

The playground's responses for a cluster of three members are recorded once. They are then replayed to boto3 with a
delay, so that the playground's own work is not measured. To simulate ten clusters, the same stack is listed ten
times.
"""

from __future__ import annotations

import io
import os
import sys
import time
from contextlib import redirect_stdout
from unittest.mock import patch

from bench.diagnosis.replay import Recording, wait_for_network
from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from etcd_resize_cli.__main__ import main as run_command
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.session.rate_limits import RateLimiter
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World

CLUSTER_COUNT, ROUNDS = 10, 7
MAX_LIST_RATIO = 2


def time_listing(clusters: int) -> float:
    """Return the seconds that ``etcd-resize list`` takes for this many clusters. Raise RuntimeError if it fails."""
    list_stacks = stacks.list_stacks
    with (
        patch.object(stacks, "list_stacks", lambda account: [*list_stacks(account)] * clusters),
        redirect_stdout(io.StringIO()) as printed,
    ):
        started_at = time.monotonic()
        if run_command(["list"]):
            raise RuntimeError(printed.getvalue())
        return time.monotonic() - started_at


def compare_listings(label: str) -> float:
    """Time ``etcd-resize list`` for one cluster and for ten, print both durations, and return their ratio."""
    samples: dict[int, list[float]] = {1: [], CLUSTER_COUNT: []}
    for round_number in range(1, ROUNDS + 1):
        for count in rotate_for_round(samples, round_number):
            samples[count].append(time_listing(count))
    one_cluster, many_clusters = map(compute_spread, samples.values())
    ratio = many_clusters["median"] / one_cluster["median"]
    sys.stdout.write(
        f"{label}: {format_spread(one_cluster, 2)} s for one cluster, {format_spread(many_clusters, 2)} s for"
        f" {CLUSTER_COUNT}: {ratio:.2f} times as long\n"
    )
    return ratio


def main() -> int:
    """Measure ``etcd-resize list`` with simulated network latency, and print the results.

    Return 1 if listing ten clusters takes more than twice as long as listing one. That goal excludes the waits for
    AWS's quota of log searches, which no concurrency can shorten.
    """
    with Playground(tools.ROOT / ".playground/overview", network="127.94", port=0) as playground:
        playground.build()
        playground.package()
        World(playground, "etcd").resize(3)
        os.environ |= playground.aws_variables
        recording = Recording(playground.aws_variables, time.time())
        with recording.record():
            time_listing(1)

    with recording.replay(wait_for_network):
        compare_listings("list")
        with patch.object(RateLimiter, "wait_for_turn", lambda _self, **_: None):
            ratio = compare_listings("list without the rate limit")
    return int(ratio > MAX_LIST_RATIO)


if __name__ == "__main__":
    sys.exit(main())
