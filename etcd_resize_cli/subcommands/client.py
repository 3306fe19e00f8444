"""Define the subcommand ``etcd-resize client``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.access import client_certificates
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.session.account import Account


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Add, list, renew or revoke the certificates of applications."""
    stack = get_project_stack(account, name)
    application = client_certificates.Application(account, stack, getattr(arguments, "client", ""))

    match arguments.action:
        case "list":
            client_certificates.print_certificates(application.list_certificates(), as_json=arguments.json)
        case "revoke":
            client_certificates.revoke_certificates(
                application, only_old=arguments.old, disconnect=arguments.disconnect
            )
        case action:
            kubernetes = action == "add" and arguments.kubernetes
            client_certificates.issue_certificate_and_print_settings(
                application, action, arguments.folder, arguments.secret, kubernetes=kubernetes
            )

    return 0
