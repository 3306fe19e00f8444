"""Run ``etcd-resize`` against recorded responses of AWS, to time it or to print its calls in sequence.

This file is also run as a script beside an earlier release, so it imports nothing from the benchmarks.
"""

from __future__ import annotations

import argparse
import base64
import io
import json
import os
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

from botocore.awsrequest import AWSResponse
from botocore.httpsession import URLLib3Session
from urllib3 import HTTPResponse

from etcd_resize_cli.__main__ import main as run_command
from etcd_resize_cli.cloud.cloudformation import stacks

LATENCY_SECONDS = 0.05
IDLE_SECONDS, IDLE_CPU_SECONDS = 0.06, 0.001
"""A process is waiting for its calls if it uses no more than the second time of a core within the first."""
VOLATILE_PATTERN = re.compile(
    r"\b[0-9a-f]{32}\b"
    r"|etcd-resize-[0-9a-f-]{36}"
    r"|\b1\d{9,18}(?:\.\d+)?\b"
    r"|\d{4}-\d\d-\d\dT[\d%A:.]+Z"
    r'|"timeout_seconds": [\d.]+'
)
"""The parts of a request that differ between two runs: IDs of runs, request tokens, times and timeouts."""
ACTION_PATTERN = re.compile(r"\bAction=(\w+)")


class MissingResponseError(BaseException):
    """A request that the recording lacks. It is no ``Exception``, because the command skips steps after those."""


@dataclass
class Recording:
    """The last response of the playground to each request."""

    variables: dict[str, str]
    """The environment variables that point the command at the playground."""
    started_at: float
    """The start of the recording. The age of the stack's events decides how many of them a command reads."""
    responses: dict[str, tuple[int, dict[str, str], str]] = field(default_factory=dict)
    """The status, the headers and the body in Base64, by the result of ``identify_request``."""

    @classmethod
    def load(cls, file: Path) -> Recording:
        """Read a recording from a file."""
        return cls(**json.loads(file.read_text(encoding="utf-8")))

    def save(self, file: Path) -> None:
        """Write the recording into a file."""
        file.write_text(json.dumps(asdict(self)), encoding="utf-8")

    @contextmanager
    def record(self) -> Iterator[None]:
        """Send boto3's requests to the playground, and keep the responses."""
        send = URLLib3Session.send

        def record_response(session: URLLib3Session, request: Any) -> AWSResponse:
            response = send(session, request)
            body = base64.b64encode(response.content).decode()
            self.responses[identify_request(request)] = response.status_code, dict(response.headers), body
            return self._build_response(request)

        with patch.object(URLLib3Session, "send", record_response):
            yield

    @contextmanager
    def replay(self, wait: Callable[[str], None]) -> Iterator[None]:
        """Answer each of boto3's requests after a call of ``wait`` with the name of its operation.

        Raise MissingResponseError at the end if the recording has lacked a response, even in a background thread.
        """
        missing = []

        def replay_response(_session: URLLib3Session, request: Any) -> AWSResponse:
            if (key := identify_request(request)) not in self.responses:
                missing.append(key)
                raise MissingResponseError(key)

            wait(name_operation(request))
            return self._build_response(request)

        with patch.object(URLLib3Session, "send", replay_response):
            yield
        if missing:
            raise MissingResponseError(*missing)

    def _build_response(self, request: Any) -> AWSResponse:
        status, headers, body = self.responses[identify_request(request)]
        stream = HTTPResponse(io.BytesIO(base64.b64decode(body)), preload_content=False)
        return AWSResponse(request.url, status, headers, stream)


def identify_request(request: Any) -> str:
    """Return a text that is the same for this request in each run of a command."""
    headers = (_decode(request.headers.get(name)) for name in ("X-Amz-Target", "Range"))
    return VOLATILE_PATTERN.sub("*", " ".join((request.method, request.url, *headers, _decode(request.body))))


def name_operation(request: Any) -> str:
    """Return the name of a request's operation, or its method and the end of its path if it names none."""
    if target := _decode(request.headers.get("X-Amz-Target")):
        return target.rpartition(".")[2]
    if action := ACTION_PATTERN.search(_decode(request.body)):
        return action[1]
    return f"{request.method} {'/'.join(urlsplit(request.url).path.split('/')[-2:])}"


def _decode(value: object) -> str:
    """Return the text of a header or a body, or an empty string for a file that is uploaded."""
    if isinstance(value, bytes):
        return value.decode("latin-1")
    return value if isinstance(value, str) else ""


class Lockstep:
    """A gate that holds all calls until the process has nothing else to do, and then answers them together.

    The number of these steps is the longest chain of calls that do not overlap. Unlike with a fixed latency, the time
    that a thread takes to start does not change it.
    """

    def __init__(self) -> None:
        self.steps: list[list[str]] = []
        self._waiting: list[str] = []
        self._condition = threading.Condition()
        threading.Thread(target=self._release_when_idle, daemon=True).start()

    def wait(self, operation: str) -> None:
        """Block until the next step."""
        with self._condition:
            self._waiting.append(operation)
            self._condition.wait()

    def _release_when_idle(self) -> None:
        while True:
            cpu_seconds = time.process_time()
            time.sleep(IDLE_SECONDS)
            with self._condition:
                if self._waiting and time.process_time() - cpu_seconds < IDLE_CPU_SECONDS:
                    self.steps.append(self._waiting)
                    self._waiting = []
                    self._condition.notify_all()


def format_steps(steps: Sequence[Sequence[str]]) -> list[str]:
    """Return a line for each step, and a last one with the totals."""
    lines = []
    for number, step in enumerate(steps, 1):
        counts = sorted(Counter(step).items())
        names = (f"{count} x {name}" if count > 1 else name for name, count in counts)
        lines.append(f"{number:3}. {', '.join(names)}")
    return [*lines, f"{sum(map(len, steps))} calls, {len(steps)} in sequence"]


def wait_for_network(_operation: str) -> None:
    """Wait for one simulated round trip."""
    time.sleep(LATENCY_SECONDS)


def _run_command(recording: Recording, arguments: list[str]) -> int:
    """Run the command, and return its exit status. The stack's events count as recent if they were so at first."""
    recent_seconds = stacks.RECENT_EVENT_SECONDS + time.time() - recording.started_at

    with (
        patch.dict(os.environ, recording.variables),
        patch.object(stacks, "RECENT_EVENT_SECONDS", recent_seconds),
        patch.object(sys, "argv", ["etcd-resize", *arguments]),
    ):
        return run_command()


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.diagnosis.replay", description=__doc__)
    parser.add_argument(
        "mode",
        choices=("record", "delay", "count"),
        help="add the playground's responses, replay them with latency, or print the calls to the standard error",
    )
    parser.add_argument("recording", type=Path)
    parser.add_argument("words", nargs=argparse.REMAINDER, help="the arguments of etcd-resize")
    options = parser.parse_args(arguments)
    recording = Recording.load(options.recording)

    if options.mode == "record":
        with recording.record():
            status = _run_command(recording, options.words)
        recording.save(options.recording)
        return status

    if options.mode == "delay":
        with recording.replay(wait_for_network):
            return _run_command(recording, options.words)

    lockstep = Lockstep()
    with recording.replay(lockstep.wait):
        status = _run_command(recording, options.words)
    print(*format_steps(lockstep.steps), sep="\n", file=sys.stderr)
    return status


if __name__ == "__main__":
    sys.exit(main())
