"""Inject the faults, and report which of them the cluster survives: ``python -m playground.faults``."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from functools import partial

from rich.console import Console

from playground.client import commands
from playground.faults import registry, report
from playground.faults.fault_playground import FaultPlayground
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows import denials
from playground.faults.runner import FaultRunner
from playground.faults.shards import Shard, parse_shard
from playground.host import tools

DEFAULT_OPTIONS = commands.CommonOptions(
    result=tools.ROOT / "build/faults/result.json", directory=tools.ROOT / ".playground/faults", port=4591
)


def parse_arguments(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = commands.build_parser(
        "playground.faults",
        "Inject faults into an etcd cluster while it is resized, and report which of them it survives.",
        success_condition="the cluster survived every fault that ran",
        defaults=DEFAULT_OPTIONS,
    )
    parser.add_argument(
        "--only",
        nargs="+",
        default=[],
        metavar="NAME",
        help="run only the faults with these names, name prefixes or groups",
    )
    parser.add_argument(
        "--shard", type=parse_shard, default=Shard(), metavar="K/N", help="run only the Kth of N parts"
    )
    parser.add_argument("--list", action="store_true", help="list the faults without running them")
    parser.add_argument(
        "--side-by-side", type=int, default=2, metavar="N", help="the number of faults to run in parallel"
    )
    parser.add_argument("--network", default="127.91", help="the first two octets of the machines' addresses")
    return parser.parse_args(arguments)


def run_selected_faults(options: argparse.Namespace, console: Console) -> int:
    """Run the selected faults in a new playground, and return the exit status."""
    faults = options.shard.select_faults(registry.select_faults(options.only))
    if not faults:
        console.print("No fault is selected. Use --list to see all faults.", style="red")
        return 1
    started_at = time.monotonic()
    etcd = options.etcd or tools.find_etcd()
    finished: list[report.FaultResult] = []

    def report_result(row: report.FaultResult) -> None:
        finished.append(row)
        save_results(finished)  # Save after every fault, so that an interrupted run keeps its results.
        style = {True: "", False: "bold red", None: "yellow"}[row.held]
        console.print(
            report.format_progress_line(row, len(finished), len(faults)),
            style=style,
            markup=False,
            highlight=False,
            soft_wrap=True,
        )

    def save_results(rows: Sequence[report.FaultResult]) -> None:
        seconds = time.monotonic() - started_at
        report.write_results(rows, options.result, version=tools.query_etcd_version(etcd), seconds=seconds)

    with FaultPlayground(options.directory, network=options.network, port=options.port, etcd=etcd) as cloud:
        console.print("Building with sam.")
        cloud.build()
        cloud.package()
        with ResponseMailbox(cloud.certificate_path) as mailbox:
            run_faults = partial(
                FaultRunner(cloud, mailbox, report_result).run_faults, workers=options.side_by_side
            )
            # The denials run last, because the commands of other faults would adopt their service role.
            rows = run_faults([fault for fault in faults if fault.group != denials.GROUP])
            rows += run_faults([fault for fault in faults if fault.group == denials.GROUP])
            generated = registry.select_generated_faults(
                (name for row in rows for name in row.generated), options.only
            )
            faults += generated
            rows += run_faults(generated)
    seconds = time.monotonic() - started_at
    save_results(rows)
    console.print(report.render_table(rows))
    console.print(report.format_summary(rows, seconds))
    console.print(f"Written: {options.result}")
    return report.compute_exit_status(rows)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run or list the fault scenarios, and return the exit status.

    Ctrl-C and SIGTERM stop everything that the command has started.
    """
    parsed_options = parse_arguments(arguments)
    if parsed_options.list:
        console = Console()
        for fault in parsed_options.shard.select_faults(registry.select_faults(parsed_options.only)):
            console.print(
                f"{fault.group:<9} {fault.name}\n{'':10}{fault.cause}: {fault.after}",
                markup=False,
                highlight=False,
            )
        return 0
    return commands.run_with_error_handling(partial(run_selected_faults, parsed_options))


if __name__ == "__main__":
    sys.exit(main())
