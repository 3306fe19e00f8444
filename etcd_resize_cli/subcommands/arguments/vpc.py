"""Define the arguments of ``etcd-resize vpc``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_vpc_argument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    add_vpc_argument(parser)
    parser.add_argument("--instance-type", default="", help="the instance type of the members")
    parser.add_argument(
        "--zones", action="store_true", help="print Zones for a new VPC of network.yaml instead"
    )
