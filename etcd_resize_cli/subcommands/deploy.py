"""Define the subcommand ``etcd-resize deploy``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.samconfig.selection import read_chosen_environment
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.subcommands.stack_changes import (
    apply_environment,
    build_stack_changer,
    upload_and_deploy,
)


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Create the stack, or update it to the release that is installed with this command.

    With a samconfig file, also use its parameters, role, tags and SNS topics. The command line takes precedence.
    """
    changer = build_stack_changer(account, name, arguments)
    configured: dict[str, str] = {}
    if environment := read_chosen_environment(read_global_options(arguments)):
        changer, configured = apply_environment(changer, environment)
    upload_and_deploy(changer, arguments.words, configured)
    return 0
