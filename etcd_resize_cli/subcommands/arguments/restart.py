"""Define the arguments of ``etcd-resize restart``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.parsers import parse_path


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("members", nargs="+", metavar="MEMBER", help="like etcd-2")
    parser.add_argument(
        "--user-data",
        type=parse_path,
        metavar="FILE",
        help="replace the UserData of the instances by this file",
    )
