"""Compare the subcommands that only read, and the previews, with an earlier release: ``make bench-commands``.

Each version runs against its own stack in its own playground, whose responses are recorded. They are then replayed
with a delay, so that the playground's own work is not measured. Each run is a new process.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from bench.baseline import extract_baseline
from bench.diagnosis import replay
from bench.figures.page import format_rows
from bench.figures.sampling import rotate_for_round
from bench.host import add_directory_option, create_working_folder, describe_host_hardware
from layers.build import find_or_install_uv
from playground.client.account import REAL_ACCOUNT_VARIABLES, PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from scripts.release import read_version

SIZES = (3, 7)
COMMANDS = (
    *("status", "status --parameters", "status --by-prefix", "list", "why", "logs", "logs etcd-2"),
    *("connect", "etcdctl get hello", "client list", "user list", "snapshot --list", "history"),
    *("vpc", "samconfig", "role --policy on-call"),
    *("resize 5 --dry-run", "replace etcd-2 --dry-run", "deploy SnapshotRetentionDays=30 --dry-run"),
    *("upgrade VERSION --dry-run", "restore SNAPSHOT --dry-run", "restore SNAPSHOT --prefix hello --dry-run"),
    "repair --dry-run",
)
UPGRADE_VERSION = "3.7.4"
AFTER_FAILURE = "7, after a rollback"
COMMAND_TIMEOUT_SECONDS = 300.0
MAX_SLOWDOWN = 1.10
"""A command may take at most this many times as long as that of the earlier version."""
TOTALS_PATTERN = re.compile(r"(\d+) calls, (\d+) in sequence")
SNAPSHOT_PATTERN = re.compile(r"s3://\S+")


@dataclass(frozen=True)
class Case:
    """A command, and the stack on which it runs."""

    command: str
    members: str


@dataclass(frozen=True)
class Figures:
    """What one version needs for a case."""

    calls: int
    calls_in_sequence: int
    seconds: float


class Version:
    """The command of one version, and its recordings."""

    def __init__(self, source: Path, folder: Path) -> None:
        self._source = source
        self._folder = folder
        self._snapshot = ""

    def record(self, commands: Sequence[str]) -> list[Case]:
        """Run the commands on stacks of both sizes, and ``why`` after a failed update. Return these cases."""
        cases = []
        with Playground(self._folder / "playground") as playground:
            playground.build(self._source / "template.yaml")
            playground.package()
            world = World(playground, "etcd")

            for size in SIZES:
                world.resize(size)
                members = str(size)
                self._start_recording(playground, members)
                self.run("record", Case("etcdctl put hello world", members))
                printed = self.run("record", Case("snapshot", members)).stdout
                self._snapshot = self._snapshot or SNAPSHOT_PATTERN.findall(printed)[0]
                cases += self._record_commands(commands, members)

            if world.deploy(SIZES[-1], ClusterName="other").ok:
                raise PlaygroundError("the stack has accepted another ClusterName")
            self._start_recording(playground, AFTER_FAILURE)
            return cases + self._record_commands([text for text in commands if text == "why"], AFTER_FAILURE)

    def _start_recording(self, playground: Playground, members: str) -> None:
        replay.Recording(playground.aws_variables, time.time()).save(self._locate_recording(members))

    def _record_commands(self, commands: Sequence[str], members: str) -> list[Case]:
        cases = [Case(command, members) for command in commands]
        for case in cases:
            self.run("record", case)
        return cases

    def _locate_recording(self, members: str) -> Path:
        return self._folder / f"{'-'.join(re.findall(r'[0-9a-z]+', members))}.json"

    def run(self, mode: str, case: Case) -> subprocess.CompletedProcess[str]:
        """Run a case in a mode of ``replay``, without the user's settings. Raise PlaygroundError if it fails."""
        words = case.command.replace("SNAPSHOT", self._snapshot).replace("VERSION", UPGRADE_VERSION).split()
        recording = self._locate_recording(case.members)
        environment = {
            name: value for name, value in os.environ.items() if name not in REAL_ACCOUNT_VARIABLES
        }
        environment |= {
            "PATH": os.pathsep.join((str(tools.find_etcd().parent), os.environ["PATH"])),
            "PYTHONPATH": f"{self._source}:{self._source}/functions",
            "UV": find_or_install_uv(),
        }

        with tempfile.TemporaryDirectory() as empty_folder:
            process = subprocess.run(
                [sys.executable, "-P", replay.__file__, mode, recording, *words],
                env=environment | {"XDG_CONFIG_HOME": empty_folder},
                cwd=empty_folder,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_SECONDS,
                check=False,
            )
        if process.returncode:
            raise PlaygroundError(f"{case.command} fails with {recording}:\n{process.stdout}{process.stderr}")
        return process

    def count_calls(self, case: Case) -> tuple[int, int]:
        """Return the number of a case's calls, and the number of those in sequence."""
        calls, calls_in_sequence = TOTALS_PATTERN.findall(self.run("count", case).stderr)[-1]
        return int(calls), int(calls_in_sequence)

    def time_run(self, case: Case) -> float:
        """Return the seconds that a case takes with the simulated latency."""
        started_at = time.monotonic()
        self.run("delay", case)
        return time.monotonic() - started_at


