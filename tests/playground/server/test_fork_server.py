"""Test that a process from the fork server behaves like a newly started interpreter."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from playground.server.aws_lambda.forked_process import ForkedProcess, ForkServer

Start = Callable[[str], ForkedProcess]

SCRIPT = """
import json, os, sitecustomize, subprocess, sys
print("to the log", file=sys.stderr, flush=True)
status = subprocess.run(["sh", "-c", "exit 3"]).returncode
print(json.dumps([dict(os.environ), os.getcwd(), sitecustomize.SEEN, status]), flush=True)
print(input(), flush=True)
"""


@pytest.fixture(scope="module")
def server() -> Iterator[ForkServer]:
    with closing(ForkServer(sys.executable, {**os.environ, "ONLY_IN_THE_SERVER": "yes"})) as running:
        yield running


@pytest.fixture
def start(server: ForkServer, tmp_path: Path) -> Iterator[Start]:
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "sitecustomize.py").write_text("import os\nSEEN = os.environ['NAME']")
    environment = {"PYTHONPATH": str(tmp_path), "PATH": os.defpath}
    with ExitStack() as cleanup:
        yield lambda name: cleanup.enter_context(
            closing(server.start_script("script.py", str(tmp_path), {**environment, "NAME": name}))
        )


@pytest.mark.ci
def test_concurrent_processes_have_their_own_environment_and_streams(start: Start, tmp_path: Path) -> None:
    names = [letter * 100_000 for letter in "abcdefgh"]  # Each request is longer than one read.
    with ThreadPoolExecutor(len(names)) as pool:
        processes = list(pool.map(start, names))
    for name, process in zip(names, processes, strict=True):
        environment, directory, seen_at_startup, child_status = json.loads(process.stdout.readline())
        assert environment.keys() == {"PYTHONPATH", "PATH", "NAME"}
        assert (directory, seen_at_startup, child_status) == (str(tmp_path), name, 3)
        assert process.poll() is None
        process.stdin.write(f"{name[0]}\n")
        assert (process.stdout.read(), process.stderr.read()) == (f"{name[0]}\n", "to the log\n")
        process.wait(timeout=30)


def test_process_runs_until_it_is_terminated(start: Start) -> None:
    process = start("waiting")
    process.stdout.readline()
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(timeout=0.01)
    process.terminate()
    process.wait(timeout=30)
    assert process.poll() is not None
