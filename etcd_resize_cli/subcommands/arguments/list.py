"""Define the arguments of ``etcd-resize list``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument("--all-regions", action="store_true", help="show the clusters of all regions")
    parser.add_argument("--json", action="store_true", help="print the list as JSON")
