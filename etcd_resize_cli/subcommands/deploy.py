"""Define the subcommand ``etcd-resize deploy``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.subcommands.options import (
    add_parameter_arguments,
    add_stack_change_options,
)
from etcd_resize_cli.subcommands.stack_changes import (
    build_stack_changer,
    upload_and_deploy,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize deploy``."""
    add_parameter_arguments(parser, "ClusterSize=3")
    add_stack_change_options(parser)


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Create the stack, or update it to the release that is installed with this command."""
    upload_and_deploy(build_stack_changer(account, name, arguments), arguments.words)
    return 0
