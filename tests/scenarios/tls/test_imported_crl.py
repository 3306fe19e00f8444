"""Test the revocation list and the chain that come with the CA of an existing cluster."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CertificateAuthority
from etcd_resize.cloudformation.request import TlsSettings
from etcd_resize.errors import InvalidRequest
from etcd_resize.model.membership import Identity
from tests.support.fakes.bucket import FakeBucket
from tests.support.fakes.clock import FakeClock
from tests.support.processes.installers import IS_CA, issue_certificate
from tests.support.processes.tls import generate_key_pair

NOW = time.time()
CA = pki.create_ca("theirs", NOW)
CRL = pki.build_crl(CA, {"abc": NOW}, NOW)


def test_imported_entries_last_until_no_member_trusts_their_ca() -> None:
    document = json.dumps({"certificate": CA.certificate, "key": CA.key, "crl": CRL}).encode()
    bucket, clock = FakeBucket(key_store={"theirs/ca": document}), FakeClock(now=NOW)

    def list_revoked(numbers: tuple[int, ...], in_use: tuple[int, ...]) -> list[int]:
        authority = CertificateAuthority(bucket, clock, "etcd", TlsSettings("", numbers, "", "theirs/ca"))
        authority.ensure_authorities()
        authority.prune_crl(in_use)
        return [entry.serial_number for entry in x509.load_pem_x509_crl(authority.build_crl().encode())]

    for numbers in ((1,), (1,), (1, 2), (2, 1)):
        assert list_revoked(numbers, in_use=numbers) == [0xABC]
        clock.now += (pki.CERTIFICATE_VALIDITY_DAYS + 1) * 86400
    assert list_revoked((2,), in_use=(2, 1)) == [0xABC]
    assert list_revoked((2,), in_use=(2,)) == []
    assert list_revoked((2, 1), in_use=(2,)) == [0xABC]


def test_unusable_list_is_refused() -> None:
    foreign = pki.build_crl(pki.create_ca("theirs", NOW), {}, NOW)
    for crl, message in (("text", "in PEM"), (foreign, "not signed by this CA"), (CRL * 2, "several")):
        with pytest.raises(InvalidRequest, match=message):
            pki.load_ca(CA.certificate, CA.key, NOW, crl)


def test_member_keeps_its_chain_unless_etcd_would_take_it_as_revoked(tmp_path: Path) -> None:
    issue_certificate(tmp_path, "root", "root", IS_CA)
    issue_certificate(tmp_path, "ca", "root", IS_CA, serial=0x1000)
    certificate, key = ((tmp_path / name).read_text() for name in ("ca.pem", "ca-key.pem"))
    bucket = FakeBucket(
        key_store={"theirs/ca": json.dumps({"certificate": certificate, "key": key}).encode()}
    )
    authority = CertificateAuthority(bucket, FakeClock(now=NOW), "etcd", TlsSettings("theirs/ca"))
    identity = Identity("etcd", "etcd-1", "10.0.0.1")
    issued = authority.issue_member_certificate(identity, generate_key_pair()[0]).certificate
    assert issued.endswith(certificate)
    assert authority.renew_member_certificate(identity, issued) == issued
    crl = pki.build_crl(pki.CaKeyPair(certificate, key), {"1000": NOW}, NOW)
    assert pki.load_ca(certificate, key, NOW, crl).chain == ""
