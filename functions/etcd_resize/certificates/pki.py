"""Keys and certificates: an authority for each cluster, and what it signs. No I/O.

This is the only module that imports ``cryptography``. ``authority`` imports it when something must be signed. Keys and
certificates are texts in PEM. Keys are of the curve P-256, which etcd, Go and gRPC all take
(https://etcd.io/docs/v3.5/op-guide/security/).
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, cast

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_resize.errors import InvalidRequest
from etcd_resize.model.membership import Identity

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificateIssuerPrivateKeyTypes,
        PublicKeyTypes,
    )

AUTHORITY_DAYS = 7305
"""Twenty years, because a new authority means a new certificate for every member and client."""
CERTIFICATE_DAYS = 1096
"""Three years, or as long as the authority if that is shorter."""
RENEWED = 1 / 3
"""A certificate is renewed when a new one lasts longer by this part of its life: after a year, with two years left."""
BACKDATED = timedelta(hours=2)
"""An instance's clock may be behind at its first boot, until it gets the time."""
FUNCTION = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "etcd-resize")])
"""The subject of the function's certificate. With etcd's auth enabled, the common name is also its user."""
CLIENT = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "client")])
"""The subject of the client bundle. It has no common name, because with auth enabled, etcd's JSON gateway refuses every
request on a connection whose certificate has one."""


@dataclass(frozen=True)
class Signed:
    """A certificate. ``serial`` in hexadecimal, ``expires`` in seconds since the epoch.

    ``key`` is its private key, if it was made here: that of a member never leaves its instance.
    """

    certificate: str
    serial: str
    expires: float
    key: str = field(default="", repr=False)


@dataclass(frozen=True)
class Authority:
    """A cluster's authority: its certificate, and the key that nobody but the function has."""

    certificate: str
    key: str = field(repr=False)


