"""Define the arguments of ``etcd-resize status``."""

from __future__ import annotations

import argparse

DEFAULT_WAIT_SECONDS = 3600
MAX_WAIT_SECONDS = 86400


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("--json", action="store_true", help="print the health report as JSON")
    parser.add_argument(
        "--wait",
        type=_parse_seconds,
        nargs="?",
        const=DEFAULT_WAIT_SECONDS,
        default=0,
        metavar="SECONDS",
        help="print the steps of an update, and wait until it has ended and the cluster is healthy"
        f" (default timeout: {DEFAULT_WAIT_SECONDS})",
    )
    parser.add_argument(
        "--checklist", action="store_true", help="check whether the cluster is ready for production"
    )
    parser.add_argument(
        "--parameters", action="store_true", help="print the parameters that differ from their defaults"
    )
    parser.add_argument(
        "--by-prefix",
        action="store_true",
        help="show the space that each key prefix uses, the largest first",
    )


def _parse_seconds(text: str) -> int:
    if not (text.isdecimal() and int(text) <= MAX_WAIT_SECONDS):
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 0 to {MAX_WAIT_SECONDS}")
    return int(text)
