"""Define the arguments of ``etcd-resize repair``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_recovery_options,
    add_yes_option,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("--dry-run", action="store_true", help="only print the next steps")
    add_recovery_options(parser)
    add_yes_option(parser)
