"""Run random histories of updates and faults: ``python -m playground.faults.histories``."""

from __future__ import annotations

import argparse
import itertools
import math
import secrets
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial

from rich.console import Console

from playground.client import commands
from playground.faults.fault_playground import FaultPlayground
from playground.faults.histories.generation import STEP_COUNT, History, generate_history
from playground.faults.histories.runner import HistoryResult, HistoryRunner
from playground.faults.world import FaultWorld
from playground.host import json_files, tools

DEFAULT_OPTIONS = commands.CommonOptions(
    result=tools.ROOT / "build/histories/result.json", directory=tools.ROOT / ".playground/histories"
)
MAX_RANDOM_SEED = 10**9


def parse_arguments(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = commands.build_parser(
        "playground.faults.histories",
        "Run random histories of stack updates and faults, and check the cluster after each step.",
        success_condition="no history found a problem",
        defaults=DEFAULT_OPTIONS,
    )
    parser.add_argument(
        "--seeds", type=int, nargs="+", metavar="N", help="run only the histories of these seeds"
    )
    parser.add_argument(
        "--minutes",
        type=float,
        default=10,
        help="without --seeds, how long to begin histories with random seeds",
    )
    parser.add_argument(
        "--steps",
        type=int,
        nargs="+",
        choices=range(1, STEP_COUNT + 1),
        help="run only the steps with these numbers, to find the smallest history that fails",
    )
    parser.add_argument("--stop", action="store_true", help="stop after the first history that fails")
    parser.add_argument("--network", default="127.92", help="the first two octets of the machines' addresses")
    return parser.parse_args(arguments)


def iter_histories(options: argparse.Namespace) -> Iterator[tuple[int, History]]:
    """Yield each seed with its history, until the selected seeds or the minutes have run out."""
    deadline = math.inf if options.seeds else time.monotonic() + 60 * options.minutes
    for seed in dict.fromkeys(options.seeds or ()) or itertools.count(secrets.randbelow(MAX_RANDOM_SEED)):
        history = generate_history(seed)
        if options.steps:
            history = replace(history, steps=tuple(history.steps[number - 1] for number in options.steps))
        yield seed, history
        if time.monotonic() > deadline:
            return


def format_failure(seed: int, result: HistoryResult, steps: Sequence[int] | None) -> str:
    """Format the steps and the problems of a failed history, and the command that repeats it."""
    selection = f" --steps {' '.join(map(str, steps))}" if steps else ""
    return "\n".join(
        (
            f"The history of seed {seed} has failed:",
            *(f"  {line}" for line in result.transcript),
            *(f"Problem: {problem}" for problem in result.problems),
            f"To repeat it, run: make histories OPTIONS='--seeds {seed}{selection}'",
        )
    )


def format_summary(results: Mapping[int, HistoryResult]) -> str:
    """Format the totals of a run."""
    rows = results.values()
    return (
        f"Histories: {len(rows)}, of which {sum(bool(row.problems) for row in rows)} failed."
        f" Steps: {sum(row.steps for row in rows)}. Faults that struck: {sum(row.faults for row in rows)}."
        f" Acknowledged writes: {sum(row.acked for row in rows):,}."
    )


def run_histories(options: argparse.Namespace, console: Console) -> int:
    """Run the selected histories in a new playground, and return the exit status."""
    print_text = partial(console.print, markup=False, highlight=False, soft_wrap=True)
    if missing := {*tools.SUPPORTED_ETCD_VERSIONS} - tools.find_installed_etcds().keys():
        raise tools.ToolMissing(f"The histories need etcd {min(missing)}: run make etcd-versions.")
    results: dict[int, HistoryResult] = {}
    with FaultPlayground(
        options.directory, network=options.network, port=options.port, etcd=options.etcd
    ) as playground:
        print_text("Building with sam.")
        playground.build()
        playground.package()
        for seed, history in iter_histories(options):
            print_text(f"Seed {seed}:", style="bold")
            world = FaultWorld(playground, f"h{len(results) + 1}")
            result = results[seed] = HistoryRunner(world, lambda line: print_text(f"  {line}")).run(history)
            for problem in result.problems:
                print_text(f"  Problem: {problem}", style="red")
            options.result.parent.mkdir(parents=True, exist_ok=True)
            json_files.write_atomically(
                options.result, {str(key): asdict(row) for key, row in results.items()}
            )
            if options.stop and result.problems:
                break
            world.delete_stack_and_leftover_instances()
    failures = {seed: result for seed, result in results.items() if result.problems}
    for seed, result in failures.items():
        print_text(f"\n{format_failure(seed, result, options.steps)}", style="red")
    print_text(f"\n{format_summary(results)}\nWritten: {options.result}")
    return 1 if failures else 0


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the histories, and return the exit status. Ctrl-C and SIGTERM stop everything that has been started."""
    return commands.run_with_error_handling(partial(run_histories, parse_arguments(arguments)))


if __name__ == "__main__":
    sys.exit(main())
