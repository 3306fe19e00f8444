"""Define the subcommand ``etcd-resize terraform``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.terraform import upload_release_and_generate_terraform_config
from etcd_resize_cli.terminal.output import print_text, print_to_stderr


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the Terraform configuration of the stack, for ``etcd-resize terraform > etcd.tf``."""
    print_text(upload_release_and_generate_terraform_config(account, name, arguments.vpc, print_to_stderr))
    return 0
