"""Test that the snapshot benchmark runs, with a small database."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from bench.snapshots.snapshot import main


@pytest.mark.long
@pytest.mark.integration
def test_benchmark_measures_each_way_and_deletes_its_files(
    addresses: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    sizes = ["--megabytes=20", "--listings=1500", "--rounds=1"]
    assert main([*sizes, f"--address={addresses[1]}", f"--directory={tmp_path}"]) == 0
    ways = re.findall(r"\| ([a-z ]+) \| \d", capsys.readouterr().out)
    assert ways == ["proxy function", "etcdctl and curl", "health function"]
    assert not any(tmp_path.iterdir())
