"""Warn before a certificate authority expires, and name the step that replaces it."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.errors import Problem
from etcd_resize.model.certificates.certificate_fields import AuthorityExpiry
from etcd_resize.planning.access.clients import CERTIFICATE_WARNING_DAYS, DAY_SECONDS, format_date

CA_CHANGE_HELP = "docs/guides/tls.md#change-the-certificate-authority"
EXPIRED_CA_HELP = "docs/incidents/expiring-certificate.md#the-certificate-authority-has-expired"


def find_expired_ca_problem(expiry: AuthorityExpiry, now: float) -> Problem | None:
    """Return a problem if the CA that signs has expired, and with it the certificates of all members."""
    if expiry.signer > now:
        return None
    return Problem(
        "ca-expired",
        f"the certificate authority expired on {format_date(expiry.signer)}, so no new connection works",
        "restore the newest snapshot into a new stack. All writes since that snapshot are lost, unless you first save"
        f" the data of a member, see {EXPIRED_CA_HELP}",
    )


def find_expiring_ca_warning(
    expiry: AuthorityExpiry, authorities: Sequence[int], now: float, *, is_joined: bool
) -> Problem | None:
    """Return a warning if a CA must be changed soon, and that is still possible.

    ``authorities`` is the value of TlsAuthorities, and ``is_joined`` says whether the stack has ExistingEndpoints. Only
    the first step of the change has a command, because the others lock out the clients that were not updated.
    """
    signer, *others = authorities
    expires = expiry.bundle if others else expiry.chain
    if expiry.signer <= now or expires - now >= CERTIFICATE_WARNING_DAYS * DAY_SECONDS:
        return None

    subject = "the certificate authority"
    if expires < expiry.signer:
        subject = (
            f"an issuer of {subject}" if expires == expiry.chain else "the previous certificate authority"
        )

    deploy = "etcd-resize deploy TlsAuthorities="
    command = ""
    if is_joined:
        step = "take the cluster over with etcd-resize adopt, and then change the authority"
    elif others and others[0] < signer:
        step = f"update all clients, and run {deploy}{signer}"
    elif others:
        step = f"update all clients, and run {deploy}{others[0]},{signer}"
    else:
        # Only the provider function can read which numbers are retired. It refuses those, and names an unused one.
        step = "no certificate outlives it, so change it"
        command = f"{deploy}{signer},{signer + 1}"

    text = f"{subject} {'expires' if expires > now else 'expired'} on {format_date(expires)}"
    return Problem("ca-expiring", text, f"{step} (see {CA_CHANGE_HELP})", command)
