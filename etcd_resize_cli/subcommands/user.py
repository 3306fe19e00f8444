"""Define the subcommand ``etcd-resize user``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.access import etcd_users
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.subcommands.options import add_credential_store_options, add_yes_option
from etcd_resize_cli.subcommands.parsers import add_action_argument_and_get_parser_factory


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize user``."""
    action = add_action_argument_and_get_parser_factory(parser)
    add = action("add", "add a user, and print its settings for Patroni, or with --root only its login")
    add.add_argument("user", metavar="NAME", help="like orders")
    keys = add.add_mutually_exclusive_group(required=True)
    keys.add_argument("--prefix", help="the keys that it can read and write, like /service/orders/")
    keys.add_argument(
        "--root", action="store_true", help="give the user the role root, which has all permissions"
    )
    add.add_argument(
        "--certificate", action="store_true", help="also issue a certificate, as client add does"
    )
    add_credential_store_options(
        add, "a new or empty secret in Secrets Manager for the password, and the certificate's files"
    )

    action("list", "list the users, and what each can read and write")
    action("remove", "remove a user; its keys stay").add_argument("user", metavar="NAME", help="like orders")

    for name, description in (
        ("enable-auth", "enable authentication, so that etcd refuses clients without a user"),
        ("disable-auth", "disable authentication; the users are kept"),
    ):
        add_yes_option(action(name, description))


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Add, list or remove etcd users, or enable or disable authentication."""
    stack = get_project_stack(account, name)
    match arguments.action:
        case "add":
            user = etcd_users.NewUser(
                arguments.user,
                prefix=arguments.prefix or "",
                is_root=arguments.root,
                has_certificate=arguments.certificate,
                folder=arguments.folder,
                secret=arguments.secret,
            )
            etcd_users.add_user_and_print_settings(account, stack, user)
        case "remove":
            etcd_users.remove_user(account, stack, arguments.user)
        case "list":
            etcd_users.print_users(account, stack)
        case action:
            etcd_users.confirm_and_enable_or_disable_auth(account, stack, action, confirmed=arguments.yes)
    return 0