def new_authority(cluster: str, now: float, number: int = 1) -> Authority:
    """A new authority for ``cluster``. ``now`` in seconds since the epoch.

    Each authority has its own name, by which OpenSSL finds the one that has signed a certificate.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = _common_name(f"{cluster} authority" if number == 1 else f"{cluster} authority {number}")
    begin = datetime.fromtimestamp(now, UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin - BACKDATED)
        .not_valid_after(begin + timedelta(days=AUTHORITY_DAYS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return Authority(_certificate_text(certificate), _key_text(key))


def adopt(certificate: object, key: object, now: float) -> Authority:
    """An existing authority. Raises InvalidRequest, with the reason, if it cannot sign."""
    if not isinstance(certificate, str) or not isinstance(key, str):
        raise InvalidRequest("it must be JSON with the texts certificate and key")
    try:
        read = x509.load_pem_x509_certificate(certificate.encode())
        private = serialization.load_pem_private_key(key.encode(), password=None)
        constraints = read.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound as problem:
        raise InvalidRequest("the certificate must be that of a certificate authority") from problem
    except (ValueError, TypeError) as problem:
        raise InvalidRequest(
            "the certificate and the key must be PEM, and the key without a passphrase"
        ) from problem
    if not constraints.ca:
        raise InvalidRequest("the certificate must be that of a certificate authority")
    if _public(private.public_key()) != _public(read.public_key()):
        raise InvalidRequest("the key does not belong to the certificate")
    if read.not_valid_after_utc.timestamp() <= now:
        raise InvalidRequest(f"the certificate expired on {read.not_valid_after_utc:%Y-%m-%d}")
    return Authority(certificate, key)


def strict_flaws(certificate: str) -> list[str]:
    """What an authority's certificate lacks for OpenSSL's strict checks, which Python makes from 3.13 on."""
    extensions = x509.load_pem_x509_certificate(certificate.encode()).extensions
    critical = {type(extension.value): extension.critical for extension in extensions}
    present = {
        "subjectKeyIdentifier": x509.SubjectKeyIdentifier in critical,
        "keyUsage": x509.KeyUsage in critical,
        "basicConstraints=critical": critical.get(x509.BasicConstraints, False),
    }
    return [name for name, is_present in present.items() if not is_present]


def for_member(
    authority: Authority, identity: Identity, public_key: str, now: float, domain: str = ""
) -> Signed:
    """The certificate of a member, for its clients and its peers. ``public_key`` in PEM.

    Only the key comes from the instance. Raises InvalidRequest if it is not a public key.

    The certificate has the names of the member and the cluster, and its address. It has the names in ``domain``,
    because etcdctl checks them when it has found the member by SRV records. And it has localhost, where etcd talks to
    itself.
    """
    names = dict.fromkeys((identity.name, identity.cluster, *identity.names(domain), "localhost"))
    addresses = dict.fromkeys((identity.address, "127.0.0.1"))
    subject = [
        *(x509.DNSName(name) for name in names),
        *(x509.IPAddress(ipaddress.ip_address(address)) for address in addresses),
    ]
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    try:
        key = serialization.load_pem_public_key(public_key.encode())
    except ValueError as problem:
        raise InvalidRequest(f"{identity.name} did not send a public key") from problem
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise InvalidRequest(f"{identity.name} sent a public key of the wrong kind")
    return _sign(authority, _common_name(peers_of(identity.cluster)), key, now, uses, subject)


def is_due(authority: Authority, shown: str, now: float) -> bool:
    """Whether a certificate must be renewed: another authority has signed it, or a new one would last much longer."""
    issuer, old = (x509.load_pem_x509_certificate(text.encode()) for text in (authority.certificate, shown))
    gained = _end(issuer, now) - old.not_valid_after_utc
    return not _has_signed(issuer, old) or gained >= RENEWED * timedelta(days=CERTIFICATE_DAYS)


def renewed(
    authorities: Sequence[Authority], identity: Identity, shown: str, now: float, domain: str = ""
) -> Signed | None:
    """A new certificate for the same key; None if the old one is not due and has the right names.

    The first of the ``authorities`` signs. Raises InvalidRequest unless one of them has signed ``shown`` for this
    member. ``shown`` may have expired.
    """
    try:
        old = x509.load_pem_x509_certificate(shown.encode())
        names = _names(old)
    except (ValueError, x509.ExtensionNotFound) as problem:
        raise InvalidRequest(f"{identity.name} shows no certificate of a member") from problem
    issuers = [x509.load_pem_x509_certificate(authority.certificate.encode()) for authority in authorities]
    if not any(_has_signed(issuer, old) for issuer in issuers):
        raise InvalidRequest(
            f"{identity.name} shows a certificate that no authority of its cluster has signed"
        )
    if ipaddress.ip_address(identity.address) not in names.get_values_for_type(x509.IPAddress):
        raise InvalidRequest(f"{identity.name} shows the certificate of another member")
    key = old.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    new = for_member(authorities[0], identity, key.decode(), now, domain)
    unchanged = _names(x509.load_pem_x509_certificate(new.certificate.encode())) == names
    return None if unchanged and not is_due(authorities[0], shown, now) else new


def vouch(authority: Authority, authorities: str, now: float) -> str:
    """A certificate that proves to an instance which trusts ``authority`` that it can trust these ``authorities``, too.

    Its common name is their sha256, and nobody has its key.
    """
    unused_key = ec.generate_private_key(ec.SECP256R1()).public_key()
    called = hashlib.sha256(authorities.encode()).hexdigest()
    return _sign(
        authority, _common_name(called), unused_key, now, [ExtendedKeyUsageOID.CODE_SIGNING]
    ).certificate


def for_client(authority: Authority, subject: x509.Name, now: float) -> Signed:
    """The certificate of a client, for example ``CLIENT``. It is valid for neither a peer nor a server."""
    key = ec.generate_private_key(ec.SECP256R1())
    signed = _sign(authority, subject, key.public_key(), now, [ExtendedKeyUsageOID.CLIENT_AUTH])
    return replace(signed, key=_key_text(key))


def of_application(name: str, *, is_user: bool) -> x509.Name:
    """The subject of an application's certificate. Only one that logs in by it has a common name, see ``CLIENT``."""
    kinds = [NameOID.ORGANIZATIONAL_UNIT_NAME, *([NameOID.COMMON_NAME] if is_user else [])]
    return x509.Name([*CLIENT, *(x509.NameAttribute(kind, name) for kind in kinds)])


