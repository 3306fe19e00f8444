"""Test which certificates a real cluster with TLS accepts on its client port and on its peer port."""

from __future__ import annotations

import contextlib
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from cryptography.hazmat.primitives import serialization

from etcd_resize.certificates import pki
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.specs import CA_FILE, CERTIFICATE_FILE, CRL_FILE, KEY_FILE
from playground.host.waiting import wait_until
from tests.support.processes.etcd import ETCD_VERSION_PARAMS, EtcdProcess, require_etcd
from tests.support.processes.membership_changes import remove_with_retries
from tests.support.processes.tls import (
    EXPIRED_SIGNING_TIME,
    REVOCATION_EXPIRY_TIME,
    Issuer,
    convert_crl_to_der,
)

pytestmark = pytest.mark.integration

MEMBER_NAMES = ("m1", "m2", "m3")


class RealTlsCluster:
    """Three members with TLS, and the certificate authority that has signed their certificates."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.issuer = Issuer("etcd", folder / "ours")
        self.etcd, self.folder = etcd, folder
        self.identities = [
            Identity("etcd", name, address, tls=True)
            for name, address in zip(MEMBER_NAMES, addresses, strict=False)
        ]
        self.endpoints = [identity.client_url for identity in self.identities]
        self.members = self.issuer.start_cluster(etcd, dict(zip(MEMBER_NAMES, addresses, strict=False)))

    def view(self, credentials: Credentials | None = None) -> ClusterView:
        with contextlib.closing(
            EtcdClient(self.endpoints, credentials or self.issuer.issue_client_credentials())
        ) as gateway:
            return gateway.observe_cluster()

    def is_healthy(self) -> bool:
        with contextlib.suppress(Retryable):
            return all(member.health.serving for member in self.view().members)
        return False

    def revoke(self, *names: str) -> None:
        """Write the revocation list to every member. Real instances receive it from the function."""
        for name in MEMBER_NAMES:
            (self.issuer.folder / name / CRL_FILE).write_bytes(
                convert_crl_to_der(self.issuer.build_crl(*names))
            )


@pytest.fixture
def cluster(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[RealTlsCluster]:
    cluster = RealTlsCluster(each_etcd, tmp_path, addresses)
    try:
        wait_until(cluster.is_healthy, "three healthy members with TLS")
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()


def request_over_tls(
    url: str, path: str, credentials: Credentials | None, folder: Path, trusted: str
) -> bytes:
    """Return the response to an HTTPS request for ``path``, or nothing if the member rejects the credentials."""
    authority = folder / "trusted.pem"
    authority.write_text(trusted)
    context = ssl.create_default_context(cafile=str(authority))
    if credentials:
        (folder / "shown.pem").write_text(credentials.certificate + credentials.key)
        context.load_cert_chain(folder / "shown.pem")
    parts = urlsplit(url)
    host = parts.hostname or ""
    with (
        contextlib.suppress(ssl.SSLError, ConnectionError),
        socket.create_connection((host, parts.port or 0), timeout=5) as plain,
        context.wrap_socket(plain, server_hostname=host) as secure,
    ):
        secure.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
        return secure.recv(4096)
    return b""


def request_without_tls(url: str, path: str) -> bytes:
    """Return the response to a plain HTTP request for ``path``, or nothing if the connection fails."""
    parts = urlsplit(url)
    with (
        contextlib.suppress(ConnectionError),
        socket.create_connection((parts.hostname or "", parts.port or 0), timeout=5) as plain,
    ):
        plain.sendall(f"GET {path} HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n".encode())
        return plain.recv(4096)
    return b""


def test_only_valid_unrevoked_certificates_of_the_cluster_ca_are_accepted(
    cluster: RealTlsCluster, tmp_path: Path
) -> None:
    issuer, first = cluster.issuer, cluster.identities[0]
    trusted = issuer.authority.certificate
    foreign_issuer = Issuer("etcd", tmp_path / "theirs")
    foreign_issuer.write_member_files(first)
    old = Issuer("etcd", tmp_path / "old")
    old.authority = issuer.authority

    def probe_ports(credentials: Credentials | None) -> tuple[bool, bool]:
        """Return whether etcd accepts the credentials on the client port and on the peer port."""
        client = request_over_tls(first.client_url, "/version", credentials, tmp_path, trusted)
        peer = request_over_tls(first.peer_url, "/members", credentials, tmp_path, trusted)
        return client.startswith(b"HTTP/1.1 200"), peer.startswith(b"HTTP/1.1 200")

    assert probe_ports(issuer.issue_client_credentials()) == (True, False)
    assert probe_ports(issuer.get_member_credentials("m3")) == (True, True)
    assert probe_ports(None) == (False, False)
    assert probe_ports(foreign_issuer.issue_client_credentials()) == (False, False)
    assert probe_ports(foreign_issuer.get_member_credentials("m1")) == (False, False)
    assert probe_ports(old.issue_client_credentials(at=EXPIRED_SIGNING_TIME)) == (False, False)
    assert b"200 OK" not in request_without_tls(first.client_url, "/version")
    assert b"200 OK" not in request_without_tls(first.peer_url, "/members")

    third = cluster.view().find_member_by_name("m3")
    assert third
    with contextlib.closing(EtcdClient(cluster.endpoints[:2], issuer.issue_client_credentials())) as gateway:
        remove_with_retries(gateway, third)
    cluster.revoke("m3")
    assert probe_ports(issuer.get_member_credentials("m3")) == (False, False)
    assert probe_ports(issuer.get_member_credentials("m2")) == (True, True)


@pytest.mark.parametrize("version", [pytest.param("3.4.23", marks=pytest.mark.long), *ETCD_VERSION_PARAMS])
def test_one_crl_revokes_certificates_of_two_cas(version: str, tmp_path: Path, addresses: list[str]) -> None:
    """etcd reads a single CRL file, which only one of the two CAs signs during a CA rotation."""
    old, new = Issuer("etcd", tmp_path / "old"), Issuer("etcd", tmp_path / "new")
    new.authority = pki.create_ca("etcd", time.time(), 2)
    identity = Identity("etcd", "m1", addresses[0], tls=True)
    environment, folder = (
        old.prepare_member_environment(identity, {"m1": identity.peer_url}),
        old.folder / "m1",
    )
    trusted = old.authority.certificate + new.authority.certificate
    (folder / CA_FILE).write_text(trusted)
    subject = pki.build_application_subject("orders", is_user=False)
    bundles = [issuer.issue_client_credentials(subject) for issuer in (old, new, old, new)]

    def probe_bundles() -> list[bool]:
        responses = (
            request_over_tls(identity.client_url, "/version", bundle, tmp_path, trusted) for bundle in bundles
        )
        return [text.startswith(b"HTTP/1.1 200") for text in responses]

    member = EtcdProcess(require_etcd(version), old.folder, environment)
    try:
        wait_until(lambda: all(probe_bundles()), "it accepts both authorities")
        revoked = {
            pki.parse_certificate(bundle.certificate).serial: REVOCATION_EXPIRY_TIME for bundle in bundles[:2]
        }
        (folder / CRL_FILE).write_bytes(
            convert_crl_to_der(pki.build_crl(new.authority, revoked, time.time()))
        )
        assert probe_bundles() == [False, False, True, True]
    finally:
        member.kill()


def test_member_presents_a_renewed_certificate_without_dropping_connections(
    cluster: RealTlsCluster,
) -> None:
    """etcd rereads its files while clients stay connected. The health report reads the new expiry date."""
    issuer, first = cluster.issuer, cluster.identities[0]
    folder = issuer.folder / "m1"
    with contextlib.closing(EtcdClient(cluster.endpoints, issuer.issue_client_credentials())) as gateway:
        (member,) = [member for member in gateway.observe_cluster().members if member.name == "m1"]
        before = gateway.fetch_certificate_expiry(member)
        assert before == issuer.members["m1"].expires
        renewed = pki.issue_member_certificate(
            issuer.authority, first, read_public_key(folder), time.time() + 60
        )
        (folder / CERTIFICATE_FILE).write_text(renewed.certificate)
        assert gateway.fetch_certificate_expiry(member) == renewed.expires != before
        gateway.observe_cluster()
    wait_until(cluster.is_healthy, "three healthy members")


def read_public_key(folder: Path) -> str:
    """Return the PEM public key of the member whose files are in this folder."""
    key = serialization.load_pem_private_key((folder / KEY_FILE).read_bytes(), password=None).public_key()
    return key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    ).decode()


@pytest.mark.long
def test_bundle_of_another_ca_is_rejected_with_a_clear_message(
    cluster: RealTlsCluster, tmp_path: Path
) -> None:
    foreign_issuer = Issuer("etcd", tmp_path / "theirs")
    with pytest.raises(
        Retryable, match=r"TLS: the member's certificate is from another certificate authority"
    ):
        cluster.view(foreign_issuer.issue_client_credentials())
    foreign_bundle, valid_bundle = (
        foreign_issuer.issue_client_credentials(),
        cluster.issuer.issue_client_credentials(),
    )
    with pytest.raises(Retryable, match=r"TLS: the member does not accept the function's certificate"):
        cluster.view(Credentials(valid_bundle.authority, foreign_bundle.certificate, foreign_bundle.key))
    with (
        contextlib.closing(EtcdClient(cluster.endpoints)) as gateway,
        pytest.raises(Refused, match=r"uses TLS: set Tls=on"),
    ):
        gateway.observe_cluster()


@pytest.mark.long
def test_member_with_a_certificate_for_another_address_is_rejected(
    etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    issuer = Issuer("etcd", tmp_path)
    here, elsewhere = (Identity("etcd", "m1", address, tls=True) for address in addresses[:2])
    variables = issuer.prepare_member_environment(elsewhere, {"m1": here.peer_url})
    member = EtcdProcess(
        etcd,
        tmp_path,
        {name: value.replace(elsewhere.address, here.address) for name, value in variables.items()},
    )
    try:
        endpoints = [here.client_url]
        with contextlib.closing(EtcdClient(endpoints, issuer.issue_client_credentials())) as gateway:
            expected = "TLS: the member's certificate is for another address"
            wait_until(
                lambda: expected in _get_view_error(gateway), "the name in the certificate is looked at"
            )
    finally:
        member.kill()


def _get_view_error(gateway: EtcdClient) -> str:
    with pytest.raises(Retryable) as output:
        gateway.observe_cluster()
    return str(output.value)
