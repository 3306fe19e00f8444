"""The certificates that the authority signs: names, uses and times, as the package ``cryptography`` reads them."""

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
from etcd_resize.model.membership import Identity
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack, public_key
from tests.support.pages import blocks

NOW = datetime(2026, 11, 26, 12, tzinfo=UTC)
IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2", tls=True)


def authority(now: datetime = NOW) -> pki.Authority:
    return pki.new_authority("etcd", now.timestamp())


def read(text: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(text.encode())


def common_name(certificate: x509.Certificate) -> str:
    return str(certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)


def uses(certificate: x509.Certificate) -> set[x509.ObjectIdentifier]:
    return set(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)


def test_a_members_certificate_names_it_and_serves_both_ways() -> None:
    certificate = read(pki.for_member(authority(), IDENTITY, public_key(), NOW.timestamp()).certificate)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["etcd-2", "etcd", "localhost"]
    assert [str(address) for address in names.get_values_for_type(x509.IPAddress)] == [
        "10.0.0.2",
        "127.0.0.1",
    ]
    assert uses(certificate) == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    assert common_name(certificate) == pki.peers_of("etcd") == "etcd-member"


def test_client_certificate_has_no_common_name_and_is_valid_for_neither_server_nor_member() -> None:
    certificate = read(pki.for_client(authority(), pki.CLIENT, NOW.timestamp()).certificate)
    assert uses(certificate) == {ExtendedKeyUsageOID.CLIENT_AUTH}
    assert certificate.subject.rfc4514_string() == "O=client"
    with pytest.raises(x509.ExtensionNotFound):
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)


def test_only_the_authority_that_signed_it_vouches_for_it_and_only_in_its_time() -> None:
    issuer, stranger = authority(), authority()
    member = read(pki.for_member(issuer, IDENTITY, public_key(), NOW.timestamp()).certificate)
    name = x509.IPAddress(ipaddress.ip_address("10.0.0.2"))

    def vouched(by: pki.Authority, at: datetime) -> bool:
        policy = PolicyBuilder().store(Store([read(by.certificate)])).time(at)
        try:
            policy.build_server_verifier(name).verify(member, [])
        except VerificationError:
            return False
        return True

    assert vouched(issuer, NOW)
    assert vouched(issuer, NOW - timedelta(hours=1)), "a machine whose clock is behind"
    assert not vouched(stranger, NOW)
    assert not vouched(issuer, NOW + timedelta(days=pki.CERTIFICATE_DAYS + 1))


def test_nothing_outlives_its_authority() -> None:
    old = authority(NOW - timedelta(days=pki.AUTHORITY_DAYS - 10))
    signed = pki.for_client(old, pki.CLIENT, NOW.timestamp())
    end = read(old.certificate).not_valid_after_utc
    assert read(signed.certificate).not_valid_after_utc == end
    assert signed.expires == end.timestamp()


def test_no_key_is_in_a_representation() -> None:
    issuer = authority()
    assert "PRIVATE" not in repr(issuer)
    assert "PRIVATE" not in repr(pki.for_client(issuer, pki.CLIENT, NOW.timestamp()))


def test_the_list_of_the_revoked_is_signed_names_them_and_has_a_number() -> None:
    issuer = authority()
    revoked = pki.for_member(issuer, IDENTITY, public_key(), NOW.timestamp())
    text = pki.revocation(issuer, {revoked.serial: 1_900_000_001.5, "1": 1_900_000_000.0}, NOW.timestamp())
    listed = x509.load_pem_x509_crl(text.encode())
    assert {f"{entry.serial_number:x}" for entry in listed} == {revoked.serial, "1"}
    assert listed.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number == 1_900_000_001
    assert listed.is_signature_valid(read(issuer.certificate).public_key())  # type: ignore[arg-type]
    assert not listed.is_signature_valid(read(authority().certificate).public_key())  # type: ignore[arg-type]


