"""Which certificates a real cluster with TLS accepts, at the port for clients and at the port for peers."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import subprocess
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from cryptography.hazmat.primitives import serialization

from etcd_resize.certificates import pki
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Credentials, Identity
from etcd_resize.model.specs import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, REVOKED_FILE, REVOKED_KEY
from playground.host.waiting import wait_until
from tests.support.changes import removed
from tests.support.etcd import VERSIONS, Etcd, program
from tests.support.tls import LATER, LONG_AGO, Issuer, as_der

pytestmark = pytest.mark.integration

NAMES = ("m1", "m2", "m3")


class Cluster:
    """Three members with TLS, and the certificate authority that has signed their certificates."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.issuer = Issuer("etcd", folder / "ours")
        self.etcd, self.folder = etcd, folder
        self.identities = [
            Identity("etcd", name, address, tls=True) for name, address in zip(NAMES, addresses, strict=False)
        ]
        self.endpoints = [identity.client_url for identity in self.identities]
        self.members = self.issuer.cluster_of(etcd, dict(zip(NAMES, addresses, strict=False)))

    def view(self, credentials: Credentials | None = None) -> ClusterView:
        with contextlib.closing(EtcdClient(self.endpoints, credentials or self.issuer.client())) as gateway:
            return gateway.view()

    def healthy(self) -> bool:
        with contextlib.suppress(Retryable):
            return all(member.health.serving for member in self.view().members)
        return False

    def revoke(self, *names: str) -> None:
        """Write the revocation list to every member. Instances get it from the function."""
        for name in NAMES:
            (self.issuer.folder / name / REVOKED_FILE).write_bytes(as_der(self.issuer.revoke(*names)))


