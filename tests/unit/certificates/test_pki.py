"""Test the names, key usages and validity periods of issued certificates, as ``cryptography`` parses them."""

from __future__ import annotations

import ipaddress
import json
import subprocess
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError

from etcd_resize.certificates import pki
from etcd_resize.errors import InvalidRequest
from etcd_resize.model.identity import Identity
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.stack import FakeStack, get_instance_public_key

NOW = datetime(2026, 11, 26, 12, tzinfo=UTC)
IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2", tls=True)


def create_test_authority(now: datetime = NOW) -> pki.CaKeyPair:
    return pki.create_ca("etcd", now.timestamp())


def parse_certificate(text: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(text.encode())


def get_common_name(certificate: x509.Certificate) -> str:
    return str(certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)


def get_extended_key_usages(certificate: x509.Certificate) -> set[x509.ObjectIdentifier]:
    return set(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)


def test_member_certificate_has_its_names_and_allows_server_and_client_auth() -> None:
    certificate = parse_certificate(
        pki.issue_member_certificate(
            create_test_authority(), IDENTITY, get_instance_public_key(), NOW.timestamp()
        ).certificate
    )
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["etcd-2", "etcd", "localhost"]
    assert [str(address) for address in names.get_values_for_type(x509.IPAddress)] == [
        "10.0.0.2",
        "127.0.0.1",
    ]
    assert get_extended_key_usages(certificate) == {
        ExtendedKeyUsageOID.SERVER_AUTH,
        ExtendedKeyUsageOID.CLIENT_AUTH,
    }
    assert get_common_name(certificate) == pki.build_peer_common_name("etcd") == "etcd-member"


def test_client_certificate_has_no_common_name_and_is_valid_for_neither_server_nor_member() -> None:
    certificate = parse_certificate(
        pki.issue_client_certificate(create_test_authority(), pki.CLIENT_SUBJECT, NOW.timestamp()).certificate
    )
    assert get_extended_key_usages(certificate) == {ExtendedKeyUsageOID.CLIENT_AUTH}
    assert certificate.subject.rfc4514_string() == "O=client"
    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)


def test_certificate_verifies_only_with_its_issuer_and_within_validity_period() -> None:
    issuer, stranger = create_test_authority(), create_test_authority()
    member = parse_certificate(
        pki.issue_member_certificate(issuer, IDENTITY, get_instance_public_key(), NOW.timestamp()).certificate
    )
    name = x509.IPAddress(ipaddress.ip_address("10.0.0.2"))

    def is_valid(by: pki.CaKeyPair, at: datetime) -> bool:
        policy = PolicyBuilder().store(Store([parse_certificate(by.certificate)])).time(at)
        try:
            policy.build_server_verifier(name).verify(member, [])
        except VerificationError:
            return False
        return True

    assert is_valid(issuer, NOW)
    assert is_valid(issuer, NOW - timedelta(hours=1)), "a machine whose clock is behind"
    assert not is_valid(stranger, NOW)
    assert not is_valid(issuer, NOW + timedelta(days=pki.CERTIFICATE_VALIDITY_DAYS + 1))


def test_certificate_does_not_outlive_its_authority() -> None:
    old = create_test_authority(NOW - timedelta(days=pki.CA_VALIDITY_DAYS - 10))
    signed = pki.issue_client_certificate(old, pki.CLIENT_SUBJECT, NOW.timestamp())
    end = parse_certificate(old.certificate).not_valid_after_utc
    assert parse_certificate(signed.certificate).not_valid_after_utc == end
    assert signed.expires == end.timestamp()


def test_repr_contains_no_private_key() -> None:
    issuer = create_test_authority()
    assert "PRIVATE" not in repr(issuer)
    assert "PRIVATE" not in repr(pki.issue_client_certificate(issuer, pki.CLIENT_SUBJECT, NOW.timestamp()))


def test_crl_is_signed_and_has_serials_and_number() -> None:
    issuer = create_test_authority()
    revoked = pki.issue_member_certificate(issuer, IDENTITY, get_instance_public_key(), NOW.timestamp())
    text = pki.build_crl(issuer, {revoked.serial: 1_900_000_001.5, "1": 1_900_000_000.0}, NOW.timestamp())
    listed = x509.load_pem_x509_crl(text.encode())
    assert {f"{entry.serial_number:x}" for entry in listed} == {revoked.serial, "1"}
    assert listed.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number == 1_900_000_001
    assert listed.is_signature_valid(parse_certificate(issuer.certificate).public_key())  # type: ignore[arg-type]
    assert not listed.is_signature_valid(parse_certificate(create_test_authority().certificate).public_key())  # type: ignore[arg-type]


