"""Provide the common options and the signal handling of commands that start their own playground.

After Ctrl-C, SIGTERM or a PlaygroundError, these commands stop everything that they started and print one message.
"""

from __future__ import annotations

import argparse
import signal
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from rich.console import Console

from playground.client.account import DEFAULT_PORT, PlaygroundError
from playground.host import tools
from playground.host.addresses import parse_port

INTERRUPTED_EXIT_STATUS = 128 + signal.SIGINT
"""The exit status after Ctrl-C."""


@dataclass(frozen=True, kw_only=True)
class CommonOptions:
    """The options of every command that starts its own playground."""

    result: Path
    directory: Path = tools.ROOT / ".playground"
    etcd: Path | None = None
    port: int = 0


def build_parser(
    program: str, description: str, *, success_condition: str, defaults: CommonOptions
) -> argparse.ArgumentParser:
    """Build an argument parser with the options that are common to all commands that start a playground.

    ``program`` is the name of the command's module. ``success_condition`` completes the help text "Exit status: 0
    if ...".
    """
    argument_parser = argparse.ArgumentParser(
        prog=f"python -m {program}",
        description=description,
        epilog=f"Exit status: 0 if {success_condition}, 1 otherwise, {INTERRUPTED_EXIT_STATUS} after Ctrl-C.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    argument_parser.add_argument(
        "--directory", type=Path, default=defaults.directory, help="the directory for the playground's files"
    )
    argument_parser.add_argument(
        "--result", type=Path, default=defaults.result, help="the JSON file to which the result is written"
    )
    argument_parser.add_argument(
        "--etcd", type=Path, help="the etcd binary to run instead of the one that `make tools` downloaded"
    )
    argument_parser.add_argument(
        "--port",
        type=parse_port,
        default=defaults.port,
        help=f"the port of the local AWS; 0 selects the first free port from {DEFAULT_PORT}",
    )
    return argument_parser


def run_with_error_handling(run: Callable[[Console], int]) -> int:
    """Run a command's main function and return its exit status. Report expected errors without a traceback.

    Ctrl-C and SIGTERM raise KeyboardInterrupt, so that the command stops everything that it started. An
    interruption is also reported as one message.
    """
    console = Console()
    signal.signal(signal.SIGINT, handle_interrupt_signal)
    signal.signal(signal.SIGTERM, handle_interrupt_signal)
    try:
        return run(console)
    except KeyboardInterrupt:
        console.print("Interrupted: everything that was started has been stopped.")
        return INTERRUPTED_EXIT_STATUS
    except (tools.ToolMissing, PlaygroundError) as error:
        console.print(str(error), style="red", markup=False, highlight=False)
        return 1


def handle_interrupt_signal(_number: int, _frame: FrameType | None) -> None:
    """Handle SIGINT or SIGTERM by raising KeyboardInterrupt.

    Both signals are ignored from then on, so that a second signal cannot interrupt the cleanup.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    raise KeyboardInterrupt
