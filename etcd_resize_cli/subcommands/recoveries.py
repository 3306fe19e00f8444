"""Turn the options that ``repair`` and ``restore`` share into their operations on a stack."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.console import create_console


def build_stack_operations(account: Account, stack: Stack, arguments: argparse.Namespace) -> StackOperations:
    """Build the ``StackOperations`` of a stack from the command line options."""
    return StackOperations(
        account,
        stack,
        create_console(),
        needs_confirmation=not arguments.yes,
        options=read_global_options(arguments),
    )