def measure_case(versions: Sequence[Version], case: Case, rounds: int) -> list[Figures]:
    """Count the calls of each version, and then time the versions in turn."""
    with ThreadPoolExecutor() as pool:
        counts = list(pool.map(lambda version: version.count_calls(case), versions))

    samples: dict[Version, list[float]] = {version: [] for version in versions}
    for round_number in range(1, rounds + 1):
        for version in rotate_for_round(versions, round_number):
            samples[version].append(version.time_run(case))

    return [
        Figures(calls, calls_in_sequence, median(samples[version]))
        for version, (calls, calls_in_sequence) in zip(versions, counts, strict=True)
    ]


def format_comparison(before: Figures, now: Figures) -> tuple[str, ...]:
    """Return the cells that compare the two versions in one case."""
    return (
        f"{before.calls_in_sequence}→**{now.calls_in_sequence}**",
        f"{before.calls}→{now.calls}",
        f"{now.seconds:.2f}",
        f"**{now.seconds / before.seconds:.2f}**",
    )


def render_report(results: dict[Case, list[Figures]], baseline: str, rounds: int) -> list[str]:
    """Return a table with one row for each command, after the sentences that say how it was measured."""
    small, large = map(str, SIZES)
    rows = []
    for command in dict.fromkeys(case.command for case in results):
        chain, _, _, ratio = format_comparison(*results[Case(command, large)])
        rows.append((f"`{command}`", *format_comparison(*results[Case(command, small)]), chain, ratio))

    header = ("command", "in sequence", "calls", "time, s", "ratio", f"{large} members: in sequence", "ratio")
    return [
        f"Measured with release {baseline} → {read_version()} and {small} members, on {describe_host_hardware()}.",
        f"The times are medians of {rounds} round{'s' * (rounds > 1)}.",
        "",
        *format_rows(header, rows),
    ]


def _parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.diagnosis.commands", description=__doc__)
    parser.add_argument(
        "--baseline",
        default=LATEST_RELEASE,
        help="a git revision to compare with, instead of the last release",
    )
    parser.add_argument(
        "--subcommands",
        nargs="+",
        choices=sorted({command.split()[0] for command in COMMANDS}),
        metavar="NAME",
        help="measure only these subcommands",
    )
    parser.add_argument("--rounds", type=int, default=3, help="how often each version runs each command")
    add_directory_option(parser, tools.ROOT / "build/bench/commands")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table, and return 1 if a command has become slower, or makes more calls in sequence."""
    options = _parse_arguments(arguments)
    commands = [
        text for text in COMMANDS if not options.subcommands or text.split()[0] in options.subcommands
    ]

    folder = create_working_folder(options.directory)
    extract_baseline(options.baseline, folder / "source")
    versions = [Version(folder / "source", folder / "before"), Version(tools.ROOT, folder / "now")]
    print(f"recording the responses in {folder}", flush=True)
    with ThreadPoolExecutor() as pool:
        cases, _ = pool.map(lambda version: version.record(commands), versions)

    results = {}
    for case in cases:
        results[case] = measure_case(versions, case, options.rounds)
        print(case.command, case.members, *format_comparison(*results[case]), sep="  ", flush=True)

    report = render_report(results, options.baseline, options.rounds)
    print("", *report, sep="\n")

    return int(
        any(
            now.calls_in_sequence > before.calls_in_sequence or now.seconds > MAX_SLOWDOWN * before.seconds
            for before, now in results.values()
        )
    )


if __name__ == "__main__":
    sys.exit(main())
