"""The users of the databases that share one etcd. The function ``ClusterMaintenance`` changes them."""

from __future__ import annotations

import secrets
import sys
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from etcd_resize_cli import cells
from etcd_resize_cli.access import bundles
from etcd_resize_cli.access.issuing import Application
from etcd_resize_cli.access.secrets_manager import Secret
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke_new
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair.restoring import confirm

LATER = (
    "etcd does not ask for users yet. When each client has its user, run etcd-resize user enable-auth. Until then,"
    " clients can also connect without one."
)


def run(account: Account, stack: Stack, arguments: Namespace) -> None:
    """Do what ``etcd-resize user`` asks for."""
    match arguments.action:
        case "add":
            _add(account, stack, arguments)
        case "remove":
            _ask(account, stack, "remove-user", user=arguments.user)
            print(f"The user {arguments.user} is removed, and can no longer read or write.")
        case "list":
            _list(account, stack)
        case action:
            _switch(account, stack, action, confirmed=arguments.yes)


def _ask(account: Account, stack: Stack, action: str, **event: str) -> dict[str, Any]:
    return invoke_new(account, stack, "upkeep", {"action": action, **event})


def _add(account: Account, stack: Stack, arguments: Namespace) -> None:
    """Add the user, and print its settings for Patroni. All else goes to the standard error."""
    if arguments.folder and not arguments.certificate:
        raise Failed("--folder is for the files of a certificate: add --certificate")
    name, password, folder = arguments.user, secrets.token_hex(24), bundles.BUNDLE
    if arguments.certificate:
        notes, folder = _add_with_certificate(account, stack, arguments, password)
    else:
        notes = _add_alone(account, stack, arguments, password)
    if arguments.secret:
        notes.append(
            "Add the password to the settings below. This prints it: aws secretsmanager get-secret-value --secret-id"
            f" {arguments.secret} --query SecretString --output text{' | jq -r .password' * arguments.certificate}"
        )
    print(*notes, sep="\n", file=sys.stderr)
    shown = "" if arguments.secret else password
    print(*bundles.patroni(stack.output("ClientEndpoints"), folder, name, shown), sep="\n")


def _add_alone(account: Account, stack: Stack, arguments: Namespace, password: str) -> list[str]:
    secret = Secret(account.client("secretsmanager"), arguments.secret) if arguments.secret else None
    if secret:  # first, so that no password is lost
        secret.claim(password)
    try:
        return _add_user(account, stack, arguments, password)
    except Failed:
        if secret:
            secret.release()
        raise


def _add_with_certificate(
    account: Account, stack: Stack, arguments: Namespace, password: str
) -> tuple[list[str], Path]:
    """Add both or neither; what to tell, and where the client reads its files."""
    application = Application(account, stack, arguments.user)
    application.check("add")
    where = application.destination(arguments)
    with where.reserve(application.check_key):
        notes = _add_user(account, stack, arguments, password)
        try:
            issued = application.issue("add", where, more={"password": password} if arguments.secret else {})
        except BaseException:
            _ask(account, stack, "remove-user", user=arguments.user)
            raise
    return [*notes, issued], where.installed


def _add_user(account: Account, stack: Stack, arguments: Namespace, password: str) -> list[str]:
    keys = {"root": "yes"} if arguments.root else {"prefix": arguments.prefix}
    added = _ask(account, stack, "add-user", user=arguments.user, password=password, **keys)
    notes = [f"{arguments.user} can read and write {arguments.prefix or 'everything'}."]
    if added["Others"]:
        notes.append(f"These users can read or write there, too: {added['Others']}.")
    if arguments.root:
        notes.append(f"For etcdctl, set ETCDCTL_USER={arguments.user}:PASSWORD with the password below.")
    if added["Authentication"] == "disabled":
        notes.append(LATER)
    return notes


def _list(account: Account, stack: Stack) -> None:
    answer = _ask(account, stack, "list-users")
    print(*cells.aligned([*answer["Users"].items()]), sep="\n")
    notes = [_unowned(answer), LATER if answer["Authentication"] == "disabled" else ""]
    print(*filter(None, notes), sep="\n", file=sys.stderr)


def _unowned(answer: Mapping[str, Any]) -> str:
    """Which databases may have been forgotten."""
    return f"No user can read the keys under {', '.join(answer['Unowned'])}." if answer["Unowned"] else ""


def _switch(account: Account, stack: Stack, action: str, *, confirmed: bool) -> None:
    """Enable or disable authentication."""
    if action == "enable-auth":
        listed = _ask(account, stack, "list-users")
        warnings = [*listed.get("LockedOut", ()), *filter(None, [_unowned(listed)])]
        print(*warnings, "After this, clients without a user can no longer read or write.", sep="\n")
    else:
        print("After this, each client can read and write all keys, also without a user.")
    if not confirmed:
        confirm(stack.name)
    print(f"Authentication is {_ask(account, stack, action)['Authentication']}.")
