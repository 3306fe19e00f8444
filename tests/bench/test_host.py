"""Test how the benchmarks measure steal time, and which files they delete."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

import pytest
from rich.console import Console

from bench import __main__ as growth
from bench.host import CpuTimes, create_working_folder, read_cpu_times
from bench.libraries import patroni
from playground.client.account import PlaygroundError

each_benchmark = pytest.mark.parametrize("benchmark", [growth, patroni], ids=["growth", "patroni"])


def test_steal_time_is_a_share_of_the_requested_time_and_ignores_idle_time(tmp_path: Path) -> None:
    statistics = tmp_path / "stat"
    statistics.write_text("cpu  100 10 50 9000 70 1 2 500 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n")
    earlier = read_cpu_times(statistics)
    statistics.write_text("cpu  140 15 70 9900 90 5 8 525 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n")
    assert read_cpu_times(statistics).compute_steal_percent(earlier) == 25
    assert earlier.compute_steal_percent(earlier) == 0


@each_benchmark
def test_benchmark_deletes_only_the_files_of_its_last_run(
    benchmark: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders = []

    def fail_to_start(folder: Path, **_: object) -> None:
        folders.append(folder)
        raise PlaygroundError("the test ends here")

    monkeypatch.setattr(benchmark, "Playground", fail_to_start)
    monkeypatch.chdir(tmp_path)
    notes, leftover = tmp_path / "notes.txt", create_working_folder(tmp_path) / "old.log"
    notes.touch()
    leftover.touch()
    assert benchmark.main(["--directory=."]) != 0
    assert (notes.exists(), leftover.exists()) == (True, False)
    assert folders == [leftover.parent / "aws"]


@each_benchmark
def test_empty_directory_is_refused(
    benchmark: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit):
        benchmark.main(["--directory="])
    assert "the path must not be empty" in capsys.readouterr().err


def test_only_the_step_that_lost_cpu_time_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    readings = iter([CpuTimes(0, 0), CpuTimes(40, 60), CpuTimes(139, 61)])
    monkeypatch.setattr(growth, "read_cpu_times", lambda: next(readings))
    echo = growth.make_progress_printer(Console())
    echo("first")
    assert "withheld 60% of the CPU time" in capsys.readouterr().out
    echo("second")
    assert "warning" not in capsys.readouterr().out
