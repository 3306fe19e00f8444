"""Define the subcommand ``etcd-resize role``."""

from __future__ import annotations

import argparse
import sys
from functools import partial

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import preflight, service_roles
from etcd_resize_cli.errors import CommandError, format_global_options
from etcd_resize_cli.subcommands.options import add_parameter_arguments, add_tag_option


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize role``."""
    add_tag_option(parser)
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--template", action="store_true", help="only print its template, for an administrator"
    )
    actions.add_argument("--delete", action="store_true", help="delete the role, unless a stack uses it")
    parser.add_argument(
        "--ignore-unreadable-regions",
        action="store_true",
        help="with --delete, go on although the stacks of some regions cannot be listed",
    )
    add_parameter_arguments(parser, "UploadBucket=my-bucket")


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Create, update or delete CloudFormation's service role, or print its template.

    After a creation or an update, print ``--role-arn ARN``, for use in ``sam deploy $(etcd-resize role)``.
    """
    if arguments.ignore_unreadable_regions and not arguments.delete:
        raise CommandError("--ignore-unreadable-regions needs --delete")
    echo = partial(print, file=sys.stderr)
    if arguments.template:
        print(release_files.read_template_text(service_roles.ROLE_TEMPLATE_NAME), end="")
        return 0
    if arguments.delete:
        service_roles.delete_role(
            account,
            echo,
            ignore_unreadable_regions=arguments.ignore_unreadable_regions,
            global_options=format_global_options(arguments),
        )
        return 0
    service_role = service_roles.create_or_update_role(account, arguments.words, echo, dict(arguments.tag))
    for warning in preflight.collect_preflight_warnings(account, name, {}):
        echo(warning)
    print(f"--role-arn {service_role.arn}")
    return 0
