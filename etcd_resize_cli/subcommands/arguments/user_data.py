"""Define the arguments of ``etcd-resize user-data``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "words", nargs="*", metavar="FILE|NAME=VALUE", help="your UserData document, and stack parameters"
    )
