"""Define the arguments of ``etcd-resize help``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "topic",
        nargs="*",
        metavar="TOPIC",
        help="a page like lost-quorum, a path that a message has printed, or words to search for"
        " (default: list all topics)",
    )
