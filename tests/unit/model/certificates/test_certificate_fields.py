"""Test the reading of expiries and names, also from the unusual certificates that OpenSSL can create."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.model.certificates.certificate_fields import (
    find_uncovered_names,
    parse_authority_expiry,
    parse_certificate_expiry,
    parse_certificate_names,
)
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.company_authorities import create_self_signed_certificate
from tests.support.fakes.stacks.stack import get_instance_public_key

NOW = 1_795_000_000.0


@pytest.mark.parametrize("year", [1990, 2026, 2048, 2060])
def test_expiry_is_read_in_both_encodings_of_a_time(year: int) -> None:
    now = datetime(year, 5, 6, 7, 8, 9, tzinfo=UTC).timestamp()
    authority = pki.create_ca("etcd", now)
    signed = pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, now)
    assert parse_certificate_expiry(signed.certificate + authority.certificate) == signed.expires


@pytest.mark.parametrize("body", ["", "A", "AAAA"])
def test_expiry_of_a_malformed_certificate_is_unknown(body: str) -> None:
    assert (
        parse_certificate_expiry(f"-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n") is None
    )


def issue_member_certificate(domain: str) -> str:
    identity = Identity("etcd", "etcd-1", "10.0.0.2", tls=True)
    authority = pki.create_ca("etcd", NOW)
    signed = pki.issue_member_certificate(authority, identity, get_instance_public_key(), NOW, domain)
    return signed.certificate + authority.certificate


@pytest.mark.parametrize("domain", ["etcd.internal", f"{'a' * 60}.{'b' * 60}.internal"])
def test_names_are_read_in_both_encodings_of_a_length(domain: str) -> None:
    names = parse_certificate_names(issue_member_certificate(domain))
    assert names == {"etcd-1", "etcd", f"etcd-1.{domain}", domain, "localhost"}


def test_certificate_without_alternative_names_covers_no_name() -> None:
    certificate = pki.create_ca("etcd", NOW).certificate
    assert find_uncovered_names(certificate, ["etcd.internal"]) == ["etcd.internal"]


def test_wildcard_covers_exactly_one_label() -> None:
    names = ["A.Team.Test", "team.test", "a.b.team.test"]
    assert find_uncovered_names(issue_member_certificate("*.team.test"), names) == names[1:]


def test_names_of_a_truncated_certificate_are_unknown() -> None:
    certificate = issue_member_certificate("etcd.internal")
    for length in range(0, certificate.index("-----END") - 8, 7):
        assert parse_certificate_names(certificate[:length]) is None
        assert find_uncovered_names(certificate[:length], ["etcd.internal"]) == []


@pytest.mark.filterwarnings("ignore:Parsed a serial number")
@pytest.mark.parametrize(
    ("options", "string_mask"),
    [
        ("-set_serial 0", "utf8only"),
        ("-set_serial -5", "utf8only"),
        ("-addext keyUsage=DER:0101", "utf8only"),
        pytest.param("", "default", id="T61String in version 1"),
        pytest.param("", "pkix", id="BMPString in version 1"),
    ],
)
def test_unusual_ca_in_the_bundle_counts_with_its_expiry(
    options: str, string_mask: str, tmp_path: Path
) -> None:
    other, _ = create_self_signed_certificate(tmp_path, "/CN=Köln", f"-days 1 {options}", string_mask)
    authority = pki.create_ca("etcd", datetime.now(UTC).timestamp())
    signed = pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, NOW)
    bundle = f"Bag Attributes\n{other}subject=CN = Köln\n{authority.certificate}end".replace("\n", "\r\n")

    expiry = parse_authority_expiry(signed.certificate, bundle)

    assert expiry
    assert expiry.signer == expiry.chain == parse_certificate_expiry(authority.certificate)
    assert expiry.bundle == parse_certificate_expiry(other) != expiry.signer


@pytest.mark.parametrize("extension", ["keyUsage=DER:0101", "subjectAltName=DER:3005a300820161"])
def test_names_are_unknown_if_an_extension_is_unreadable(extension: str, tmp_path: Path) -> None:
    certificate, _ = create_self_signed_certificate(tmp_path, "/CN=a", f"-addext {extension}")
    assert parse_certificate_names(certificate) is None
