"""Create the certificate authorities of a cluster, and check that its credentials can be read."""

from __future__ import annotations

import logging

from etcd_resize.certificates import importing
from etcd_resize.cloudformation.stored_settings import changes_settings
from etcd_resize.engine.adoption import ca_import
from etcd_resize.engine.stack import (
    ManagedStack,
)
from etcd_resize.errors import Refused
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.records import State
from etcd_resize.planning.access.ca_change import check_ca_change
from etcd_resize.resources.settings.permissions import retry_until_permitted

logger = logging.getLogger(__name__)


def check_requested_authorities(stack: ManagedStack, state: State) -> None:
    """Raise Refused if a new value of TlsAuthorities is unsafe. This writes nothing.

    A value that the stack already has is never refused, because that would block the replacement of a member.
    """
    authority = stack.authority
    if (
        not authority
        or stack.settings.endpoints
        or not changes_settings(stack.stored_settings, "TlsAuthorities")
    ):
        return

    history = importing.read_ca_history(authority, state.authorities)
    if history is None:
        return

    # A cluster without members has no client to lock out, and cannot renew a certificate yet.
    store = stack.services.state_store
    clients = store.read_client_certificate_registry(stack.prefix) if state.members else ClientRegistry()
    check_ca_change(history, authority.tls_settings.authorities, clients, stack.services.clock.time())


def ensure_ca_and_check_credentials_readable(stack: ManagedStack) -> None:
    """Raise Refused if the etcd user's password or the CA certificate cannot be read.

    A missing certificate authority is created first.
    """
    if stack.settings.user:
        retry_until_permitted(
            stack.services, lambda: stack.services.secrets.read_password(stack.settings.secret)
        )
    if not ca_import.is_import_pending(stack):
        ensure_certificate_authorities(stack)
    if stack.authority:
        stack.authority.get_ca_bundle()


def ensure_certificate_authorities(stack: ManagedStack, *, is_rollback: bool = False) -> None:
    """Create the cluster's certificate authorities if they are missing.

    If the stack inherits the CA of an earlier cluster, the records of its client certificates are imported, too. A
    stack that joins an existing cluster creates nothing, because only the owner of that cluster can change its CA.
    During a rollback, a failure is logged and is not raised.
    """
    if stack.authority and not stack.settings.endpoints:
        try:
            store = stack.services.state_store
            inherited = importing.read_inherited_clients(stack.authority)
            if inherited and not store.read_client_certificate_registry(stack.prefix).certificates:
                store.write_client_certificate_registry(stack.prefix, inherited)
            importing.ensure_authorities(stack.authority)
        except Refused as reason:
            if not is_rollback:
                raise
            logger.warning("%s", reason)
