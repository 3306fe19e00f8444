"""Define the arguments of ``etcd-resize etcdctl``."""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize etcdctl``. ``split_program_arguments`` hides them from the parser."""
    parser.add_argument(
        "program_arguments",
        nargs="*",
        metavar="ARGUMENT",
        help="the arguments of etcdctl, like get hello; the options of etcd-resize must stand before them",
    )
