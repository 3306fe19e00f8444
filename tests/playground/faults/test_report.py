"""Test the fault report and the registry of faults, without etcd or a playground."""

from __future__ import annotations

import io
import json
from pathlib import Path

from rich.console import Console

from playground.faults import registry, report
from playground.faults.report import FaultResult

PASSED_ROW = FaultResult(
    "one", "kills", "SIGKILL", "it works", held=True, seconds=3.25, acked=100, end_state="UPDATE_COMPLETE"
)
FAILED_ROW = FaultResult(
    "two", "aws", "no EC2", "it works", held=False, acked=7, lost=2, failed=1, problems=("2 writes are lost",)
)
SKIPPED_ROW = FaultResult("three", "machines", "", "", held=None, sentence="it needs root")


def test_result_file_has_totals_and_required_fields(tmp_path: Path) -> None:
    file = tmp_path / "faults/result.json"
    report.write_results([PASSED_ROW, FAILED_ROW, SKIPPED_ROW], file, version="3.5.16", seconds=12.34)
    result = json.loads(file.read_text(encoding="utf-8"))
    assert (result["held"], result["not_held"], result["skipped"]) == (1, 1, 1)
    assert (result["acked"], result["lost"], result["failed"], result["seconds"]) == (107, 2, 1, 12.3)
    expected = {"name", "held", "seconds", "acked", "lost", "failed", "end_state", "sentence"}
    assert all(expected <= row.keys() for row in result["faults"])
    assert [row["held"] for row in result["faults"]] == [True, False, None]


def test_one_failed_scenario_fails_the_run() -> None:
    assert report.compute_exit_status([PASSED_ROW]) == 0
    assert report.compute_exit_status([PASSED_ROW, SKIPPED_ROW]) == 0
    assert report.compute_exit_status([PASSED_ROW, FAILED_ROW]) == 1


def test_run_without_executed_scenarios_fails() -> None:
    assert report.compute_exit_status([]) == 1
    assert report.compute_exit_status([SKIPPED_ROW]) == 1


def test_progress_line_shows_problems_and_skip_reason() -> None:
    assert report.format_progress_line(PASSED_ROW, 1, 3) == "[ 1/3] held       3.2 s  one"
    assert report.format_progress_line(FAILED_ROW, 2, 3).splitlines()[1].strip() == "2 writes are lost"
    assert report.format_progress_line(SKIPPED_ROW, 3, 3).endswith("three: it needs root")


def test_the_table_shows_every_row_and_its_problems() -> None:
    console = Console(width=140, file=io.StringIO(), record=True)
    console.print(report.render_table([PASSED_ROW, FAILED_ROW, SKIPPED_ROW]))
    drawn = console.export_text()
    assert all(
        word in drawn for word in ("one", "NOT HELD", "2 writes are lost", "skipped", "UPDATE_COMPLETE")
    )


def test_summary_counts_scenarios_and_writes() -> None:
    assert report.format_summary([PASSED_ROW, FAILED_ROW, SKIPPED_ROW], 12.0) == (
        "1 faults held, 1 did not, 1 were skipped, in 12 s: 107 writes acknowledged, 2 lost, 1 failed."
    )


def test_faults_have_unique_names_and_valid_sizes() -> None:
    names = [fault.name for fault in registry.FAULTS]
    assert len(set(names)) == len(names)
    for fault in registry.FAULTS:
        assert 1 <= fault.size <= 7 or (fault.size == 0 and fault.alone and fault.ends_deleted), fault.name
        assert fault.ends_deleted or 1 <= fault.next_size <= 7, fault.name


def test_faults_are_selected_by_name_prefix_or_group() -> None:
    assert len(registry.select_faults([])) == len(registry.FAULTS)
    assert [fault.name for fault in registry.select_faults(["answers twice"])] == ["answers twice"]
    assert {fault.group for fault in registry.select_faults(["aws"])} == {"aws"}
    assert len(registry.select_faults(["killed before-answer"])) == 2
    assert registry.select_faults(["nothing is called so"]) == ()
