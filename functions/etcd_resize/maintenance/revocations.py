"""Record the client certificates that can be revoked, and distribute the revocation list to the members."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

from etcd_resize.certificates import issuing, revocation
from etcd_resize.certificates.authority import CertificateAuthority
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Problem, Refused, Retryable
from etcd_resize.maintenance.certificate_delivery import (
    build_member_identity,
    fetch_current_certificates,
    send_certificates_and_crl,
)
from etcd_resize.maintenance.offsite_copies import try_copy_parameters_and_ca_offsite
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.urls import parse_host
from etcd_resize.planning.access import clients as decisions

logger = logging.getLogger(__name__)


def update_client_registry(
    stack: ManagedStack, change: Callable[[ClientRegistry], ClientRegistry]
) -> ClientRegistry:
    """Apply ``change`` to the registry of client certificates in S3, and return the new registry.

    If another command writes the registry first, ``change`` is applied again to the newer registry.
    """
    store = stack.services.state_store
    while True:
        before = store.read_client_certificate_registry(stack.prefix)
        if (after := change(before)) == before or store.write_client_certificate_registry(
            stack.prefix, after
        ):
            return after


def record_shared_client_certificate(
    stack: ManagedStack, authority: CertificateAuthority, *, everywhere: bool = False
) -> ClientRegistry:
    """Add the stack's shared client certificate to the registry of issued certificates, and return the registry.

    Each version is recorded, because clients keep using it after the bucket has a newer one. ``everywhere`` means
    that the user replaces all earlier versions, so those are dropped from the registry. See
    ``planning.access.clients.add_shared_certificate``.
    """
    bundle = issuing.read_shared_certificate(authority)
    now = stack.services.clock.time()
    return update_client_registry(
        stack,
        lambda clients: (
            decisions.add_shared_certificate(clients, bundle, now, everywhere=everywhere)
            if bundle
            else clients
        ),
    )


def record_shared_certificate_and_resend_crl(stack: ManagedStack) -> None:
    """Record the stack's shared client certificate, and resend the revocation list if a delivery has failed.

    This is safe during a resize, because no member gets a new certificate.
    """
    state = stack.state
    if not state.reconciled_member_lists or state.deleting or not stack.authority:
        return
    clients = record_shared_client_certificate(stack, stack.authority)
    if clients.members_missing_crl or clients.crl_copy_pending:
        for problem in distribute_crl(stack, stack.authority):
            logger.warning("%s", problem)


def distribute_crl(
    stack: ManagedStack, authority: CertificateAuthority, *, is_new: bool = False
) -> list[Problem]:
    """Update the revocation list, send it to all members and the offsite bucket, and return the failures.

    The members that did not receive the list are recorded, so that the hourly run can retry them. ``is_new`` means
    that no member has this list yet, including the members of other stacks.
    """
    services = stack.services
    bucket = stack.settings.copy_bucket
    before = services.state_store.read_client_certificate_registry(stack.prefix)
    crl = revocation.revoke_certificates(authority, before.revoked_serials)
    state = stack.state  # A member that joins later gets the new list with its join command.
    members = {managed.identity.address: managed.identity for managed in state.members}
    received = send_certificates_and_crl(stack, crl, fetch_current_certificates(services, members.values()))
    try:
        cluster_members = [
            build_member_identity(stack.cluster, member) for member in stack.connect(state).view().members
        ]
    except (Refused, Retryable):
        cluster_members = [
            Identity(stack.cluster, host, host, tls=True)
            for host in map(parse_host, state.external_endpoints)
        ]
    foreign_members = {
        identity.address: identity for identity in cluster_members if identity.address not in members
    }
    received += send_certificates_and_crl(
        stack, crl, fetch_current_certificates(services, foreign_members.values())
    )
    members |= foreign_members
    needing_crl = members.keys() if is_new else members.keys() & before.members_missing_crl
    missed = tuple(sorted(needing_crl - {identity.address for identity in received}))
    uncopied = not try_copy_parameters_and_ca_offsite(stack) and before.crl_copy_pending

    def record_crl_delivery(clients: ClientRegistry) -> ClientRegistry:
        """Return the client registry with the members that still lack the revocation list.

        If a later revocation has happened, the registry is returned unchanged. That revocation records its own
        delivery.
        """
        is_latest = clients.revoked_serials.keys() <= before.revoked_serials.keys()
        return (
            replace(clients, members_missing_crl=missed, crl_copy_pending=uncopied) if is_latest else clients
        )

    update_client_registry(stack, record_crl_delivery)
    names = {address: identity.name or address for address, identity in members.items()}
    return list(
        decisions.find_crl_delivery_problems(record_crl_delivery(before), names, bucket, state.members)
    )


def revoke_certificates_of_removed_members(stack: ManagedStack, view: ClusterView) -> None:
    """Revoke the certificates of the stack's members that have left the cluster, and distribute the new CRL.

    A failure is logged and is not raised. An instance that does not accept the revocation list now receives it
    within the hour.
    """
    removed = [
        managed
        for managed in stack.state.members
        if view.find_member_by_url(managed.identity.peer_url) is None
    ]
    certificates = dict(certificate for managed in removed for certificate in managed.certificates)
    services = stack.services
    authority = stack.authority
    if not authority or not certificates:
        return

    try:
        crl = revocation.revoke_certificates(
            authority,
            certificates | issuing.read_renewed_serials(authority, (managed.identity for managed in removed)),
        )
        members = [build_member_identity(stack.cluster, member) for member in view.members]
        send_certificates_and_crl(stack, crl, fetch_current_certificates(services, members))
    except (Refused, Retryable) as reason:
        logger.warning("the revocation list has not reached every member yet: %s", reason)
