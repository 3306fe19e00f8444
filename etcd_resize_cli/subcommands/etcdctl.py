"""Define the subcommand ``etcd-resize etcdctl``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.etcdctl.arguments import EtcdctlArguments
from etcd_resize_cli.etcdctl.process import find_etcdctl, run_etcdctl
from etcd_resize_cli.etcdctl.relay import open_relay


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Run the user's etcdctl against the stack's cluster, and return its exit status."""
    etcdctl_arguments = EtcdctlArguments(arguments.program_arguments)
    etcdctl_arguments.check()
    program = find_etcdctl()

    relay = open_relay(account, get_project_stack(account, name))
    return run_etcdctl(program, etcdctl_arguments, relay)
