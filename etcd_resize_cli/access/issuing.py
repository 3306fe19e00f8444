"""``etcd-resize client``: a certificate for each application. The function ``Provider`` signs and revokes them."""

from __future__ import annotations

import hashlib
import json
import sys
from argparse import Namespace
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize.model.issued import CLIENT, SHARED
from etcd_resize.planning.clients import day
from etcd_resize_cli import cells
from etcd_resize_cli.access import bundles, connecting
from etcd_resize_cli.access.bundles import Folder
from etcd_resize_cli.access.keys import CA_FILE, KEY_FILE, identify_key
from etcd_resize_cli.access.secrets_manager import Secret, SecretBundle
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, invoke_new
from etcd_resize_cli.problem import Failed


def run(account: Account, stack: Stack, arguments: Namespace) -> None:
    """Do what ``etcd-resize client`` asks for. Settings and tables go to the standard output."""
    application = Application(account, stack, getattr(arguments, "client", ""))
    match arguments.action:
        case "list":
            _list(application.ask("list")["Certificates"], as_data=arguments.json)
        case "revoke":
            _revoke(application, old=arguments.old, disconnects=arguments.disconnect)
        case _:
            _issue(application, arguments)


class Application:
    """One client of a stack."""

    def __init__(self, account: Account, stack: Stack, name: str) -> None:
        self.account, self.stack, self.name = account, stack, name

    def ask(self, action: str, **more: object) -> dict[str, Any]:
        """The function's answer, see ``etcd_resize.upkeep.applications``. Raises Failed if it refuses."""
        stack = self.stack
        event = {"stack": stack.prefix, "action": action, "name": self.name, **more}
        answer = invoke_new(self.account, stack, "resize", {CLIENT: event})
        if "Refused" in answer:
            raise Failed(answer["Refused"])
        return answer

    def check(self, action: str, *, kubernetes: bool = False) -> dict[str, Any]:
        """Raise Failed if ``issue`` would be refused. Nothing changes."""
        return self.ask(action, check=True, kubernetes=kubernetes, proof=self._proof)

    def destination(self, arguments: Namespace, last_secret: str = "") -> Folder | SecretBundle:
        """Where the options put the files. ``last_secret``: where they went the last time."""
        if arguments.folder:
            folder = arguments.folder.absolute()
            return Folder(folder, installed=folder)
        if secret := arguments.secret or last_secret:
            manager = self.account.client("secretsmanager")
            return SecretBundle(Secret(manager, secret), f"{self.stack.name}/{self.name}")
        # The default folder outlives its stack, so it may still have the key of an earlier stack of the same name.
        default = connecting.own_folder(self.account, self.stack) / "clients" / self.name
        return Folder(default, moves_conflicts_aside=True)

    def check_key(self, stored: Mapping[str, str]) -> str:
        """Describe the stored private key if it must not be replaced. Return an empty text if it is this client's.

        A name proves nothing, because another stack can have a client of the same name. So the serial decides.
        """
        if self.name == SHARED and stored[KEY_FILE] == self._shared(KEY_FILE):
            return ""
        certificate = identify_key(stored)
        if certificate is None:
            return "a private key without a matching certificate, which may be that of another client"
        owners = {issued["serial"]: issued["name"] for issued in self.ask("list")["Certificates"]}
        if owner := owners.get(certificate.serial):
            return "" if owner == self.name else f"the private key of the client {owner}"
        if self.name == SHARED and certificate.is_shared:
            # The stack forgets its earlier shared bundles as soon as one folder has the newest.
            authorities = stored.get(CA_FILE, "").encode()
            if connecting.has_had_authorities(self.account, self.stack, authorities):
                return ""
        return (
            f"the private key of a certificate that the stack {self.stack.name} does not list, which may be that of"
            " another stack's client"
        )

    def issue(
        self,
        action: str,
        where: Folder | SecretBundle,
        *,
        kubernetes: bool = False,
        more: Mapping[str, str] = {},
    ) -> str:
        """Store a new certificate, and ``more``, in a place that is reserved; what to tell the user.

        A certificate that cannot be stored is revoked. Otherwise it would count as the one that the client uses.
        """
        if self.name == SHARED:
            where.store({name: self._shared(name) for name in bundles.FILES.values()})
            self.ask(action, proof=self._proof)
            return f"Give the newest shared bundle to each client that has an earlier one. {where}"
        secret = where.name if isinstance(where, SecretBundle) else ""
        try:
            answer = self.ask(action, kubernetes=kubernetes, secret=secret, proof=self._proof)
        except (BotoCoreError, KeyboardInterrupt) as problem:
            raise Failed(
                f"no answer has arrived, so the key of {self.name}'s newest certificate may be lost: if etcd-resize"
                f" client list shows a new one, run etcd-resize client renew {self.name}"
            ) from problem
        try:
            where.store({**answer["Files"], **more})
        except BaseException:
            with suppress(BotoCoreError, ClientError, Failed):
                self.ask("revoke", serial=answer["Serial"])
            raise
        return f"The certificate of {self.name} is valid until {day(answer['Expires'])}. {where}"

    @cached_property
    def _proof(self) -> str:
        """Empty without TLS, which the function refuses."""
        has_tls = self.stack.parameters.get("Tls") != "off"
        return hashlib.sha256(self._shared(KEY_FILE).encode()).hexdigest() if has_tls else ""

    def _shared(self, file: str) -> str:
        return connecting.shared(self.account, self.stack, file).decode()


