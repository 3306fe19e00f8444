"""Define the arguments of ``etcd-resize deploy``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import (
    add_parameter_arguments,
    add_stack_change_options,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    add_parameter_arguments(parser, "ClusterSize=3")
    add_stack_change_options(parser)
