"""Define the arguments of ``etcd-resize delete``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_yes_option,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "--without-snapshot",
        action="store_true",
        help="delete the stack even if no last snapshot can be taken",
    )
    add_yes_option(parser)
