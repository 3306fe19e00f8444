"""Define the arguments of ``etcd-resize upgrade``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_stack_change_options,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "versions",
        nargs="*",
        metavar="VERSION",
        help="like 3.7.5, by default the newest patch release; intermediate releases can precede it",
    )
    add_stack_change_options(parser)
