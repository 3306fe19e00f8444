"""Create the certificate authorities of a cluster, and check that its credentials can be read."""

from __future__ import annotations

import logging

from etcd_resize.certificates import importing
from etcd_resize.engine.adoption import ca_import
from etcd_resize.engine.stack import (
    ManagedStack,
)
from etcd_resize.errors import Refused
from etcd_resize.resources.settings.permissions import retry_until_permitted

logger = logging.getLogger(__name__)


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
