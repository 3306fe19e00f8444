"""Define the subcommand ``etcd-resize restart``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import (
    get_cluster_stack,
)
from etcd_resize_cli.console import create_console
from etcd_resize_cli.restart.procedure import restart_members
from etcd_resize_cli.subcommands.parsers import parse_path


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize restart``."""
    parser.add_argument("members", nargs="+", metavar="MEMBER", help="like etcd-2")
    parser.add_argument(
        "--user-data",
        type=parse_path,
        metavar="FILE",
        help="replace the UserData of the instances by this file",
    )


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Restart the instances of the named members, and wait until the members are healthy."""
    stack = get_cluster_stack(account, name)
    document = arguments.user_data.read_bytes() if arguments.user_data else None
    restart_members(account, stack, arguments.members, document, create_console())
    return 0
