"""Define the arguments of ``etcd-resize role``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX, WHOLE_ACCOUNT_OPTION
from etcd_resize_cli.cloud.session.permissions import GRANTS_BY_POLICY
from etcd_resize_cli.subcommands.options import add_parameter_arguments, add_tag_option, add_yes_option


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument(
        "--prefix",
        help="use a role that serves only the stacks whose names begin like this (default: the role of --stack, or"
        f" {DEFAULT_PREFIX})",
    )
    selection.add_argument(
        WHOLE_ACCOUNT_OPTION,
        action="store_true",
        help="use the role that serves any stack, and reaches other workloads' secrets and buckets",
    )
    add_tag_option(parser)
    add_yes_option(parser, "do not wait before creating the default role beside roles with other prefixes")

    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--template",
        action="store_true",
        help="with --prefix or --whole-account, only print its template, for an administrator",
    )
    actions.add_argument(
        "--policy", choices=GRANTS_BY_POLICY, help="only print this IAM policy for its operators"
    )
    actions.add_argument("--delete", action="store_true", help="delete the role, unless a stack uses it")

    parser.add_argument(
        "--ignore-unreadable-regions",
        action="store_true",
        help="with --delete, go on although the stacks of some regions cannot be listed",
    )
    add_parameter_arguments(parser, "UploadBucket=my-bucket")