def _issue(application: Application, arguments: Namespace) -> None:
    action, name = arguments.action, application.name
    endpoints = application.stack.output("ClientEndpoints")
    checked = application.check(action, kubernetes=getattr(arguments, "kubernetes", False))
    where, kubernetes = application.destination(arguments, checked["Secret"]), checked["Kubernetes"]
    with where.reserve(application.check_key):
        notes = [application.issue(action, where, kubernetes=kubernetes)]
    if action == "renew" and name != SHARED:
        notes.append(f"When {name} uses the new files, run etcd-resize client revoke {name} --old")
    elif kubernetes:
        notes.append(f"etcd has the user {name} with the role root, which Kubernetes needs to compact.")
    if kubernetes:
        settings = bundles.kubeadm(endpoints, where.installed)
    else:
        authentication = checked.get("Authentication", "unknown")  # Release 0.6 does not report it.
        notes += _explain_login(name, authentication)
        user = name if authentication == "enabled" and name != SHARED else ""
        settings = bundles.patroni(endpoints, where.installed, user)
    print(*notes, sep="\n", file=sys.stderr)
    print(*settings, sep="\n")


def _explain_login(name: str, authentication: str) -> list[str]:
    """Explain that a certificate alone gives no access, unless etcd is known to have authentication disabled."""
    if authentication == "disabled":
        return []
    condition = (
        "Authentication is enabled, so" if authentication == "enabled" else "If authentication is enabled,"
    )
    user = "NAME" if name == SHARED else name
    return [
        (
            f"{condition} the settings also need a username and a password. For a new user, etcd-resize user add"
            f" {user} --prefix /service/{user}/ prints both."
        )
    ]


def _list(certificates: list[dict[str, Any]], *, as_data: bool) -> None:
    listed = sorted(certificates, key=lambda issued: issued["name"])
    if as_data:
        print(json.dumps(listed, indent=2))
        return
    rows = [("client", "state", "expires", "authority", "serial", "")]
    for issued in listed:
        notes = ("Kubernetes" * issued["kubernetes"], issued["secret"] and f"secret {issued['secret']}")
        when, signer = day(issued["expires"]), str(issued["authorities"][0])
        rows.append(
            (issued["name"], issued["state"], when, signer, issued["serial"], ", ".join(filter(None, notes)))
        )
    print(*cells.aligned(rows), sep="\n")


def _revoke(application: Application, *, old: bool, disconnects: bool) -> None:
    name, console = application.name, Console(stderr=True)
    with console.status("informing the members"):
        answer = application.ask("revoke", old=old, disconnects=disconnects)
    what = f"The {'older ' * old}certificates of {name} are revoked"
    if unfinished := answer["Unfinished"]:
        stays = "\nNo member was restarted: after that, run this command again." * disconnects
        raise Failed(f"{what}, but {'. Also, '.join(unfinished)}{stays}")
    print(f"{what}, and all members refuse new connections with them.", flush=True)
    if not disconnects:
        print(
            f"Open connections stay. To close them, run etcd-resize client revoke {name}{' --old' * old} --disconnect"
        )
        return
    print("The members restart one at a time, which closes the connections of all clients.", flush=True)
    with console.status("restarting"):
        restarted = application.ask("disconnect")["Restarted"]
    print(f"Restarted {', '.join(restarted)}.")
