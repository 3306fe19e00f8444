"""Certificates for tests: a certificate authority, the files of members, and real etcd that uses them."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_resize.certificates import pki
from etcd_resize.model.membership import Credentials, Identity
from etcd_resize.model.specs import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    FOLDER,
    KEY_FILE,
    REVOKED_FILE,
    MemberSpec,
)
from tests.support.etcd import Etcd, started_with

LONG_AGO = time.time() - (pki.CERTIFICATE_DAYS + 1) * 86400
"""A certificate that was signed then has expired."""
LATER = time.time() + pki.CERTIFICATE_DAYS * 86400
"""A certificate that is revoked now stays in the revocation list until then."""


def new_key() -> tuple[str, str]:
    """The public and the private key of a new member, in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    return public.decode(), private.decode()


def as_der(revoked: str) -> bytes:
    """The revocation list in the format that etcd reads."""
    return x509.load_pem_x509_crl(revoked.encode()).public_bytes(serialization.Encoding.DER)


class Issuer:
    """A certificate authority, and all that it has signed. ``folder`` is for the members' files."""

    def __init__(self, cluster: str, folder: Path, *, since: float | None = None) -> None:
        self.cluster, self.folder = cluster, folder
        self.peers = pki.peers_of(cluster)
        """The common name that a peer's certificate must have; empty for any."""
        self.authority = pki.new_authority(cluster, since or time.time())
        self.members: dict[str, pki.Signed] = {}

    def client(self, subject: x509.Name = pki.FUNCTION, *, at: float | None = None) -> Credentials:
        """The certificate and the key of a client."""
        signed = pki.for_client(self.authority, subject, at or time.time())
        return Credentials(self.authority.certificate, signed.certificate, signed.key)

    def shown_by(self, name: str) -> Credentials:
        """A member's certificate and key, for a client that has stolen them."""
        signed = self.members[name]
        return Credentials(self.authority.certificate, signed.certificate, signed.key)

    def revoke(self, *names: str) -> str:
        """The revocation list with these members' certificates, in PEM. With more members, its number is higher."""
        revoked = {self.members[name].serial: LATER + place for place, name in enumerate(names)}
        return pki.revocation(self.authority, revoked, time.time())

    def files(self, identity: Identity) -> Path:
        """Write a member's key and certificates as on its instance. Return their folder."""
        signed = self.member(identity, *new_key())
        folder = self.folder / identity.name
        folder.mkdir(parents=True)
        for file, text in {
            AUTHORITY_FILE: self.authority.certificate,
            CERTIFICATE_FILE: signed.certificate,
            KEY_FILE: signed.key,
        }.items():
            (folder / file).write_text(text)
        (folder / REVOKED_FILE).write_bytes(as_der(self.revoke()))
        return folder

    def member(self, identity: Identity, public_key: str, key: str = "") -> pki.Signed:
        """Sign a certificate for a member's public key. ``key`` is the private key, if it is known."""
        signed = replace(pki.for_member(self.authority, identity, public_key, time.time()), key=key)
        self.members[identity.name] = signed
        return signed

    def environment(
        self, identity: Identity, initial: Mapping[str, str], state: str = "new"
    ) -> dict[str, str]:
        """The variables of a member with TLS, with the paths of its files."""
        spec = MemberSpec(identity, "tls", authority=self.authority.certificate, peers=self.peers)
        folder = str(self.files(identity))
        environment = started_with(spec, initial, state)
        return {name: value.replace(FOLDER, folder) for name, value in environment.items()}

    def cluster_of(self, binary: Path, addresses: Mapping[str, str]) -> list[Etcd]:
        """Start a new cluster of real etcd processes, one for each name and address."""
        members = [Identity(self.cluster, name, address, tls=True) for name, address in addresses.items()]
        initial = {member.name: member.peer_url for member in members}
        return [Etcd(binary, self.folder, self.environment(member, initial)) for member in members]
