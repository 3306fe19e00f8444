"""Test the TLS context with which the members' certificates and metrics are read."""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.etcd.client.http_probes import create_tls_context, fetch_http_page
from etcd_resize.model.membership import Credentials


@pytest.fixture
def credentials() -> Credentials:
    authority = pki.create_ca("etcd", time.time())
    signed = pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, time.time())
    return Credentials(authority=authority.certificate, certificate=signed.certificate, key=signed.key)


def test_key_is_loaded_without_memfd_create_and_leaves_no_file(
    credentials: Credentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert create_tls_context(credentials).get_ca_certs()
    assert not any(tmp_path.iterdir())


def test_page_is_unknown_if_the_key_cannot_be_loaded(
    credentials: Credentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert fetch_http_page("https://127.0.0.1:2379", "/metrics", credentials) is None
