"""Test that the expiry of a certificate is read like the library ``cryptography`` reads it."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_resize.certificates import pki
from etcd_resize.model.certificate_expiry import parse_certificate_expiry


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
