"""Define the arguments of ``etcd-resize replace``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_stack_change_options,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "words", nargs="*", metavar="MEMBER|NAME=VALUE", help="like etcd-2, or like VolumeSize=40"
    )
    parser.add_argument("--all", action="store_true", help="replace all members")
    parser.add_argument(
        "--zone", help="move the members to this availability zone, like us-east-1b or use1-az2"
    )
    add_stack_change_options(parser)
