"""Define the subcommand ``etcd-resize delete``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.cloudformation.stacks import get_cluster_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion.procedure import delete_cluster
from etcd_resize_cli.deployment.checks.user_resources import warn_about_deleted_resources
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.console import create_console


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Delete the stack after confirmation."""
    warn_about_deleted_resources(account, get_cluster_stack(account, name))
    delete_cluster(
        account,
        name,
        read_global_options(arguments),
        create_console(),
        force=arguments.without_snapshot,
        needs_confirmation=not arguments.yes,
    )
    return 0
