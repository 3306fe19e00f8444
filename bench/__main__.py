"""Run ``python -m bench``, which prints a line for each measurement and writes ``build/bench/result.json``."""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from rich.console import Console

from bench.figures.page import render_analysis, render_comparisons, render_tables
from bench.figures.results import (
    summarize_command_measurements,
    summarize_growth_measurements,
    summarize_restore_measurements,
)
from bench.growth.commands import measure_resize_commands
from bench.growth.rounds import measure_cluster_growths
from bench.host import add_directory_option, create_working_folder, describe_host_hardware, read_cpu_times
from bench.restores.restore import RestoreCase, measure_restores
from playground.client import commands
from playground.client.local import Playground
from playground.host import tools
from scripts.release import read_version

STEAL_WARNING_PERCENT = 10
RESIZE_LINE = "round {round}, {way}: {seconds:.1f} s, CPU time {processor_seconds:.1f} s"
GROWTH_LINE = "{megabytes} MB, round {round}, {way}: {seconds:.1f} s, longest write {longest_write:.2f} s"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Ctrl-C and SIGTERM stop all processes that it has started."""
    return commands.run_with_error_handling(partial(run_benchmark, _parse_options(arguments)))


def run_benchmark(options: argparse.Namespace, console: Console) -> int:
    """Measure the resize commands, the growth of clusters and restores. Write the result file, and print it.

    The working folder is deleted before and after the run. Return 0 if every performance goal is reached, and 1
    otherwise.
    """
    echo = make_progress_printer(console)
    folder = create_working_folder(options.directory)
    growths: list[dict[str, Any]] = []
    resizes: list[dict[str, Any]] = []
    restores: list[dict[str, Any]] = []
    echo("building the stack")
    with Playground(folder / "aws", network=options.network, port=options.port) as playground:
        save_result = partial(
            write_result, options.result, playground.default_etcd_version, growths, resizes, restores
        )
        playground.build()
        for resize in measure_resize_commands(playground, options.commands) if options.commands else ():
            resizes.append(resize)
            echo(RESIZE_LINE.format(**resize))
        if options.rounds or options.restores:
            playground.package()
        for round_measurements in measure_restores(
            playground,
            folder,
            dict(options.restores),
            echo,
            with_key=options.restore_with_key,
            releases=options.releases,
        ):
            restores.extend(round_measurements)
            save_result()  # A later failure must not lose this round.
        for growth in measure_cluster_growths(
            playground, folder, dict(options.rounds), options.releases, echo
        ):
            growths.append(growth)
            echo(GROWTH_LINE.format(**growth))
        output = save_result()
    shutil.rmtree(folder)
    for table in (*render_tables(output).values(), *render_comparisons(output), render_analysis(output)):
        console.print("", *table, "", sep="\n", highlight=False, markup=False, soft_wrap=True)
    echo(f"written: {options.result}")
    rows = (*output["growths"], *output["restores"], output["commands"])
    return 0 if all(row["reached"] for row in rows if row) else 1


def write_result(
    path: Path,
    etcd_version: str,
    growths: Sequence[dict[str, Any]],
    resizes: Sequence[dict[str, Any]],
    restores: Sequence[dict[str, Any]],
) -> dict[str, Any]:
    """Summarize the measurements, write the summary to a JSON file, and return it."""
    output = summarize_growth_measurements(growths) | {
        "day": time.strftime("%Y-%m-%d"),
        "release": read_version(),
        "machine": describe_host_hardware(),
        "etcd": etcd_version,
        "commands": summarize_command_measurements(resizes) if resizes else None,
        "restores": summarize_restore_measurements(restores),
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(output, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    return output


def make_progress_printer(console: Console) -> Callable[[str], None]:
    """Return a function that prints a line, prefixed with the seconds that have elapsed since this call.

    If much CPU time was stolen since the previous line, a warning follows, because that distorts the measurement.
    """
    started_at, cpu_times = time.monotonic(), read_cpu_times()

    def print_progress(line: str) -> None:
        nonlocal cpu_times
        earlier, cpu_times = cpu_times, read_cpu_times()
        if (percent := cpu_times.compute_steal_percent(earlier)) >= STEAL_WARNING_PERCENT:
            line += f"\n        warning: the hypervisor withheld {percent}% of the CPU time during this step"
        seconds = time.monotonic() - started_at
        console.print(f"{seconds:4.0f} s  {line}", highlight=False, soft_wrap=True, markup=False)

    return print_progress


def _parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description="Measure how long the stack takes to add members, to resize, and to restore a snapshot.",
        epilog="Exit status: 0 if every goal is reached, 1 otherwise.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    build_dir = tools.ROOT / "build/bench"
    parser.add_argument(
        "--rounds",
        type=_parse_rounds,
        nargs="*",
        default=[(50, 5), (2000, 5)],
        metavar="MEGABYTES=ROUNDS",
        help="the amount of data, and how often each method grows a cluster with it",
    )
    parser.add_argument(
        "--releases",
        nargs="*",
        default=[],
        metavar="VERSION",
        help="earlier releases, such as 0.7.0, whose stacks also grow or are restored in each round",
    )
    parser.add_argument(
        "--restores",
        type=_parse_restore_rounds,
        nargs="*",
        default=[_parse_restore_rounds(text) for text in ("3x200=3", "3x1000=3", "1x2000=1")],
        metavar="MEMBERSxMEGABYTES=ROUNDS",
        help="the size of a cluster, and how often the stack and a bare script each restore it",
    )
    parser.add_argument(
        "--restore-with-key",
        action="store_true",
        help="in each round of the restores, also restore a stack that has the default KMS key",
    )
    parser.add_argument(
        "--commands",
        type=int,
        default=3,
        metavar="ROUNDS",
        help="how often sam deploy and etcd-resize resize each change a cluster from 1 to 2 members and back",
    )
    add_directory_option(parser, build_dir / "run")
    parser.add_argument("--network", default="127.76", help="first two octets of the members' addresses")
    parser.add_argument("--port", type=int, default=4576, help="the playground's port")
    parser.add_argument(
        "--result", type=Path, default=build_dir / "result.json", help="the file for the results"
    )
    return parser.parse_args(arguments)


def _parse_rounds(text: str) -> tuple[int, int]:
    """Parse ``MEGABYTES=ROUNDS`` into a pair of integers."""
    megabytes, _, rounds = text.partition("=")
    return int(megabytes), int(rounds)


def _parse_restore_rounds(text: str) -> tuple[RestoreCase, int]:
    """Parse ``MEMBERSxMEGABYTES=ROUNDS``. Without ``MEMBERSx``, the cluster has one member."""
    members, _, rest = text.rpartition("x")
    megabytes, rounds = _parse_rounds(rest)
    return RestoreCase(int(members or 1), megabytes), rounds


if __name__ == "__main__":
    sys.exit(main())
