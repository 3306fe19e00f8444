"""Read the expiry, the names and the serial number of a certificate.

``cryptography`` is imported at the first use, because that is slow, and most events and commands read no certificate.
Only the functions that have the layer for certificates can use it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

from etcd_resize.model.certificates.pem import extract_blocks

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


@dataclass(frozen=True)
class AuthorityExpiry:
    """When a cluster's certificate authorities expire, in seconds since the epoch. Without TLS, they never do."""

    signer: float = inf
    """The expiry of the CA that signs."""
    chain: float = inf
    """The earliest expiry among that CA and its issuers."""
    bundle: float = inf
    """The earliest expiry among all CAs that the members trust."""


def load_certificate(pem: str) -> Certificate | None:
    """Return the first certificate of a PEM file, or None if it is missing or malformed."""
    if not (blocks := extract_blocks(pem)):
        return None

    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.load_pem_x509_certificate(blocks[0].encode())
    except (ValueError, x509.InvalidVersion):
        return None


def parse_authority_expiry(pem: str, ca_bundle: str) -> AuthorityExpiry | None:
    """Return the expiries of the CAs in a bundle, or None if it is malformed or lacks the issuer of a certificate."""
    if not (certificate := load_certificate(pem)):
        return None
    name, _ = _encode_issuer_and_subject(certificate)

    authorities: dict[bytes, tuple[bytes, float]] = {}
    for authority in map(load_certificate, extract_blocks(ca_bundle)):
        if not authority:
            return None
        issuer, subject = _encode_issuer_and_subject(authority)
        # Among CAs of one name, the first one signs.
        authorities.setdefault(subject, (issuer, authority.not_valid_after_utc.timestamp()))

    expiries = [expiry for _, expiry in authorities.values()]
    chain = []
    while name in authorities:
        name, expiry = authorities.pop(name)
        chain.append(expiry)
    return AuthorityExpiry(chain[0], min(chain), min(expiries)) if chain else None


def parse_certificate_expiry(pem: str) -> float | None:
    """Return the expiry of the first certificate in seconds since the epoch, or None if it is missing or malformed."""
    certificate = load_certificate(pem)
    return certificate.not_valid_after_utc.timestamp() if certificate else None


def parse_certificate_serial(pem: str) -> str:
    """Return the serial number of the first certificate in hexadecimal, or an empty string if there is none."""
    certificate = load_certificate(pem)
    return f"{certificate.serial_number:x}" if certificate else ""


def parse_certificate_names(pem: str) -> frozenset[str] | None:
    """Return the DNS names of the first certificate in lower case, or None if it is missing or malformed."""
    if not (certificate := load_certificate(pem)):
        return None

    from cryptography import x509  # noqa: PLC0415

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return frozenset()
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return None
    return frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName))


def find_uncovered_names(pem: str, names: Iterable[str]) -> list[str]:
    """Return those of the DNS ``names`` for which a certificate is certainly not valid.

    The result is empty if the certificate is missing or malformed. A wildcard covers one label, as in RFC 6125.
    """
    if (covered := parse_certificate_names(pem)) is None:
        return []
    return [
        name for name in names if covered.isdisjoint({name.lower(), f"*.{name.lower().partition('.')[2]}"})
    ]


def _encode_issuer_and_subject(certificate: Certificate) -> tuple[bytes, bytes]:
    """Return the names of a certificate's issuer and subject, or placeholders that match no other certificate.

    ``cryptography`` cannot read some names that etcd accepts, such as Latin-1 in a T61String. The stack never signs
    with such a CA, but the members may trust one.
    """
    try:
        return certificate.issuer.public_bytes(), certificate.subject.public_bytes()
    except (TypeError, ValueError):
        return b"", certificate.signature