@pytest.fixture
def cluster(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    cluster = Cluster(each_etcd, tmp_path, addresses)
    try:
        wait_until(cluster.healthy, "three healthy members with TLS")
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()


def answer(url: str, path: str, shown: Credentials | None, folder: Path, trusted: str) -> bytes:
    """The answer to an HTTPS request for ``path`` with these credentials; empty if the member does not accept them."""
    authority = folder / "trusted.pem"
    authority.write_text(trusted)
    context = ssl.create_default_context(cafile=str(authority))
    if shown:
        (folder / "shown.pem").write_text(shown.certificate + shown.key)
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


def without_tls(url: str, path: str) -> bytes:
    """The answer to the same request without TLS."""
    parts = urlsplit(url)
    with (
        contextlib.suppress(ConnectionError),
        socket.create_connection((parts.hostname or "", parts.port or 0), timeout=5) as plain,
    ):
        plain.sendall(f"GET {path} HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n".encode())
        return plain.recv(4096)
    return b""


def test_nobody_gets_in_but_who_the_authority_has_signed_for_and_has_not_revoked(
    cluster: Cluster, tmp_path: Path
) -> None:
    issuer, first = cluster.issuer, cluster.identities[0]
    trusted = issuer.authority.certificate
    stranger = Issuer("etcd", tmp_path / "theirs")
    stranger.files(first)
    old = Issuer("etcd", tmp_path / "old")
    old.authority = issuer.authority

    def asked(shown: Credentials | None) -> tuple[bool, bool]:
        """Whether etcd accepts them from a client, and from a peer."""
        client = answer(first.client_url, "/version", shown, tmp_path, trusted)
        peer = answer(first.peer_url, "/members", shown, tmp_path, trusted)
        return client.startswith(b"HTTP/1.1 200"), peer.startswith(b"HTTP/1.1 200")

    assert asked(issuer.client()) == (True, False)
    assert asked(issuer.shown_by("m3")) == (True, True)
    assert asked(None) == (False, False)
    assert asked(stranger.client()) == (False, False)
    assert asked(stranger.shown_by("m1")) == (False, False)
    assert asked(old.client(at=LONG_AGO)) == (False, False)
    assert b"200 OK" not in without_tls(first.client_url, "/version")
    assert b"200 OK" not in without_tls(first.peer_url, "/members")

    third = cluster.view().named("m3")
    assert third
    with contextlib.closing(EtcdClient(cluster.endpoints[:2], issuer.client())) as gateway:
        removed(gateway, third)
    cluster.revoke("m3")
    assert asked(issuer.shown_by("m3")) == (False, False)
    assert asked(issuer.shown_by("m2")) == (True, True)


@pytest.mark.parametrize("version", [pytest.param("3.4.23", marks=pytest.mark.long), *VERSIONS])
def test_one_list_revokes_applications_of_two_authorities(
    version: str, tmp_path: Path, addresses: list[str]
) -> None:
    """etcd has one file for the list, and in a change of the authority, only one of them signs it."""
    old, new = Issuer("etcd", tmp_path / "old"), Issuer("etcd", tmp_path / "new")
    new.authority = pki.new_authority("etcd", time.time(), 2)
    identity = Identity("etcd", "m1", addresses[0], tls=True)
    environment, folder = old.environment(identity, {"m1": identity.peer_url}), old.folder / "m1"
    trusted = old.authority.certificate + new.authority.certificate
    (folder / AUTHORITY_FILE).write_text(trusted)
    subject = pki.of_application("orders", is_user=False)
    shown = [issuer.client(subject) for issuer in (old, new, old, new)]

    def accepted() -> list[bool]:
        answers = (answer(identity.client_url, "/version", one, tmp_path, trusted) for one in shown)
        return [text.startswith(b"HTTP/1.1 200") for text in answers]

    member = Etcd(program(version), old.folder, environment)
    try:
        wait_until(lambda: all(accepted()), "it accepts both authorities")
        revoked = {pki.read(one.certificate).serial: LATER for one in shown[:2]}
        (folder / REVOKED_FILE).write_bytes(as_der(pki.revocation(new.authority, revoked, time.time())))
        assert accepted() == [False, False, True, True]
    finally:
        member.kill()


def test_a_machine_of_release_0_2_finds_the_list_of_the_revoked_in_the_cluster(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Such a machine runs the program of its release until it is replaced."""
    folder, listed, program = cluster.issuer.folder / "m1", cluster.issuer.revoke("m3"), tmp_path / "take.sh"
    with tarfile.open("tests/releases/0.2.0.tar.gz") as packed:
        text = packed.extractfile("functions/etcd_resize/userdata/on_machine/take_revoked.sh")
        assert text
        program.write_bytes(text.read())
    with contextlib.closing(EtcdClient(cluster.endpoints, cluster.issuer.client())) as gateway:
        gateway.view()
        gateway.publish(REVOKED_KEY, listed)
    owner = f"{os.getuid()}:{os.getgid()}"
    path = os.pathsep.join((str(cluster.etcd.parent), os.environ["PATH"]))
    command = ["sh", str(program), str(folder), cluster.endpoints[0], owner]
    subprocess.run(command, env={"PATH": path}, check=True)
    assert (folder / REVOKED_FILE).read_bytes() == as_der(listed)


def test_a_member_shows_a_renewed_certificate_to_the_next_who_comes_and_nobody_is_cut_off(
    cluster: Cluster,
) -> None:
    """etcd reads its files again, and connected clients stay connected. The health report reads the new expiry date."""
    issuer, first = cluster.issuer, cluster.identities[0]
    folder = issuer.folder / "m1"
    with contextlib.closing(EtcdClient(cluster.endpoints, issuer.client())) as gateway:
        (member,) = [member for member in gateway.view().members if member.name == "m1"]
        before = gateway.shown_until(member)
        assert before == issuer.members["m1"].expires
        renewed = pki.for_member(issuer.authority, first, public_key_of(folder), time.time() + 60)
        (folder / CERTIFICATE_FILE).write_text(renewed.certificate)
        assert gateway.shown_until(member) == renewed.expires != before
        gateway.view()
    wait_until(cluster.healthy, "three healthy members")


def public_key_of(folder: Path) -> str:
    """The public key of the member whose files are in this folder, in PEM."""
    key = serialization.load_pem_private_key((folder / KEY_FILE).read_bytes(), password=None).public_key()
    return key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    ).decode()


def test_another_authoritys_bundle_does_not_open_the_cluster_and_the_sentence_says_so(
    cluster: Cluster, tmp_path: Path
) -> None:
    stranger = Issuer("etcd", tmp_path / "theirs")
    with pytest.raises(
        Retryable, match=r"TLS: the member's certificate is from another certificate authority"
    ):
        cluster.view(stranger.client())
    existing, managed = stranger.client(), cluster.issuer.client()
    with pytest.raises(Retryable, match=r"TLS: the member does not accept the function's certificate"):
        cluster.view(Credentials(managed.authority, existing.certificate, existing.key))
    with (
        contextlib.closing(EtcdClient(cluster.endpoints)) as gateway,
        pytest.raises(Refused, match=r"uses TLS: set Tls=on"),
    ):
        gateway.view()


def test_a_member_that_shows_the_certificate_of_another_address_is_not_believed(
    etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    issuer = Issuer("etcd", tmp_path)
    here, elsewhere = (Identity("etcd", "m1", address, tls=True) for address in addresses[:2])
    variables = issuer.environment(elsewhere, {"m1": here.peer_url})
    member = Etcd(
        etcd,
        tmp_path,
        {name: value.replace(elsewhere.address, here.address) for name, value in variables.items()},
    )
    try:
        endpoints = [here.client_url]
        with contextlib.closing(EtcdClient(endpoints, issuer.client())) as gateway:
            expected = "TLS: the member's certificate is for another address"
            wait_until(lambda: expected in _said(gateway), "the name in the certificate is looked at")
    finally:
        member.kill()


def _said(gateway: EtcdClient) -> str:
    with pytest.raises(Retryable) as output:
        gateway.view()
    return str(output.value)
