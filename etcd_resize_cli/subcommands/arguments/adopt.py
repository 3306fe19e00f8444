"""Define the arguments of ``etcd-resize adopt``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_yes_option


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "--dry-run", action="store_true", help="only run the checks, and print what would happen"
    )
    add_yes_option(parser)
    parser.add_argument(
        "--force",
        action="store_true",
        help="go on although clients use the old members, or the stack's members survive fewer failures",
    )
