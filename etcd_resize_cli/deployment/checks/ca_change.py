"""Refuse a change of TlsAuthorities that the stack's functions would refuse, so that the preview shows it, too."""

from __future__ import annotations

import time
from collections.abc import Iterator

from etcd_resize.cloudformation.stored_settings import parse_setting
from etcd_resize.errors import Problem, Refused
from etcd_resize.model.certificates.certificate_operations import ListCertificates
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.planning.access.ca_change import CaHistory, check_ca_change
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.functions.invocations import send_request
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters


def check_new_authorities(
    account: Account, name: str, values: StackParameters, before: StackParameters
) -> Iterator[Problem]:
    """Yield a problem if an update would trust a retired CA, skip a step, or lock out an application."""
    if not before.has_tls or before.existing_endpoints:
        return

    trusted = parse_setting(before, "TlsAuthorities")
    requested = parse_setting(values, "TlsAuthorities")
    if not (isinstance(trusted, tuple) and isinstance(requested, tuple)):
        return  # The stack is new, or CloudFormation must resolve or refuse the value.
    if requested == trusted:
        return

    with denials.skip_on_error("check the change of TlsAuthorities in advance", CommandError):
        stack = get_stack(account, name)
        listing = send_request(account, stack, ListCertificates(stack.state_prefix))
        history = CaHistory(trusted, used=listing.get("Authorities", ()), signers=listing.get("Signers", ()))
        clients = ClientRegistry(tuple(listing["Certificates"]))

        try:
            check_ca_change(history, requested, clients, time.time())
        except Refused as refusal:
            yield refusal.problem
