"""Run the state machine on the fakes with new seeds: ``python -m tests.support.fakes.updates``."""

# ruff: noqa: T201 - This is a command, which prints its results.

from __future__ import annotations

import argparse
import logging
import secrets
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from unittest.mock import patch

from etcd_resize.aws import heartbeat
from tests.support.fakes.speedups import speed_up_fake_stacks
from tests.support.fakes.updates.resize_state_machine import ResizeStateMachine
from tests.support.fakes.updates.shrinking import describe_kind, shrink_failure

PROGRESS_INTERVAL_SEQUENCES = 100
MAX_RANDOM_SEED = 10**9


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.fakes.updates",
        description="Run random sequences of stack updates on the fakes. The exit status is 1 if one has failed.",
    )
    parser.add_argument("--seeds", type=int, nargs="+", metavar="N", help="run only these seeds")
    parser.add_argument(
        "--minutes", type=float, default=10, help="without --seeds, how long to begin new seeds"
    )
    parser.add_argument("--stop", action="store_true", help="stop after the first failure")
    return parser.parse_args(arguments)


def iter_seeds(options: argparse.Namespace) -> Iterator[int]:
    """Yield the selected seeds, or random ones until the minutes have run out."""
    deadline = time.monotonic() + 60 * options.minutes
    yield from options.seeds or ()
    while not options.seeds and time.monotonic() < deadline:
        yield secrets.randbelow(MAX_RANDOM_SEED)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the sequences, print the first failure of each kind and the totals, and return the exit status."""
    options, started_at, failures = parse_arguments(arguments), time.monotonic(), Counter[str]()
    with (
        speed_up_fake_stacks(),
        patch.object(heartbeat, "emit_heartbeat_metric"),
        suppress(KeyboardInterrupt),
    ):
        for seed in iter_seeds(options):
            run_sequence(seed, failures)
            if options.stop and failures:
                break
            if ResizeStateMachine.totals["sequences"] % PROGRESS_INTERVAL_SEQUENCES == 0:
                print(format_totals(started_at), flush=True)
    print(f"{format_totals(started_at)} Failures: {failures.total()}.")
    for kind, count in failures.most_common():
        print(f"{count:5} {kind}")
    return 1 if failures else 0


def run_sequence(seed: int, failures: Counter[str]) -> None:
    """Run one sequence, and count its failure. Print the smallest sequence for the first failure of each kind."""
    machine = ResizeStateMachine()
    try:
        machine.run_random_sequence(seed)
    except Exception as error:  # noqa: BLE001 - Any error is a finding.
        kind = describe_kind(error)
        print(f"Failed: {kind}\nTo repeat it, run: make sequences OPTIONS='--seeds {seed}'", flush=True)
        failures[kind] += 1
        if failures[kind] == 1:
            smallest = shrink_failure(machine.steps, error)
            print("".join(traceback.format_exception(smallest, limit=-4, chain=False)), flush=True)


def format_totals(started_at: float) -> str:
    """Format the numbers of cases since the monotonic time ``started_at``."""
    totals = ", ".join(f"{count:,} {name}" for name, count in ResizeStateMachine.totals.items())
    return f"After {time.monotonic() - started_at:.0f} s: {totals}."


if __name__ == "__main__":
    logging.disable()
    sys.exit(main())
