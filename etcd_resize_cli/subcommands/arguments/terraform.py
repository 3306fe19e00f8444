"""Define the arguments of ``etcd-resize terraform``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_vpc_argument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    add_vpc_argument(parser)
