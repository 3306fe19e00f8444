"""Write the results of the last ``make bench`` into ``docs/contributing/benchmarks.md``: ``make bench-page``."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.figures.restore_profile import STEPS
from bench.figures.results import (
    KEY_FIGURES,
    MAX_SAM_TO_COMMAND_RATIO,
    PROVIDER_MEGABYTES,
    PROVIDER_TIMEOUT_SECONDS,
    SCRIPT_METHOD,
    STACK_METHOD,
)
from bench.figures.sampling import format_spread
from playground.host import tools

PAGE_FILE = tools.ROOT / "docs/contributing/benchmarks.md"
RESULT_FILE = tools.ROOT / "build/bench/result.json"
GROWTH_TABLE_MARKER, END_MARKER = (
    "<!-- figures: written by make bench-page -->",
    "<!-- end of the figures -->",
)
RESTORE_TABLE_MARKER = "<!-- figures of the restores: written by make bench-page -->"
RESTORE_CASE_CELL = "{members} x {megabytes} MB"
PROFILE_CELL = "{seconds:.1f} ({function_cpu_seconds:.1f}, {server_cpu_seconds:.1f})"
GROWTH_TABLE_HEADER = (
    "data",
    "growths",
    "script, s",
    "stack, s",
    "ratio",
    "longest write, script, s",
    "longest write, stack, s",
)


def render_growth_table(result: Mapping[str, Any]) -> list[str]:
    """Return a Markdown table that compares adding members through a stack update with adding them by a bare script."""
    rows = [
        (
            f"{row['megabytes']} MB",
            str(row["rounds"]),
            format_spread(row["script_seconds"]),
            format_spread(row["stack_seconds"]),
            f"**{row['ratio']:.2f}**",
            format_spread(row["script_write"], 2),
            format_spread(row["stack_write"], 2),
        )
        for row in result["growths"]
    ]
    return _render_table(result, GROWTH_TABLE_HEADER, rows)


def render_command_table(result: Mapping[str, Any]) -> list[str]:
    """Return a Markdown table that compares the durations of `sam deploy` and `etcd-resize resize`."""
    commands = result["commands"]
    rows = [
        (
            f"`{tool}`",
            str(commands["rounds"]),
            format_spread(row["seconds"]),
            format_spread(row["processor_seconds"]),
        )
        for tool, row in commands["ways"].items()
    ]
    table = _render_table(result, ("command", "rounds", "1 → 2 → 1, s", "its processor time, s"), rows)
    return [*table, "", f"sam takes **{commands['ratio']:.2f}** times as long."]


def render_restore_tables(result: Mapping[str, Any]) -> list[str]:
    """Return Markdown tables that compare ``etcd-resize restore`` with the script and with Lambda's limits."""
    restores = result["restores"]
    header = ("members x data", "rounds", "gap, script, s", "gap, command, s", "ratio", "whole command, s")
    rows = [
        (
            RESTORE_CASE_CELL.format(**row),
            str(row["rounds"]),
            *(format_spread(row["gaps"][way]) for way in (SCRIPT_METHOD, STACK_METHOD)),
            f"**{row['script_ratio']:.2f}**",
            format_spread(row["command_seconds"]),
        )
        for row in restores
    ]
    return [*_render_table(result, header, rows), "", *_render_lambda_usage_table(restores)]


def render_key_table(result: Mapping[str, Any]) -> list[str]:
    """Return a Markdown table that compares the restores with a KMS key with those without one."""
    header = (
        *("members x data", "rounds", "gap, s", "ratio", "whole command, s", "ratio"),
        *("CPU time of the Lambda functions, s", "ratio"),
    )
    rows = []
    for row in result["restores"]:
        cells = [RESTORE_CASE_CELL.format(**row), str(row["rounds"])]
        for comparison in (row["with_key"][figure] for figure in KEY_FIGURES):
            cells += [format_spread(comparison["spread"]), f"**{comparison['ratio']:.2f}**"]
        rows.append(cells)
    return _render_table(result, header, rows)


