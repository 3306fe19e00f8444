"""Define the subcommand ``etcd-resize restart``."""

from __future__ import annotations

import argparse

from etcd_resize.instance.userdata import MAX_USER_DATA_BYTES
from etcd_resize_cli.cloud.cloudformation.stacks import (
    get_project_stack,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.input_files import read_small_file
from etcd_resize_cli.restart.procedure import restart_members
from etcd_resize_cli.terminal.console import create_console


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Restart the instances of the named members, and wait until the members are healthy."""
    # EC2 would refuse a larger document only after the instance has stopped.
    document = read_small_file(arguments.user_data, MAX_USER_DATA_BYTES) if arguments.user_data else None
    stack = get_project_stack(account, name)
    restart_members(account, stack, arguments.members, document, create_console())
    return 0
