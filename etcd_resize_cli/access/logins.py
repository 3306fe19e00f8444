"""The users of the databases that share one etcd. The function ``ClusterMaintenance`` changes them."""

from __future__ import annotations

import secrets
import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

from etcd_resize_cli.access.connecting import FILES
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair.restoring import confirm

BUNDLE = "/etc/etcd-client"
"""Where docs/clients.md puts the certificates."""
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
    try:
        return invoke(account, f"{stack.name}-etcd-upkeep", {"action": action, **event})
    except Failed as problem:
        if problem.kind != "invalid":  # an action that the function does not know
            raise
        raise Failed("an earlier release has made this stack: run etcd-resize deploy first") from problem


def _add(account: Account, stack: Stack, arguments: Namespace) -> None:
    """Add the user, and print its settings for Patroni. All else goes to the standard error."""
    password = secrets.token_hex(24)
    keys = {"root": "yes"} if arguments.root else {"prefix": arguments.prefix}
    manager = account.client("secretsmanager") if arguments.secret else None
    if manager:  # first, so that no password is lost
        manager.create_secret(Name=arguments.secret, SecretString=password)
    try:
        added = _ask(account, stack, "add-user", user=arguments.user, password=password, **keys)
    except Failed:
        if manager:
            manager.delete_secret(SecretId=arguments.secret, ForceDeleteWithoutRecovery=True)
        raise
    notes = [f"{arguments.user} can read and write {arguments.prefix or 'everything'}."]
    if added["Others"]:
        notes.append(f"These users can read or write there, too: {added['Others']}.")
    if arguments.root:
        notes.append(f"For etcdctl, set ETCDCTL_USER={arguments.user}:PASSWORD with the password below.")
    if added["Authentication"] == "disabled":
        notes.append(LATER)
    if arguments.secret:
        notes.append(
            "Add the password to the settings below. This prints it: aws secretsmanager get-secret-value --secret-id"
            f" {arguments.secret} --query SecretString --output text"
        )
    print(*notes, sep="\n", file=sys.stderr)
    print(*_patroni(stack, arguments.user, "" if arguments.secret else password), sep="\n")


def _patroni(stack: Stack, user: str, password: str) -> Iterator[str]:
    """The settings of Patroni, as in docs/clients.md. ``password``: empty if it is in a secret."""
    urls = [urlsplit(url) for url in stack.output("ClientEndpoints").split(",")]
    yield "etcd3:"
    yield f"  hosts: [{', '.join(url.netloc for url in urls)}]"
    yield "  use_proxies: true"
    yield f"  protocol: {urls[0].scheme}"
    yield f"  username: {user}"
    if password:
        yield f"  password: {password}"
    if urls[0].scheme == "https":
        yield from (
            f"  {setting}: {BUNDLE}/{file}"
            for setting, file in zip(("cacert", "cert", "key"), FILES.values(), strict=True)
        )


def _list(account: Account, stack: Stack) -> None:
    answer = _ask(account, stack, "list-users")
    width = max(map(len, answer["Users"]), default=0)
    print(*(f"{name.ljust(width)}  {keys}" for name, keys in answer["Users"].items()), sep="\n")
    notes = [_unowned(answer), LATER if answer["Authentication"] == "disabled" else ""]
    print(*filter(None, notes), sep="\n", file=sys.stderr)


def _unowned(answer: Mapping[str, Any]) -> str:
    """Which databases may have been forgotten."""
    return f"No user can read the keys under {', '.join(answer['Unowned'])}." if answer["Unowned"] else ""


def _switch(account: Account, stack: Stack, action: str, *, confirmed: bool) -> None:
    """Enable or disable authentication."""
    if action == "enable-auth":
        unowned = _unowned(_ask(account, stack, "list-users"))
        print(
            *filter(None, [unowned, "After this, clients without a user can no longer read or write."]),
            sep="\n",
        )
    else:
        print("After this, each client can read and write all keys, also without a user.")
    if not confirmed:
        confirm(stack.name)
    print(f"Authentication is {_ask(account, stack, action)['Authentication']}.")
