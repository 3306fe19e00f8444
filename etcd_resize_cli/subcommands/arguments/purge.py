"""Define the arguments of ``etcd-resize purge``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_yes_option


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "buckets",
        nargs="*",
        metavar="BUCKET",
        help="remove only these buckets, and the keys that only they need; the default is all that the name has left",
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="only list what would be removed, and what stays"
    )
    add_yes_option(parser, "do not ask for confirmation; this needs --stack")
