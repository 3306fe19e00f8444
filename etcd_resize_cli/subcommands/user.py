"""Define the subcommand ``etcd-resize user``."""

from __future__ import annotations

import argparse

from etcd_resize.planning.access.users import PrefixAccess, parse_prefix_access
from etcd_resize_cli.access import etcd_users
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.session.account import Account


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Add, change, list or remove etcd users, or enable or disable authentication."""
    stack = get_project_stack(account, name)
    match arguments.action:
        case "add":
            user = etcd_users.NewUser(
                arguments.user,
                access=None
                if arguments.root
                else parse_prefix_access(arguments.prefix, arguments.read_prefix),
                has_certificate=arguments.certificate,
                folder=arguments.folder,
                secret=arguments.secret,
            )
            etcd_users.add_user_and_print_settings(account, stack, user)
        case "change":
            # The function validates the prefixes, because only it knows which ones the user already has.
            access = PrefixAccess(
                tuple(dict.fromkeys(arguments.prefix)), tuple(dict.fromkeys(arguments.read_prefix))
            )
            etcd_users.change_user(
                account,
                stack,
                arguments.user,
                access,
                confirmed=arguments.yes,
                disconnect=arguments.disconnect,
            )
        case "remove":
            etcd_users.remove_user(
                account, stack, arguments.user, confirmed=arguments.yes, disconnect=arguments.disconnect
            )
        case "list":
            etcd_users.print_users(account, stack)
        case "enable-auth":
            etcd_users.enable_authentication(
                account, stack, confirmed=arguments.yes, disconnect=arguments.disconnect
            )
        case "disable-auth":
            etcd_users.disable_authentication(account, stack, confirmed=arguments.yes)
    return 0
