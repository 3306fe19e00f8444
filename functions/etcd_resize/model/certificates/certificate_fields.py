"""Read the expiry and the names of a certificate without ``cryptography``, which the health function lacks."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from math import inf

from etcd_resize.model.formats import der

_TIME = rb"(?:\x17\x0d([0-9]{12})|\x18\x0f([0-9]{14}))Z"
_VALIDITY_PATTERN = re.compile(rb"\x30[\x1e\x20\x22]" + _TIME + _TIME)
"""Matches the DER encoding of a certificate's validity, which is a sequence of two times. The years from 1950 to 2049
have only two digits (RFC 5280, section 4.1.2.5)."""
_SEQUENCE_TAG = 0x30
_EXTENSIONS_TAG = 0xA3
_DNS_NAME_TAG = 0x82
_ALTERNATIVE_NAMES_OID = bytes.fromhex("551d11")


@dataclass(frozen=True)
class AuthorityExpiry:
    """When a cluster's certificate authorities expire, in seconds since the epoch. Without TLS, they never do."""

    signer: float = inf
    """The expiry of the CA that signs."""
    chain: float = inf
    """The earliest expiry among that CA and its issuers."""
    bundle: float = inf
    """The earliest expiry among all CAs that the members trust."""


def parse_authority_expiry(pem: str, ca_bundle: str) -> AuthorityExpiry | None:
    """Return the expiries of the CAs in a bundle, or None if it is malformed or lacks the issuer of a certificate."""
    authorities: dict[bytes, tuple[bytes, float]] = {}
    try:
        name, _ = _parse_issuer_and_subject(pem)
        for authority in re.findall("-----BEGIN CERTIFICATE-----[^-]+", ca_bundle):
            issuer, subject = _parse_issuer_and_subject(authority)
            if (expiry := parse_certificate_expiry(authority)) is None:
                return None
            authorities.setdefault(subject, (issuer, expiry))  # Among CAs of one name, the first one signs.
    except ValueError:
        return None

    expiries = [expiry for _, expiry in authorities.values()]
    chain = []
    while name in authorities:
        name, expiry = authorities.pop(name)
        chain.append(expiry)
    return AuthorityExpiry(chain[0], min(chain), min(expiries)) if chain else None


def parse_certificate_expiry(pem: str) -> float | None:
    """Return the expiry of the first certificate in seconds since the epoch, or None if it is missing or malformed."""
    try:
        if not (match := _VALIDITY_PATTERN.search(_decode_first_certificate(pem))):
            return None
        digits = match[4] or (b"19" if match[3] >= b"50" else b"20") + match[3]
        return datetime.strptime(digits.decode(), "%Y%m%d%H%M%S").replace(tzinfo=UTC).timestamp()
    except ValueError:
        return None


def parse_certificate_names(pem: str) -> frozenset[str] | None:
    """Return the DNS names of the first certificate in lower case, or None if it is missing or malformed."""
    try:
        if (extensions := dict(_split_signed_fields(pem)).get(_EXTENSIONS_TAG)) is None:
            return frozenset()
        for _, extension in der.unwrap_sequence(extensions):
            (_, identifier), *_, (_, value) = der.split_elements(extension)
            if identifier == _ALTERNATIVE_NAMES_OID:
                names = der.unwrap_sequence(value)
                return frozenset(name.decode().lower() for tag, name in names if tag == _DNS_NAME_TAG)
    except ValueError:
        return None
    return frozenset()


def find_uncovered_names(pem: str, names: Iterable[str]) -> list[str]:
    """Return those of the DNS ``names`` for which a certificate is certainly not valid.

    The result is empty if the certificate is missing or malformed. A wildcard covers one label, as in RFC 6125.
    """
    if (covered := parse_certificate_names(pem)) is None:
        return []
    return [
        name for name in names if covered.isdisjoint({name.lower(), f"*.{name.lower().partition('.')[2]}"})
    ]


def _parse_issuer_and_subject(pem: str) -> tuple[bytes, bytes]:
    """Return the encoded names of the first certificate's issuer and subject. Raises ValueError if it is malformed."""
    _algorithm, issuer, _validity, subject, _key = (
        content for tag, content in _split_signed_fields(pem) if tag == _SEQUENCE_TAG
    )
    return issuer, subject


def _split_signed_fields(pem: str) -> Iterator[tuple[int, bytes]]:
    """Return the fields of the first certificate, without its signature."""
    (_, signed_part), *_ = der.unwrap_sequence(_decode_first_certificate(pem))
    return der.split_elements(signed_part)


def _decode_first_certificate(pem: str) -> bytes:
    return base64.b64decode(pem.partition("-----BEGIN CERTIFICATE-----")[2].partition("-----END")[0])
