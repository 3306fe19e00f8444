"""Define the arguments of ``etcd-resize resize``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_stack_change_options,
)

VALID_CLUSTER_SIZES = tuple("1234567")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("size", type=_parse_cluster_size, metavar="SIZE", help="from 1 to 7")
    add_stack_change_options(parser)


def _parse_cluster_size(text: str) -> int:
    if text not in VALID_CLUSTER_SIZES:
        raise argparse.ArgumentTypeError(f"{text!r} must be a number from 1 to 7, like 5")
    return int(text)
