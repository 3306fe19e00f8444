"""Define the arguments of ``etcd-resize user``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_credential_store_options, add_yes_option
from etcd_resize_cli.subcommands.parsers import add_action_argument_and_get_parser_factory


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    action = add_action_argument_and_get_parser_factory(parser)
    add = action("add", "add a user, and print its settings for Patroni, or with --root only its login")
    add.add_argument("user", metavar="NAME", help="like orders")
    _add_prefix_options(add)
    add.add_argument(
        "--root", action="store_true", help="give the user the role root, which has all permissions"
    )
    add.add_argument(
        "--certificate", action="store_true", help="also issue a certificate, as client add does"
    )
    add_credential_store_options(
        add, "a secret in Secrets Manager for the password, and the certificate's files"
    )

    change = action("change", "give a user exactly these prefixes; its password and certificates stay")
    change.add_argument("user", metavar="NAME", help="like orders")
    _add_prefix_options(change)
    add_yes_option(change)

    action("list", "list the users, and what each can read and write")

    remove = action("remove", "remove a user, and close the open connections; its keys stay")
    remove.add_argument("user", metavar="NAME", help="like orders")
    add_yes_option(remove, "do not wait after the warning about the restarts")

    enable = action("enable-auth", "enable authentication, so that etcd refuses clients without a user")
    add_yes_option(enable)
    add_yes_option(action("disable-auth", "disable authentication; the users are kept"))

    for restarting_parser in (change, remove, enable):
        restarting_parser.add_argument(
            "--no-disconnect",
            action="store_false",
            dest="disconnect",
            help="restart no member, so that open watches keep their access",
        )


def _add_prefix_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--prefix",
        action="append",
        default=[],
        help="the keys that it can read and write, like /service/orders/; repeat the option for more",
    )
    parser.add_argument(
        "--read-prefix",
        action="append",
        default=[],
        metavar="PREFIX",
        help="the keys that it can only read and watch, like /flags/; repeat the option for more",
    )


def check_usage(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> None:
    """Exit with a usage error unless a user gets prefixes, or a new one the role root instead."""
    if arguments.action not in {"add", "change"}:
        return

    has_prefixes = bool(arguments.prefix or arguments.read_prefix)
    if arguments.action == "change":
        if not has_prefixes:
            parser.error("one of the arguments --prefix --read-prefix is required")
    elif arguments.root and has_prefixes:
        parser.error("--root grants all keys, so it is not allowed with --prefix or --read-prefix")
    elif not arguments.root and not has_prefixes:
        parser.error("one of the arguments --prefix --read-prefix --root is required")