def render_analysis(result: Mapping[str, Any]) -> list[str]:
    """Return the lines that only ``make bench`` prints: the restore's steps, earlier releases, and missed goals."""
    growths, restores, commands = (
        result.get("growths", ()),
        result.get("restores", ()),
        result.get("commands"),
    )
    lines = [*_render_profile_table(restores), ""] if restores else []
    lines += [
        f"In the same run, release {release} took {format_spread(row[f'{release}_seconds'])} s with"
        f" {row['megabytes']} MB, and its longest write {format_spread(row[f'{release}_write'], 2)} s."
        for row in growths
        for release in row["releases"]
    ]
    lines += [
        f"In the same run, release {release} had a gap of {format_spread(row['gaps'][release])} s with"
        f" {RESTORE_CASE_CELL.format(**row)}."
        for row in restores
        for release in row["releases"]
    ]
    lines += [
        f"The whole command of {release} took {format_spread(seconds)} s with {RESTORE_CASE_CELL.format(**row)}."
        for row in restores
        for release, seconds in row["command_seconds_by_release"].items()
    ]
    lines += [
        f"Goal missed with {row['megabytes']} MB: the stack's longest write exceeds the script's beyond the noise."
        for row in growths
        if not row["reached"]
    ]
    lines += [
        f"Goal missed with {RESTORE_CASE_CELL.format(**row)}: {goal}."
        for row in restores
        for goal in row["missed_goals"]
    ]
    if commands and not commands["reached"]:
        lines.append(
            f"Goal missed: sam takes at most {MAX_SAM_TO_COMMAND_RATIO:g} times as long as etcd-resize."
        )
    return lines


def _render_lambda_usage_table(restores: Sequence[Mapping[str, Any]]) -> list[str]:
    header = (
        *("members x data", "CPU time of the Lambda functions, s"),
        f"estimate for Lambda, s (limit: {PROVIDER_TIMEOUT_SECONDS} for each invocation)",
        f"highest peak memory, MB (limit: {PROVIDER_MEGABYTES})",
    )
    rows = [
        (
            RESTORE_CASE_CELL.format(**row),
            f"{row['function_cpu_seconds']:.1f}",
            f"{row['lambda_seconds']:.0f}",
            f"{row['function_peak_megabytes']:.0f}",
        )
        for row in restores
    ]
    return format_rows(header, rows)


def _render_profile_table(restores: Sequence[Mapping[str, Any]]) -> list[str]:
    header = ("step", *(f"{RESTORE_CASE_CELL.format(**row)}, s" for row in restores))
    rows = [
        (f"{number}. {step}", *(PROFILE_CELL.format(**row["profile"][step]) for row in restores))
        for number, step in enumerate(STEPS, 1)
    ]
    legend = (
        "Each cell has the duration of the step. In parentheses are the CPU times of the Lambda functions and of the"
        " playground's server."
    )
    return [*format_rows(header, rows), "", legend]


def format_rows(header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table."""
    return [f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *rows)]


def _render_table(
    result: Mapping[str, Any], header: Sequence[str], rows: Sequence[Sequence[str]]
) -> list[str]:
    setting = f"Measured with release {result['release']} and etcd {result['etcd']}, on {result['machine']}."
    return [f"{setting} Figures are medians, with the range in parentheses.", "", *format_rows(header, rows)]


def render_tables(result: Mapping[str, Any]) -> dict[str, list[str]]:
    """Render the benchmark results as Markdown tables, keyed by the HTML comment that marks each table's position.

    A table without measurements is left out.
    """
    sections = (
        (GROWTH_TABLE_MARKER, "growths", render_growth_table),
        (RESTORE_TABLE_MARKER, "restores", render_restore_tables),
    )
    return {marker: render(result) for marker, key, render in sections if result.get(key)}


def render_comparisons(result: Mapping[str, Any]) -> list[list[str]]:
    """Render the tables that ``make bench`` prints, but that the page omits because no guide relies on them."""
    tables = []
    if result.get("commands"):
        tables.append(render_command_table(result))
    if any(row.get("with_key") for row in result.get("restores", ())):
        tables.append(render_key_table(result))
    return tables


def replace_between_markers(
    text: str, new_lines: Sequence[str], start_marker: str = GROWTH_TABLE_MARKER
) -> str:
    """Return the page's text with ``new_lines`` between ``start_marker`` and the next end marker."""
    before, _, rest = text.partition(start_marker)
    _, _, after = rest.partition(END_MARKER)
    return "\n".join([before + start_marker, "", *new_lines, "", END_MARKER + after])


def main(arguments: Sequence[str] | None = None) -> int:
    """Replace the tables on the page for which a benchmark run has results, and keep the other tables."""
    parser = argparse.ArgumentParser(prog="python -m bench.figures.page", description=main.__doc__)
    parser.add_argument(
        "result", type=Path, nargs="?", default=RESULT_FILE, help="the result file of the run"
    )
    result_file = parser.parse_args(arguments).result
    if not result_file.is_file():
        parser.error(f"{result_file} does not exist: run make bench first")
    text = PAGE_FILE.read_text(encoding="utf-8")
    for marker, table in render_tables(json.loads(result_file.read_text(encoding="utf-8"))).items():
        text = replace_between_markers(text, table, marker)
    PAGE_FILE.write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
