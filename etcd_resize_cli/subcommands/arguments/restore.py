"""Define the arguments of ``etcd-resize restore``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_parameter_arguments,
    add_recovery_options,
    add_stack_change_options,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    parser.add_argument(
        "snapshot",
        nargs="?",
        metavar="SNAPSHOT",
        help="like s3://my-bucket/etcd/snapshots/monday.db, or s3://my-copies/ for the newest copy; optional with"
        " --before TIME",
    )
    parser.add_argument(
        "--prefix",
        action="append",  # A repeated option is an error, instead of silently replacing the first one.
        help="only write the missing keys under this prefix, like /config/orders/, while etcd keeps running",
    )
    parser.add_argument(
        "--overwrite", action="store_true", help="with --prefix, also reset the keys whose values differ"
    )
    parser.add_argument(
        "--before",
        action="append",
        metavar="TIME",
        help='with --prefix, take the keys as they were just before this time, like "2027-01-04 14:05" or 20m, or'
        " before a revision of SNAPSHOT, like r48214; a range, like r48214-48230, selects only the keys that were"
        " deleted in it, or with --overwrite, changed",
    )

    add_parameter_arguments(
        parser, "ClusterSize=3", "only for a new stack, because an existing one keeps its parameters"
    )
    add_recovery_options(parser)
    add_stack_change_options(parser)


def check_usage(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    """Exit with a usage error if the snapshot is missing, and there is no time by which to find one."""
    if arguments.snapshot is None and arguments.before is None:
        alternative = " or --before" if arguments.prefix else ""
        parser.error(f"the following arguments are required: SNAPSHOT{alternative}")
