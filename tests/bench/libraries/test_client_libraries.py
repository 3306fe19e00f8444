"""Test the benchmark that runs client libraries with their default settings."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench.libraries.client_libraries import main
from playground.host import tools


@pytest.mark.parametrize("option", ["--rounds=0", "--steps=8", "--libraries=cobol", "--directory="])
def test_invalid_option_is_refused(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main([option])
    assert f"argument {option.partition('=')[0]}" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.stack
def test_compacted_watch_ends_only_when_its_member_leaves(tmp_path: Path) -> None:
    """The first step changes nothing. Without the compaction, the Go client would resume its watch in the second."""
    options = ["--rounds=1", "--steps", "3", "replace", "--pending-seconds=1", f"--directory={tmp_path}"]
    command = [
        sys.executable,
        "-m",
        "bench.libraries.client_libraries",
        *options,
        "--libraries",
        "go",
        "python-etcd3",
    ]
    run = subprocess.run(command, cwd=tools.ROOT, capture_output=True, text=True, check=False)
    rows = [line.split(" | ") for line in run.stdout.splitlines() if line.startswith(("| Go", "| Python"))]
    lost_leases_and_ended_watches = [row[5:7] for row in rows]
    assert lost_leases_and_ended_watches == [["0", "1"]] * 3, run.stdout + run.stderr
    assert run.returncode == ("MISSED" in run.stdout)
