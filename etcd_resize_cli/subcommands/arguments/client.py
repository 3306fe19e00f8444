"""Define the arguments of ``etcd-resize client``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.subcommands.options import add_credential_store_options
from etcd_resize_cli.subcommands.parsers import add_action_argument_and_get_parser_factory


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the subcommand's arguments to its parser."""
    action = add_action_argument_and_get_parser_factory(parser)
    add = action("add", "issue a certificate, and print the application's settings")
    add.add_argument(
        "--kubernetes",
        action="store_true",
        help="for kube-apiserver, which authenticates with its certificate",
    )

    action("list", "list the certificates").add_argument(
        "--json", action="store_true", help="print the list as JSON"
    )
    renew = action("renew", "issue another certificate; the old one works until it is revoked or expires")

    revoke = action("revoke", "revoke a client's certificates, and close its open connections")
    revoke.add_argument(
        "--old", action="store_true", help="keep the newest certificate, and by default the open connections"
    )
    connections = revoke.add_mutually_exclusive_group()
    connections.add_argument(
        "--disconnect",
        action="store_true",
        default=None,
        help="close open connections by restarting one member at a time; the default with three members or more",
    )
    connections.add_argument(
        "--no-disconnect",
        action="store_false",
        dest="disconnect",
        default=None,
        help="restart no member, so that open connections stay",
    )

    for named_parser in (add, renew, revoke):
        named_parser.add_argument("client", metavar="NAME", help="like orders")
    for issuing_parser in (add, renew):
        add_credential_store_options(issuing_parser, "a secret in Secrets Manager for the files")
