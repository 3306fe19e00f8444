"""Test the mutants of some modules in a seeded order, and print each one that the tests do not notice."""

from __future__ import annotations

import argparse
import math
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random

from scripts.mutations.mutants import Mutant, iter_mutants
from scripts.mutations.workspace import Outcome, Workspace

PACKAGES = ("functions/etcd_resize", "etcd_resize_cli")
DEFAULT_MODULES = (
    "gate.py",
    "planning/admission.py",
    "planning/deletion/deletion_plan.py",
    "planning/deletion/departure.py",
    "planning/disruptions.py",
    "planning/recovery/fencing.py",
    "planning/recovery/phases.py",
    "planning/replacement/healing.py",
    "planning/replacement/member_changes.py",
    "planning/safety.py",
)
"""The decisions about quorum and data."""
DEFAULT_TESTS = ("tests/scenarios", "tests/unit", "tests/etcd_resize_cli")


def find_module(name: str) -> Path:
    """Return the path of a module of the product. ``name`` is relative to the checkout, or to one of the packages."""
    for folder in (".", *PACKAGES):
        path = Path(folder, name).resolve()
        is_in_product = any(path.is_relative_to(Path.cwd() / package) for package in PACKAGES)
        if is_in_product and path.suffix == ".py" and path.is_file():
            return path.relative_to(Path.cwd())
    raise argparse.ArgumentTypeError(f"{name} is not a Python file in {' or '.join(PACKAGES)}")


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="make mutations", description=__doc__)
    parser.add_argument(
        "modules", nargs="*", type=find_module, help="default: the decisions about quorum and data"
    )
    parser.add_argument("--lines", nargs="+", type=int, help="mutate only these lines")
    parser.add_argument("--sample", type=int, help="test only this many mutants")
    parser.add_argument("--seed", type=int, default=0, help="the seed for the order, and so for the sample")
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="stop after testing mutants for this long"
    )
    parser.add_argument(
        "--tests", nargs="+", default=DEFAULT_TESTS, help="use only these test files or folders"
    )
    parser.add_argument(
        "--budget", type=float, default=30, help="the seconds of tests for each mutant (default: 30)"
    )
    options = parser.parse_args()
    for name in ("sample", "minutes", "budget"):
        if (value := getattr(options, name)) is not None and not value > 0:
            parser.error(f"--{name} must be greater than 0")
    return options


def run_mutants(
    workspace: Workspace, mutants: Sequence[Mutant], minutes: float, budget_seconds: float
) -> Counter[Outcome]:
    """Test the mutants until the time is up or the user interrupts, print each outcome, and return the counts."""
    counts, deadline = Counter[Outcome](), time.monotonic() + 60 * minutes
    with suppress(KeyboardInterrupt):
        for mutant in mutants:
            outcome, explanation = workspace.test_mutant(mutant, budget_seconds)
            counts[outcome] += 1
            print(f"{outcome} {mutant.module}:{mutant.line}: {explanation}", flush=True)
            if outcome != Outcome.KILLED:
                print(mutant.format_diff(), flush=True)
            if time.monotonic() >= deadline:
                break
    return counts


def main() -> None:
    """Run the command. A survivor is no failure, because only a reader can tell whether it is harmful."""
    options = parse_arguments()
    modules = sorted({*(options.modules or map(find_module, DEFAULT_MODULES))})
    mutants = [
        mutant
        for module in modules
        for mutant in iter_mutants(module, module.read_text(encoding="utf-8"))
        if not options.lines or mutant.line in options.lines
    ]
    if not mutants:
        sys.exit("mutations: this code has no mutants: choose other modules or lines")
    Random(options.seed).shuffle(mutants)  # noqa: S311 - The order must be repeatable.
    with tempfile.TemporaryDirectory(prefix="mutations-") as folder:
        workspace = Workspace(Path.cwd(), Path(folder).resolve())
        print(f"mutations: {len(mutants)} mutants. First, the tests run once without a mutation.", flush=True)
        for test in workspace.measure_baseline(modules, options.tests):
            print(f"mutations: ignoring {test}, which fails without a mutation")
        with workspace.start_runner(options.tests):
            counts = run_mutants(workspace, mutants[: options.sample], options.minutes, options.budget)
    summary = ", ".join(f"{counts[outcome]} {outcome}" for outcome in Outcome)
    print(f"mutations: tested {counts.total()} of {len(mutants)} with the seed {options.seed}: {summary}")


if __name__ == "__main__":
    main()
