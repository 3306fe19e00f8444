"""Define the subcommand ``etcd-resize adopt``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.adoption.procedure import Adoption
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack, require_updatable
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.roles.service_roles import choose_service_role_and_prepare_stack
from etcd_resize_cli.subcommands.inputs import read_command_line
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.output import print_text


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Finish the migration of an existing cluster into the stack, after confirmation."""
    stack = require_updatable(get_project_stack(account, name))
    if not stack.parameters.existing_endpoints:
        print_text(f"{name} already owns its cluster, so there is nothing to adopt.")
        return 0

    changer, _ = choose_service_role_and_prepare_stack(
        StackChanger(
            account,
            name,
            create_console(),
            dry_run=arguments.dry_run,
            needs_confirmation=not arguments.yes,
            command_line=read_command_line(arguments),
        )
    )
    Adoption(changer, stack, needs_confirmation=not arguments.yes, accepts_risks=arguments.force).run()
    return 0
