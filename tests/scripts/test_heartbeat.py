"""Test the heartbeat that `make tools` prints while it downloads and compiles."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import redirect_stdout
from io import TextIOWrapper

import pytest

from playground.host.tools import ROOT
from scripts.tools.heartbeat import wait_with_heartbeat

pytestmark = pytest.mark.system_python


def test_heartbeat_repeats_until_the_command_exits_with_its_own_status() -> None:
    # The command exits once it has read two heartbeats. cat keeps the pipe open for any further ones.
    script = "read -r first; read -r second; exec 3<&0; cat <&3 >/dev/null & exit 7"
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as process:
        assert process.stdin
        with TextIOWrapper(process.stdin, encoding="utf-8") as pipe, redirect_stdout(pipe):
            assert wait_with_heartbeat(process, "still busy", 0.01) == 7


def test_killed_command_counts_as_a_failure() -> None:
    command = [sys.executable, "-m", "scripts.tools.heartbeat", "still busy", "sh", "-c", "kill -KILL $$"]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 128 + signal.SIGKILL


def test_each_download_and_build_of_the_first_demo_has_a_heartbeat() -> None:
    recipes = subprocess.check_output(["make", "--dry-run", "--always-make", "tools"], cwd=ROOT, text=True)
    commands = recipes.replace("\\\n", " ").splitlines()
    slow_commands = [line for line in commands if "pip sync" in line or "scripts.tools.etcd" in line]
    assert slow_commands
    assert [line for line in slow_commands if "scripts.tools.heartbeat" not in line] == []