def pem(key: rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


@pytest.mark.parametrize(
    "key",
    [rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate()],
    ids=["rsa", "ed25519"],
)
def test_an_authority_of_another_kind_of_key_is_adopted_and_signs(
    key: rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey,
) -> None:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "theirs")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 7, NOW, NOW + timedelta(days=900))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    )
    text = certificate.public_bytes(serialization.Encoding.PEM).decode()
    adopted = pki.adopt(text, pem(key), NOW.timestamp())
    signed = read(pki.for_member(adopted, IDENTITY, public_key(), NOW.timestamp()).certificate)
    signed.verify_directly_issued_by(certificate)


ISSUER, STRANGER = authority(), authority()
CLIENT = pki.for_client(ISSUER, pki.CLIENT, NOW.timestamp())


@pytest.mark.parametrize(
    ("certificate", "key", "reason"),
    [
        (None, None, "it must be JSON with the texts certificate and key"),
        (ISSUER.certificate, 7, "it must be JSON with the texts certificate and key"),
        ("no PEM", ISSUER.key, "the certificate and the key must be PEM, and the key without a passphrase"),
        (
            ISSUER.certificate,
            "no PEM",
            "the certificate and the key must be PEM, and the key without a passphrase",
        ),
        (ISSUER.certificate, STRANGER.key, "the key does not belong to the certificate"),
        (CLIENT.certificate, CLIENT.key, "the certificate must be that of a certificate authority"),
    ],
)
def test_invalid_certificate_authority_is_not_adopted(certificate: object, key: object, reason: str) -> None:
    with pytest.raises(InvalidRequest, match=f"^{reason}$"):
        pki.adopt(certificate, key, NOW.timestamp())


def test_an_authority_that_is_over_is_not_adopted() -> None:
    with pytest.raises(InvalidRequest, match=r"^the certificate expired on 2046-"):
        pki.adopt(ISSUER.certificate, ISSUER.key, (NOW + timedelta(days=8000)).timestamp())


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
        pki.for_member(ISSUER, IDENTITY, shown, NOW.timestamp())


STRICT = {
    "subjectKeyIdentifier": "subjectKeyIdentifier=hash",
    "keyUsage": "keyUsage=critical,keyCertSign,cRLSign",
    "basicConstraints=critical": "basicConstraints=critical,CA:true",
}
LAX = {
    "subjectKeyIdentifier": "subjectKeyIdentifier=none",
    "keyUsage": "",
    "basicConstraints=critical": "basicConstraints=CA:true",
}


@pytest.mark.parametrize("flaw", ["", *LAX])
def test_authority_that_strict_clients_refuse_gets_a_warning_and_the_page_corrects_it(
    flaw: str, tmp_path: Path
) -> None:
    """Python 3.13 lets OpenSSL make the checks of ``-x509_strict``."""

    def succeeds(script: str) -> bool:
        return not subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=False).returncode

    lines = (LAX[name] if name == flaw else line for name, line in STRICT.items())
    (tmp_path / "config").write_text("\n".join(["[req]", "x509_extensions=own", "[own]", *lines, ""]))
    assert succeeds(
        "openssl req -x509 -config config -newkey ed25519 -nodes -subj /CN=theirs -keyout ca-key.pem -out ca.pem"
    )
    certificate, key = ((tmp_path / name).read_text() for name in ("ca.pem", "ca-key.pem"))
    signed = pki.for_member(pki.adopt(certificate, key, time.time()), IDENTITY, public_key(), time.time())
    (tmp_path / "member.pem").write_text(signed.certificate)
    assert succeeds("openssl verify -x509_strict -CAfile ca.pem member.pem") == (not flaw)

    stored = {"theirs/ca": json.dumps({"certificate": certificate, "key": key}).encode()}
    settings = {"Tls": "on", "ExistingTlsBucketKey": "theirs/ca", "Replacements": " ".join(["blue"] * 8)}
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings=settings, bucket=FakeBucket(key_store=stored))
    warnings = world.set()["Warnings"]
    assert f"lacks {flaw}:" in warnings if flaw else warnings == "none"

    (correct,) = blocks("docs/existing-cluster.md")["Clients on Python 3.13"]
    assert succeeds("\n".join([*correct, "openssl verify -x509_strict -CAfile ca-strict.pem member.pem"]))