def serialize_private_key(key: rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


@pytest.mark.parametrize(
    "key",
    [rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate()],
    ids=["rsa", "ed25519"],
)
def test_authority_with_other_key_type_is_adopted_and_signs(
    key: rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey,
) -> None:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "theirs")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 7, NOW, NOW + timedelta(days=900))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    )
    text = certificate.public_bytes(serialization.Encoding.PEM).decode()
    adopted = pki.load_ca(text, serialize_private_key(key))
    signed = parse_certificate(
        pki.issue_member_certificate(
            adopted, IDENTITY, get_instance_public_key(), NOW.timestamp()
        ).certificate
    )
    signed.verify_directly_issued_by(certificate)


ISSUER, FOREIGN_AUTHORITY = create_test_authority(), create_test_authority()
CLIENT = pki.issue_client_certificate(ISSUER, pki.CLIENT_SUBJECT, NOW.timestamp())


@pytest.mark.parametrize(
    ("certificate", "key", "reason"),
    [
        (None, None, "it must be JSON with the strings certificate and key"),
        (ISSUER.certificate, 7, "it must be JSON with the strings certificate and key"),
        ("no PEM", ISSUER.key, "the certificate and the key must be PEM, and the key without a passphrase"),
        (
            ISSUER.certificate,
            "no PEM",
            "the certificate and the key must be PEM, and the key without a passphrase",
        ),
        (ISSUER.certificate, FOREIGN_AUTHORITY.key, "the key does not belong to the certificate"),
        (CLIENT.certificate, CLIENT.key, "the certificate is not a CA certificate"),
    ],
)
def test_invalid_certificate_authority_is_not_adopted(certificate: object, key: object, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=f"^{reason}"):
        pki.load_ca(certificate, key)


@pytest.mark.parametrize(
    ("shown", "message"),
    [
        ("", "did not send a public key"),
        ("-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n", "did not send a public key"),
        (
            rsa.generate_private_key(65537, 2048)
            .public_key()
            .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
            .decode(),
            "sent a public key of the wrong kind",
        ),
    ],
    ids=["nothing", "damaged", "rsa"],
)
def test_invalid_public_key_is_not_signed(shown: str, message: str) -> None:
    with pytest.raises(InvalidRequest, match=rf"^etcd-2 .*{message}"):
        pki.issue_member_certificate(ISSUER, IDENTITY, shown, NOW.timestamp())


STRICT_EXTENSIONS = {
    "subjectKeyIdentifier": "subjectKeyIdentifier=hash",
    "keyUsage": "keyUsage=critical,keyCertSign,cRLSign",
    "basicConstraints=critical": "basicConstraints=critical,CA:true",
}
FLAWED_EXTENSIONS = {
    "subjectKeyIdentifier": "subjectKeyIdentifier=none",
    "keyUsage": "",
    "basicConstraints=critical": "basicConstraints=CA:true",
}


@pytest.mark.parametrize("flaw", ["", *FLAWED_EXTENSIONS])
def test_authority_rejected_by_strict_clients_causes_warning_and_documented_fix_works(
    flaw: str, tmp_path: Path
) -> None:
    """Python 3.13 enables the same OpenSSL checks as ``-x509_strict``."""

    def run_script(script: str) -> bool:
        return not subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=False).returncode

    lines = (FLAWED_EXTENSIONS[name] if name == flaw else line for name, line in STRICT_EXTENSIONS.items())
    (tmp_path / "config").write_text("\n".join(["[req]", "x509_extensions=own", "[own]", *lines, ""]))
    assert run_script(
        "openssl req -x509 -config config -newkey ed25519 -nodes -subj /CN=theirs -keyout ca-key.pem -out ca.pem"
    )
    certificate, key = ((tmp_path / name).read_text() for name in ("ca.pem", "ca-key.pem"))
    signed = pki.issue_member_certificate(
        pki.load_ca(certificate, key), IDENTITY, get_instance_public_key(), time.time()
    )
    (tmp_path / "member.pem").write_text(signed.certificate)
    assert run_script("openssl verify -x509_strict -CAfile ca.pem member.pem") == (not flaw)

    stored = {"theirs/ca": json.dumps({"certificate": certificate, "key": key}).encode()}
    settings = {"Tls": "on", "ExistingTlsBucketKey": "theirs/ca", "Replacements": " ".join(["blue"] * 8)}
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings=settings, bucket=FakeBucket(key_store=stored))
    warnings = world.send_settings_event()["Warnings"]
    assert f"lacks {flaw}:" in warnings if flaw else "Python 3.13" not in warnings

    (correct,) = read_command_blocks("docs/guides/migrating.md")["Clients on Python 3.13"]
    assert run_script("\n".join([*correct, "openssl verify -x509_strict -CAfile ca-strict.pem member.pem"]))
