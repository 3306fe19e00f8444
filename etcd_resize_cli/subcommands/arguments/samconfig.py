"""Define the arguments of ``etcd-resize samconfig``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_tag_option, add_vpc_argument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    add_vpc_argument(parser)
    add_tag_option(parser)
    parser.add_argument(
        "--save", action="store_true", help="add the settings that the environment lacks to samconfig.toml"
    )
