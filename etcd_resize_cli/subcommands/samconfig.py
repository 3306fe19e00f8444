"""Define the subcommand ``etcd-resize samconfig``."""

from __future__ import annotations

import argparse
import sys
from functools import partial

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import sam_environment
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import selection, writer
from etcd_resize_cli.subcommands.options import add_tag_option, add_vpc_argument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize samconfig``."""
    add_vpc_argument(parser)
    add_tag_option(parser)
    parser.add_argument(
        "--save", action="store_true", help="add the settings that the environment lacks to samconfig.toml"
    )


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the stack's environment for sam. With ``--save``, add its missing settings to the file instead."""
    echo = partial(print, file=sys.stderr)
    file, environment_name = selection.get_environment_location(arguments)
    if "config_env" in arguments and not (environment_name and "stack" in arguments):
        raise CommandError(
            "a new environment needs a name and a stack, like --config-env prod --stack etcd-prod"
        )
    if arguments.save and file.suffix != ".toml":
        raise CommandError(f"--save edits only TOML files: leave it out, and copy the settings into {file}")
    environment = selection.find_environment(arguments) if arguments.save else None
    if environment:
        target = {"stack_name": name, "region": account.region, "profile": selection.get_profile(arguments)}
        writer.require_same_target(environment, target)
    settings = sam_environment.choose_settings(account, name, arguments.vpc, dict(arguments.tag), echo)
    if profile := getattr(arguments, "profile", ""):
        settings = {"profile": profile, **settings}
    if not arguments.save:
        print(writer.render_environment(file, environment_name, settings), end="")
        return 0
    if changes := writer.select_changes(environment, settings):
        writer.save_settings(file, environment_name, changes)
        print(f"Saved in [{environment_name}.deploy.parameters] of {file}: {', '.join(changes)}")
    else:
        print(f"The environment {environment_name} of {file} lacks no setting.")
    for warning in writer.describe_kept_settings(environment, settings) if environment else ():
        echo(warning)
    return 0
