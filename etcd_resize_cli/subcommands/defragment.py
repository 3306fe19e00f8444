"""Define the subcommand ``etcd-resize defragment``."""

from __future__ import annotations

import argparse
import sys
from contextlib import suppress

from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import (
    fetch_health_report,
    get_cluster_stack,
    invoke_function,
)
from etcd_resize_cli.console import create_console
from etcd_resize_cli.diagnosis import (
    summary,
)
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands.output import print_function_response


def run(account: Account, name: str, _: argparse.Namespace) -> int:
    """Defragment the members one at a time, with the leader last. Warn first if their etcd version is risky."""
    stack, warning = get_cluster_stack(account, name), ""
    # The defragmentation does not need a health report.
    with suppress(ClientError, CommandError):
        warning = summary.describe_defragmentation_risk(fetch_health_report(account, stack))
    if warning:
        print(f"Warning: {warning}", file=sys.stderr, flush=True)
    with create_console().status("defragmenting the members, one at a time"):
        response = invoke_function(account, stack, "upkeep", {"action": "defragment"})
    if warning:
        response.pop("Warning", None)
    print_function_response(response)
    return 0
