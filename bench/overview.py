"""Measures ``etcd-resize list`` and ``status`` with AWS at a distance: ``python -m bench.overview``.

The answers are those of the playground for a cluster of three. They are recorded once, and boto3 then gets each after a
delay, so the playground's own work does not count. For ten clusters, CloudFormation lists that stack ten times.
"""

from __future__ import annotations

import io
import os
import statistics
import sys
import time
from contextlib import redirect_stdout
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from botocore.awsrequest import AWSResponse
from botocore.httpsession import URLLib3Session
from urllib3 import HTTPResponse

from etcd_resize_cli.__main__ import main as command
from etcd_resize_cli.cloud import stacks
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World

DELAY, CLUSTERS, ROUNDS = 0.05, 10, 7
LONG_DELAY = 1.0
"""So long that a call which begins after another one has ended has waited for it."""


class Recording:
    """Stands for boto3's connections. A request that is new goes to the playground."""

    def __init__(self) -> None:
        self._send = URLLib3Session.send
        self._answers: dict[object, tuple[int, dict[str, str], bytes]] = {}
        self._delay = 0.0
        self._calls: list[tuple[float, float]] = []

    def answer(self, session: URLLib3Session, request: Any) -> AWSResponse:
        """The recorded answer, after the delay."""
        begin, key = time.monotonic(), (request.method, request.url, request.body)
        if key not in self._answers:
            real = self._send(session, request)
            self._answers[key] = real.status_code, dict(real.headers), real.content
        status, headers, body = self._answers[key]
        time.sleep(self._delay)
        self._calls.append((begin, time.monotonic()))
        return AWSResponse(
            request.url, status, headers, HTTPResponse(io.BytesIO(body), preload_content=False)
        )

    def run(self, word: str, delay: float, clusters: int = 1) -> SimpleNamespace:
        """Run the command: its seconds, its calls, and how many of them make the longest chain."""
        self._delay, self._calls, every = delay, [], stacks.every
        with (
            patch.object(URLLib3Session, "send", autospec=True, side_effect=self.answer),
            patch.object(stacks, "every", lambda account: [*every(account)] * clusters),
            redirect_stdout(io.StringIO()) as printed,
        ):
            begin = time.monotonic()
            if command([word]):
                raise RuntimeError(printed.getvalue())
            seconds = time.monotonic() - begin
        chain, free = 0, 0.0
        for begun, ended in sorted(self._calls, key=lambda call: call[1]):
            chain, free = (chain + 1, ended) if begun >= free else (chain, free)
        return SimpleNamespace(seconds=seconds, calls=len(self._calls), chain=chain)


def main() -> int:
    """Print the figures. The exit status is 1 if ten clusters take more than twice as long as one."""
    with Playground(tools.ROOT / ".playground/overview", network="127.94", port=0) as playground:
        playground.build()
        playground.package()
        World(playground, "etcd").resize(3)
        os.environ |= playground.settings
        recording = Recording()
        for word in ("list", "status"):
            recording.run(word, 0.0)
    rounds = [[recording.run("list", DELAY, count).seconds for count in (1, CLUSTERS)] for _ in range(ROUNDS)]
    one, many = map(statistics.median, zip(*rounds, strict=True))
    status = recording.run("status", LONG_DELAY)
    sys.stdout.write(
        f"list: {one:.2f} s for one cluster, {many:.2f} s for {CLUSTERS}: {many / one:.2f} times as long\n"
        f"status: {status.calls} calls, of which {status.chain} wait for each other\n"
    )
    return int(many > 2 * one)


if __name__ == "__main__":
    sys.exit(main())
