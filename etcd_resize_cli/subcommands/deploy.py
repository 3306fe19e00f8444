"""Define the subcommand ``etcd-resize deploy``."""

from __future__ import annotations

import argparse
import dataclasses

from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.samconfig import values
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, resolve_overrides
from etcd_resize_cli.samconfig.selection import read_chosen_environment
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.subcommands.options import (
    add_parameter_arguments,
    add_stack_change_options,
)
from etcd_resize_cli.subcommands.stack_changes import (
    build_stack_changer,
    upload_and_deploy,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize deploy``."""
    add_parameter_arguments(parser, "ClusterSize=3")
    add_stack_change_options(parser)


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Create the stack, or update it to the release that is installed with this command.

    With a samconfig file, also use its parameters, role, tags and SNS topics. The command line takes precedence.
    """
    changer = build_stack_changer(account, name, arguments)
    configured = {}
    if environment := read_chosen_environment(read_global_options(arguments)):
        configured = environment.parse_setting(OVERRIDES_KEY, _parse_declared_overrides)
        changer = dataclasses.replace(
            changer,
            role=changer.role or environment.get_text("role_arn"),
            tags={**environment.parse_setting("tags", values.parse_tags), **changer.tags},
            topics=changer.topics or environment.parse_setting("notification_arns", values.parse_words),
        )
    upload_and_deploy(changer, arguments.words, configured)
    return 0


def _parse_declared_overrides(setting: object) -> dict[str, str]:
    """Parse ``parameter_overrides``, and reject a misspelled name, which sam would ignore."""
    overrides = resolve_overrides(setting)
    declared = release_template.get_parameter_types()
    if unknown := [name for name in overrides if name not in declared]:
        raise ValueError("; ".join(parameters.describe_unknown_name(name, declared) for name in unknown))
    return overrides
