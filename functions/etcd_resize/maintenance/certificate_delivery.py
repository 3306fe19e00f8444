"""Fetch the certificates of running members, and send them new ones.

An instance receives its certificate and the revocation list on port 2378, and etcd reads both for each new
connection, so no member has to restart.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Retryable
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.urls import parse_host

logger = logging.getLogger(__name__)


def build_member_identity(cluster: str, member: Member) -> Identity:
    """Build the identity (cluster, name and address) of a TLS member from its entry in etcd's member list.

    The stored state is not used, because another stack may have added the member.
    """
    return Identity(cluster, member.name, parse_host(member.peer_urls[0]), tls=True)


def fetch_current_certificates(services: Services, members: Iterable[Identity]) -> dict[Identity, str]:
    """Return the certificate that each member currently uses, in PEM.

    Instances that are down report none and are omitted.
    """
    statuses = services.proxy.get_instance_statuses(members)
    return {identity: status.certificate for identity, status in statuses.items() if status.certificate}


def send_certificates_and_crl(
    stack: ManagedStack, crl: str, certificates: Mapping[Identity, str]
) -> list[Identity]:
    """Send each member its certificate and the revocation list, and return the members that accepted them."""
    received = []
    for identity, certificate in certificates.items():
        try:
            stack.send_agent_command_unless_overtaken(identity, certificate + crl)
        except Retryable as reason:
            logger.warning("%s; the next attempt is within the hour", reason)
        else:
            received.append(identity)
    return received
