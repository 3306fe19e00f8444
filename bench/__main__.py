"""The command ``python -m bench``. It prints a line for each growth, and writes ``build/bench/result.json``."""

from __future__ import annotations

import argparse
import json
import os
import platform
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from rich.console import Console

from bench.commands import measured as measured_commands
from bench.figures import of_commands, result
from bench.page import tables
from bench.rounds import measured
from playground.client import commands
from playground.client.local import Playground
from playground.host import tools


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command. Ctrl-C and SIGTERM end everything that it started."""
    return commands.conducted(partial(conduct, _options(arguments)))


def conduct(chosen: argparse.Namespace, console: Console) -> int:
    """Measure, write the result, and print the tables. Returns the exit status."""
    tell = with_seconds(console)
    shutil.rmtree(chosen.directory, ignore_errors=True)
    growths: list[dict[str, Any]] = []
    resizes: list[dict[str, Any]] = []
    tell("building the stack")
    with Playground(chosen.directory / "aws", network=chosen.network, port=chosen.port) as playground:
        playground.build()
        for resize in measured_commands(playground, chosen.commands) if chosen.commands else ():
            resizes.append(resize)
            tell(
                "round {round}, by {way}: {seconds:.1f} s, {processor_seconds:.1f} s of a processor".format(
                    **resize
                )
            )
        if chosen.rounds:
            playground.package()
        for growth in measured(playground, chosen.directory, dict(chosen.rounds), tell):
            growths.append(growth)
            words = "{megabytes} MB, round {round}, by the {way}: {seconds:.1f} s, longest write {longest_write:.2f} s"
            tell(words.format(**growth))
        etcd = playground.version
    output = result(growths) | {"day": time.strftime("%Y-%m-%d"), "machine": machine(), "etcd": etcd}
    output["commands"] = of_commands(resizes) if resizes else None
    chosen.result.parent.mkdir(parents=True, exist_ok=True)
    chosen.result.write_text(json.dumps(output, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    shutil.rmtree(chosen.directory)
    for table in tables(output).values():
        console.print("", *table, "", sep="\n", highlight=False, markup=False, soft_wrap=True)
    tell(f"written: {chosen.result}")
    return 0 if all(row["reached"] for row in (*output["growths"], output["commands"]) if row) else 1


def with_seconds(console: Console) -> Callable[[str], None]:
    """Prints a line behind the seconds since now."""
    begun = time.monotonic()

    def tell(line: str) -> None:
        seconds = time.monotonic() - begun
        console.print(f"{seconds:4.0f} s  {line}", highlight=False, soft_wrap=True, markup=False)

    return tell


def machine() -> str:
    """The number of cores, the CPU and the memory of this machine."""
    facts = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = (line.partition(": ")[2] for line in facts if line.startswith("model name"))
    gibibytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 1024**3
    model = next(models, platform.machine())
    return f"{len(os.sched_getaffinity(0))} cores of {model} with {gibibytes:.0f} GiB of memory"


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description="Measure how long the stack takes to add members, and how long each command takes to resize.",
        epilog="Exit status: 0 if every goal is reached, 1 otherwise.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    built = tools.ROOT / "build/bench"
    parser.add_argument(
        "--rounds",
        type=_rounds,
        nargs="*",
        default=[(50, 5), (2000, 5)],
        metavar="MEGABYTES=ROUNDS",
        help="how often each way grows a cluster with so much data",
    )
    parser.add_argument(
        "--commands",
        type=int,
        default=3,
        metavar="ROUNDS",
        help="how often sam deploy and etcd-resize resize each change a cluster from 1 to 2 members and back",
    )
    parser.add_argument(
        "--directory", type=Path, default=built / "run", help="where all of it lies meanwhile"
    )
    parser.add_argument("--network", default="127.76", help="first two numbers of the members' addresses")
    parser.add_argument("--port", type=int, default=4576, help="where the local AWS listens")
    parser.add_argument("--result", type=Path, default=built / "result.json", help="where the figures go")
    return parser.parse_args(arguments)


def _rounds(text: str) -> tuple[int, int]:
    megabytes, _, rounds = text.partition("=")
    return int(megabytes), int(rounds)


if __name__ == "__main__":
    sys.exit(main())
