"""Define the arguments of ``etcd-resize snapshot``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("--list", action="store_true", help="only list the snapshots, the newest last")
    parser.add_argument("--check", action="store_true", help="also check the integrity of the snapshot")
