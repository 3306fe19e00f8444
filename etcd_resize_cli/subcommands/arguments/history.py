"""Define the arguments of ``etcd-resize history``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "--prefix",
        action="append",  # A repeated option is an error, instead of silently replacing the first one.
        help="only the keys under this prefix, like /config/orders/, and also their newest overwrites",
    )
    parser.add_argument(
        "--hours",
        type=float,
        help="how far to look back through the stored snapshots (default: only the history that etcd still has)",
    )
