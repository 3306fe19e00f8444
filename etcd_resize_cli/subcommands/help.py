"""Define the subcommand ``etcd-resize help``."""

from __future__ import annotations

import argparse
import sys

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual import load_manual


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize help``."""
    parser.add_argument(
        "topic",
        nargs="?",
        metavar="TOPIC",
        help="a page like lost-quorum, or a path that a message has printed (default: list all topics)",
    )


def print_topic(topic: str | None) -> int:
    """Print a page of the manual or the list of topics, and return the exit status.

    Unlike the ``run`` of other subcommands, this takes no account, so it works with a broken AWS configuration.
    """
    manual = load_manual()
    try:
        print(manual.format_topic(topic) if topic else "\n".join(manual.format_topic_list()))
    except CommandError as error:
        print(error, file=sys.stderr)
        return 1
    return 0
