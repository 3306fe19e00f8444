"""Run the sweep of failed calls: ``python -m tests.support.sweep``."""

# ruff: noqa: T201 - This is a command, which prints its results.

from __future__ import annotations

import argparse
import logging
import os
import re
import sys
import textwrap
from collections import Counter
from collections.abc import Sequence

from tests.support.sweep.exemptions import find_exemption
from tests.support.sweep.faults import Duration, ErrorKind
from tests.support.sweep.operations import SweptWorld
from tests.support.sweep.regressions import REGRESSIONS
from tests.support.sweep.runner import Selection, sweep_world
from tests.support.sweep.worlds import WORLDS

SHORT_LINE_WIDTH = 230


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.sweep",
        description="Fail each call to AWS in turn on the fakes. The exit status is 1 if a case fails, or none runs.",
        epilog=f"The worlds are {', '.join(world.name for world in WORLDS)}.",
    )
    parser.add_argument("--world", default="", metavar="REGEX", help="run only the worlds that match")
    parser.add_argument("--call", default="", metavar="REGEX", help="fail only the calls that match")
    parser.add_argument(
        "--errors",
        type=ErrorKind,
        choices=[*ErrorKind],
        nargs="+",
        default=(),
        help="fail each call with all of these, instead of one that the seed chooses",
    )
    parser.add_argument("--durations", type=Duration, choices=[*Duration], nargs="+", default=[*Duration])
    parser.add_argument("--fraction", type=float, default=1.0, help="fail only this part of the calls")
    parser.add_argument("--seed", type=int, default=0, help="choose other errors, and another part")
    parser.add_argument("--regressions", action="store_true", help="run only the cases that have shown a bug")
    parser.add_argument("--list", action="store_true", help="print the run without an error, and its calls")
    parser.add_argument("--verbose", action="store_true", help="print the output of each failed case")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Sweep the selected worlds, print the failures and the figures, and return the exit status."""
    options, totals = parse_arguments(arguments), Counter[str]()
    for world, selection in select_cases(options):
        started_at = measure_cpu_seconds()
        totals.update(figures := run_world(world, selection, options), worlds=1)
        print(f"{world.name}: {format_figures(figures, started_at)}", flush=True)
        if options.regressions and not figures["runs"]:
            totals["failed"] += 1
            print(f"Failed in {world.name}: no call matches {selection.call_pattern} any more")
    print(f"In all: {format_figures(totals, 0)}")
    return 1 if totals["failed"] or not (totals["runs"] or options.list) else 0


def select_cases(options: argparse.Namespace) -> list[tuple[SweptWorld, Selection]]:
    """Return the worlds that the options select, each with its cases."""
    if options.regressions:
        worlds = {world.name: world for world in WORLDS}
        return [(worlds[name], selection) for name, selection in REGRESSIONS]
    fraction = 0 if options.list else options.fraction
    selection = Selection(options.call, options.errors, options.durations, fraction, options.seed)
    return [(world, selection) for world in WORLDS if re.search(options.world, world.name)]


def run_world(world: SweptWorld, selection: Selection, options: argparse.Namespace) -> Counter[str]:
    """Sweep one world, print its failures, and return its figures."""
    result = sweep_world(world, selection)
    if options.list:
        print(
            result.transcript,
            *(call for call in result.calls if re.search(options.call, str(call))),
            sep="\n",
        )
    figures = Counter(
        calls=len(result.calls), cases=result.case_count, runs=len(result.runs), exempt=0, failed=0
    )
    for case in result.runs:
        violations = [
            text for text in case.violations if not find_exemption(world.name, str(case.fault), text)
        ]
        if violations:
            figures["failed"] += 1
            print(f"Failed in {world.name}: {'; '.join(violations)}")
            details = (
                f"{case.fault}\n{case.transcript}" if options.verbose else str(case.fault)[:SHORT_LINE_WIDTH]
            )
            print(textwrap.indent(details, "    "))
        elif case.violations:
            figures["exempt"] += 1
    return figures


def measure_cpu_seconds() -> float:
    """Return the processor time that this process and its children have used."""
    return sum(os.times()[:4])


def format_figures(figures: Counter[str], started_at: float) -> str:
    """Format the figures, and the processor time since ``started_at``."""
    counts = ", ".join(f"{count:,} {name}" for name, count in figures.items())
    return f"{counts}, {measure_cpu_seconds() - started_at:.0f} s of CPU."


if __name__ == "__main__":
    logging.disable()
    sys.exit(main())
