"""Test the results that the benchmark calculates from the measurements of `make bench`."""

from __future__ import annotations

from typing import Any

import pytest

from bench.page import (
    COMMAND_TABLE_MARKER,
    END_MARKER,
    GROWTH_TABLE_MARKER,
    PAGE_FILE,
    RESTORE_TABLE_MARKER,
    render_growth_table,
    render_tables,
    replace_between_markers,
)
from bench.results import (
    ETCD_RESIZE_COMMAND,
    SAM_COMMAND,
    SCRIPT_METHOD,
    STACK_METHOD,
    summarize_command_measurements,
    summarize_growth_measurements,
    summarize_restore_measurements,
)


def build_measurements(
    method: str, *growths: tuple[float, float], megabytes: int = 50
) -> list[dict[str, Any]]:
    """Build measurement records. Each item of ``growths`` is the duration and the longest write, in seconds."""
    common_fields = {"megabytes": megabytes, "way": method}
    return [common_fields | {"seconds": seconds, "longest_write": longest} for seconds, longest in growths]


def test_medians_are_compared_so_an_outlier_is_ignored() -> None:
    script = build_measurements(SCRIPT_METHOD, (6, 0.3), (30, 0.3), (6, 0.3))
    (row,) = summarize_growth_measurements(
        [*script, *build_measurements(STACK_METHOD, (6.8, 0.2), (6.8, 0.2), (40, 3))]
    )["growths"]
    assert (row["script_seconds"], row["stack_seconds"], row["reached"]) == (6, 6.8, True)
    assert (row["stack_write"], row["stack_longest_write"]) == (0.2, 3)


@pytest.mark.parametrize(("stack", "reached"), [((11.4, 0.5), True), ((11.6, 0.5), False), ((9, 0.6), False)])
def test_target_allows_slightly_slower_resize_but_no_slower_writes(
    *, stack: tuple[float, float], reached: bool
) -> None:
    (row,) = summarize_growth_measurements(
        [*build_measurements(SCRIPT_METHOD, (10, 0.5)), *build_measurements(STACK_METHOD, stack)]
    )["growths"]
    assert row["reached"] is reached


def test_results_replace_only_the_text_between_the_page_markers() -> None:
    growths = [
        *build_measurements(SCRIPT_METHOD, (20, 1.5), megabytes=2000),
        *build_measurements(STACK_METHOD, (21, 0.4), megabytes=2000),
    ]
    page_lines = render_growth_table(
        summarize_growth_measurements(growths) | {"day": "2026-12-20", "machine": "2 cores", "etcd": "3.6.17"}
    )
    row = "| 2000 MB | 1 | 20.0 | **21.0** | 1.50 (at most 1.50) | **0.40** (at most 0.40) | yes |"
    assert row in page_lines
    page = PAGE_FILE.read_text(encoding="utf-8")
    written = replace_between_markers(page, page_lines)
    assert row in written
    assert written.partition(GROWTH_TABLE_MARKER)[0] == page.partition(GROWTH_TABLE_MARKER)[0]
    assert written.partition(END_MARKER)[2] == page.partition(END_MARKER)[2] != ""


@pytest.mark.parametrize(("seconds", "reached"), [(27, True), (27.2, False)])
def test_command_benchmark_replaces_only_its_own_table(*, seconds: float, reached: bool) -> None:
    commands = summarize_command_measurements(
        [
            {"way": SAM_COMMAND, "seconds": seconds, "processor_seconds": 8},
            {"way": ETCD_RESIZE_COMMAND, "seconds": 20, "processor_seconds": 2},
        ]
    )
    assert commands["reached"] is reached
    run_details = {"commands": commands, "day": "2026-12-20", "machine": "2 cores", "etcd": "3.6.17"}
    ((marker, table),) = render_tables(summarize_growth_measurements([]) | run_details).items()
    page = PAGE_FILE.read_text(encoding="utf-8")
    before, _, after = replace_between_markers(page, table, marker).partition(COMMAND_TABLE_MARKER)
    assert before == page.partition(COMMAND_TABLE_MARKER)[0] != page
    assert f"| `sam deploy` | 1 | {seconds:.1f} | 8.0 |" in after


@pytest.mark.parametrize(("seconds", "reached"), [(15.0, True), (16.0, False)])
def test_restore_is_compared_with_the_script_and_with_the_limits_of_lambda(
    seconds: float, *, reached: bool
) -> None:
    usage = {"function_cpu_seconds": 10, "function_peak_megabytes": 130, "profile": []}
    restores = summarize_restore_measurements(
        [
            {"megabytes": 2000, "way": SCRIPT_METHOD, "seconds": 10},
            {"megabytes": 2000, "way": STACK_METHOD, "seconds": seconds, **usage},
        ]
    )
    assert [row["reached"] for row in restores] == [reached]
    tables = render_tables(
        {"restores": restores, "day": "2026-12-26", "machine": "2 cores", "etcd": "3.6.17"}
    )
    assert (
        f"| 2000 MB | 1 | 10.0 | {seconds} | **{seconds / 10}** | 10.0 | 35 | 130 |"
        in tables[RESTORE_TABLE_MARKER]
    )
    assert RESTORE_TABLE_MARKER in PAGE_FILE.read_text(encoding="utf-8")
