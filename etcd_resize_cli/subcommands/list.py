"""Define the subcommand ``etcd-resize list``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.output import cluster_list
from etcd_resize_cli.subcommands.inputs import read_global_options


def run(account: Account, _: str, arguments: argparse.Namespace) -> int:
    """Print the clusters of one or all regions. Return 1 if one is not healthy, or a region cannot be listed."""
    are_healthy = cluster_list.print_clusters_and_check_all_healthy(
        account, read_global_options(arguments), all_regions=arguments.all_regions, as_json=arguments.json
    )
    return 0 if are_healthy else 1
