"""Define the arguments of ``etcd-resize defragment``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_yes_option


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("--compact", action="store_true", help="first discard the history of old revisions")
    add_yes_option(parser)
