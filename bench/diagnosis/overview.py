"""Measure ``etcd-resize list`` and ``status`` with simulated network latency: ``python -m bench.diagnosis.overview``.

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
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from botocore.awsrequest import AWSResponse
from botocore.httpsession import URLLib3Session
from urllib3 import HTTPResponse

from bench.figures.sampling import compute_spread, format_spread, rotate_for_round
from etcd_resize_cli.__main__ import main as run_command
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.session.rate_limits import RateLimiter
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World

LATENCY_SECONDS, CLUSTER_COUNT, ROUNDS = 0.05, 10, 7
MAX_LIST_RATIO = 2
LONG_LATENCY_SECONDS = 1.0
"""A latency so high that a call which starts after another one has finished must have been waiting for it."""


class ResponseReplayer:
    """A replacement for boto3's HTTP transport that replays responses. Only new requests reach the playground."""

    def __init__(self) -> None:
        self._send = URLLib3Session.send
        self._responses: dict[object, tuple[int, dict[str, str], bytes]] = {}
        self._delay = 0.0
        self._calls: list[tuple[float, float]] = []

    def replay_response(self, session: URLLib3Session, request: Any) -> AWSResponse:
        """Return the recorded response to an AWS request after the simulated network delay.

        A request that has not been seen before is sent to the playground, and its response is recorded.
        """
        begin, key = time.monotonic(), (request.method, request.url, request.body)
        if key not in self._responses:
            response = self._send(session, request)
            self._responses[key] = response.status_code, dict(response.headers), response.content
        status, headers, body = self._responses[key]
        time.sleep(self._delay)
        self._calls.append((begin, time.monotonic()))
        return AWSResponse(
            request.url, status, headers, HTTPResponse(io.BytesIO(body), preload_content=False)
        )

    def measure_command(self, subcommand: str, delay: float, clusters: int = 1) -> SimpleNamespace:
        """Run an ``etcd-resize`` subcommand against recorded AWS responses that each take ``delay`` seconds.

        Return the duration, the number of API calls, and the length of the longest chain of calls that do not
        overlap in time. Raise RuntimeError if the subcommand fails.
        """
        self._delay, self._calls, list_stacks = delay, [], stacks.list_stacks
        with (
            patch.object(URLLib3Session, "send", autospec=True, side_effect=self.replay_response),
            patch.object(stacks, "list_stacks", lambda account: [*list_stacks(account)] * clusters),
            redirect_stdout(io.StringIO()) as printed,
        ):
            begin = time.monotonic()
            if run_command([subcommand]):
                raise RuntimeError(printed.getvalue())
            seconds = time.monotonic() - begin
        chain, chain_end = 0, 0.0
        for started, ended in sorted(self._calls, key=lambda call: call[1]):
            chain, chain_end = (chain + 1, ended) if started >= chain_end else (chain, chain_end)
        return SimpleNamespace(seconds=seconds, calls=len(self._calls), chain=chain)


def compare_listings(replayer: ResponseReplayer, label: str) -> float:
    """Time ``etcd-resize list`` for one cluster and for ten, print both durations, and return their ratio."""
    samples: dict[int, list[float]] = {1: [], CLUSTER_COUNT: []}
    for round_number in range(1, ROUNDS + 1):
        for count in rotate_for_round(samples, round_number):
            samples[count].append(replayer.measure_command("list", LATENCY_SECONDS, count).seconds)
    one_cluster, many_clusters = map(compute_spread, samples.values())
    ratio = many_clusters["median"] / one_cluster["median"]
    sys.stdout.write(
        f"{label}: {format_spread(one_cluster, 2)} s for one cluster, {format_spread(many_clusters, 2)} s for"
        f" {CLUSTER_COUNT}: {ratio:.2f} times as long\n"
    )
    return ratio


def main() -> int:
    """Measure ``etcd-resize list`` and ``etcd-resize status`` with simulated network latency, and print the results.

    Return 1 if listing ten clusters takes more than twice as long as listing one. That goal excludes the waits for
    AWS's quota of log searches, which no concurrency can shorten.
    """
    with Playground(tools.ROOT / ".playground/overview", network="127.94", port=0) as playground:
        playground.build()
        playground.package()
        World(playground, "etcd").resize(3)
        os.environ |= playground.aws_variables
        replayer = ResponseReplayer()
        for subcommand in ("list", "status"):
            replayer.measure_command(subcommand, 0.0)
    compare_listings(replayer, "list")
    with patch.object(RateLimiter, "wait_for_turn", lambda _self, **_: None):
        ratio = compare_listings(replayer, "list without the rate limit")
    status = replayer.measure_command("status", LONG_LATENCY_SECONDS)
    sys.stdout.write(f"status: {status.calls} calls, of which {status.chain} are sequential\n")
    return int(ratio > MAX_LIST_RATIO)


if __name__ == "__main__":
    sys.exit(main())
