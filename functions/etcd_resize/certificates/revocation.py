"""Revoke certificates, and build a cluster's revocation list."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from etcd_resize.certificates.authority import (
    CA_DOCUMENT,
    REVOKED_DOCUMENT,
    CertificateAuthority,
    encode_json,
    parse_ca_document,
)
from etcd_resize.certificates.lazy_import import pki

CRL_CUTOFF_KEY = "crl_cutoff"
"""The key of the CA document under which ``prune_crl`` stores its result. A change of the trusted CAs removes it."""


def revoke_certificates(authority: CertificateAuthority, serials: Mapping[str, float]) -> str:
    """Revoke the given certificates, and return the updated revocation list in PEM.

    ``serials`` maps each serial number in hexadecimal to its expiry in seconds since the epoch. Certificates
    that have already expired are skipped. Each entry stays on the list for the maximum validity of a
    certificate, and longer than all earlier entries. ``pki.build_crl`` explains why.
    """
    while True:
        now = authority.clock.time()
        revoked = read_revoked_serials(authority)
        extended = add_revoked_serials(revoked, serials, now)
        if extended == revoked or authority.key_store.replace_pki_object_if_unchanged(
            authority.cluster, REVOKED_DOCUMENT, encode_json(extended)
        ):
            return pki.build_crl(
                authority.signing_ca,
                extended,
                now,
                _get_crl_cutoff(authority),
                _list_imported_serials(authority),
            )


def build_crl(authority: CertificateAuthority) -> str:
    """Build the current certificate revocation list in PEM."""
    return pki.build_crl(
        authority.signing_ca,
        read_revoked_serials(authority),
        authority.clock.time(),
        _get_crl_cutoff(authority),
        _list_imported_serials(authority),
    )


def count_revoked_certificates(authority: CertificateAuthority) -> int:
    """Return the number of certificates on the revocation list."""
    own_count = sum(until >= _get_crl_cutoff(authority) for until in read_revoked_serials(authority).values())
    return own_count + len(_list_imported_serials(authority))


def prune_crl(authority: CertificateAuthority, numbers_in_use: Sequence[int]) -> None:
    """Leave the certificates of retired CAs out of future revocation lists.

    ``numbers_in_use`` are the CAs that all members are known to trust. A certificate that was revoked before the
    oldest of them was created belongs to a retired CA, and is rejected anyway. Its entry stays in the bucket, so
    it is on the list again as soon as the trusted CAs change, as they do in a rollback.
    """
    if authority.tls_settings.adopted_ca_location or len(authority.document.get("authorities", ())) <= 1:
        return

    stored = authority.key_store.read_pki_object(authority.cluster, CA_DOCUMENT)
    document = dict(parse_ca_document(CA_DOCUMENT, stored))
    if CRL_CUTOFF_KEY in document or document.get("trusted") != list(numbers_in_use):
        return

    created = min(map(pki.get_ca_creation_time, authority.load_authorities(CA_DOCUMENT, document)))
    # An entry stays on the list for at least the validity of a certificate after its revocation.
    document[CRL_CUTOFF_KEY] = cutoff = created + pki.CERTIFICATE_VALIDITY_DAYS * 86400
    has_retired_entries = any(until < cutoff for until in read_revoked_serials(authority).values())
    has_retired_entries |= any("crl" in record for record in document["authorities"].values())

    if has_retired_entries and authority.key_store.replace_pki_object_if_unchanged(
        authority.cluster, CA_DOCUMENT, encode_json(document)
    ):
        del authority.document  # This discards the cached copy.


def read_revoked_serials(authority: CertificateAuthority) -> dict[str, float]:
    """Return the time until which each revoked serial number stays on the list."""
    record = authority.read_pki_document(REVOKED_DOCUMENT)
    now = authority.clock.time()
    return {serial: until for serial, until in record.items() if until > now}


def add_revoked_serials(
    revoked: Mapping[str, float], serials: Mapping[str, float], now: float
) -> dict[str, float]:
    """Return a copy of ``revoked`` that also contains the unexpired certificates in ``serials``.

    ``revoked`` and the result map each serial number to the time until which it stays on the revocation list.
    ``serials`` maps each serial number to its certificate's expiry. All times are in seconds since the epoch.
    """
    until = max(now + pki.CERTIFICATE_VALIDITY_DAYS * 86400, max(revoked.values(), default=0) + 1)
    new = {serial: until for serial, expiry in serials.items() if expiry > now and serial not in revoked}
    return {**revoked, **new}


def _list_imported_serials(authority: CertificateAuthority) -> set[str]:
    """Return the serial numbers on the revocation lists that came with the CAs.

    The expiry of these certificates is unknown, so they stay until ``prune_crl`` finds that no member trusts
    their CA any more.
    """
    document = authority.document
    records = [
        record
        for number, record in document.get("authorities", {}).items()
        if not _get_crl_cutoff(authority) or int(number) in authority.trusted_ca_numbers
    ]
    return {
        serial
        for record in (document, *records)
        for serial in pki.parse_revoked_serials(record.get("crl"), record["certificate"])
    }


def _get_crl_cutoff(authority: CertificateAuthority) -> float:
    """Return the time before which the entries of the revocation list are left out. See ``prune_crl``."""
    return (
        0.0
        if authority.tls_settings.adopted_ca_location
        else float(authority.document.get(CRL_CUTOFF_KEY, 0.0))
    )