def read(shown: str) -> Signed:
    """A certificate in PEM, with its serial and its end."""
    return _signed(x509.load_pem_x509_certificate(shown.encode()))


def has_common_name(shown: str) -> bool:
    """Whether a certificate has a common name, as the client bundle had up to release 0.4."""
    subject = x509.load_pem_x509_certificate(shown.encode()).subject
    return bool(subject.get_attributes_for_oid(NameOID.COMMON_NAME))


def revocation(authority: Authority, revoked: Mapping[str, float], now: float) -> str:
    """The list of the certificates that the authority has revoked; PEM.

    ``revoked`` has their serials in hexadecimal, and until when each one stays on the list, in seconds since the epoch.
    What is revoked later stays for longer, so the last of these times only grows. It is the number of the list. An
    instance refuses a list with a lower number, so nobody can send it an old list again.

    The list expires in 20 years, so that its end changes nothing. etcd does not look at that date.
    """
    issuer, signer, hashed = _signer(authority)
    begin = datetime.fromtimestamp(now, UTC)
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer.subject)
        .last_update(begin - BACKDATED)
        .next_update(begin + timedelta(days=AUTHORITY_DAYS))
        .add_extension(x509.CRLNumber(int(max(revoked.values(), default=0))), critical=False)
    )
    for serial in sorted(revoked):
        entry = x509.RevokedCertificateBuilder().serial_number(int(serial, 16)).revocation_date(begin).build()
        builder = builder.add_revoked_certificate(entry)
    return builder.sign(signer, hashed).public_bytes(serialization.Encoding.PEM).decode()


def peers_of(cluster: str) -> str:
    """The common name in the certificates of the members of ``cluster``, which they demand of each other."""
    return f"{cluster}-member"


def _sign(
    authority: Authority,
    subject: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: float,
    uses: Sequence[x509.ObjectIdentifier],
    names: Sequence[x509.GeneralName] = (),
) -> Signed:
    issuer, signer, hashed = _signer(authority)
    begin = datetime.fromtimestamp(now, UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin - BACKDATED)
        .not_valid_after(_end(issuer, now))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    )
    if identifiers := [
        extension for extension in issuer.extensions if isinstance(extension.value, x509.SubjectKeyIdentifier)
    ]:
        known_by = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifiers[0].value)
    else:  # strict clients need it, together with a corrected certificate of the authority
        known_by = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    builder = builder.add_extension(known_by, critical=False)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return _signed(builder.sign(signer, hashed))


def _signed(certificate: x509.Certificate) -> Signed:
    return Signed(
        _certificate_text(certificate),
        f"{certificate.serial_number:x}",
        certificate.not_valid_after_utc.timestamp(),
    )


def _common_name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _end(issuer: x509.Certificate, now: float) -> datetime:
    """When a certificate expires that is signed now."""
    return min(
        datetime.fromtimestamp(now, UTC) + timedelta(days=CERTIFICATE_DAYS), issuer.not_valid_after_utc
    )


def _signer(
    authority: Authority,
) -> tuple[x509.Certificate, CertificateIssuerPrivateKeyTypes, hashes.SHA256 | None]:
    """The authority's certificate, its key, and the hash for signing. Edwards curves have their own hash."""
    issuer = x509.load_pem_x509_certificate(authority.certificate.encode())
    signer = cast(
        "CertificateIssuerPrivateKeyTypes",
        serialization.load_pem_private_key(authority.key.encode(), password=None),
    )
    edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return issuer, signer, None if edwards else hashes.SHA256()


def _usage(*, signs: bool) -> x509.KeyUsage:
    """For an authority, to sign certificates and lists of revoked ones; for all others, to sign what TLS says."""
    return x509.KeyUsage(
        digital_signature=not signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _certificate_text(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _key_text(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def _public(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
