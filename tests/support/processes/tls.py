"""Issue certificates for tests, and start real etcd processes that use them."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_resize.certificates import pki
from etcd_resize.model.credentials import Credentials
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import (
    CA_FILE,
    CERTIFICATE_FILE,
    CRL_FILE,
    INSTANCE_CONFIG_DIR,
    KEY_FILE,
    MemberSpec,
)
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment

EXPIRED_SIGNING_TIME = time.time() - (pki.CERTIFICATE_VALIDITY_DAYS + 1) * 86400
"""A time so long ago that a certificate signed then has expired."""
REVOCATION_EXPIRY_TIME = time.time() + pki.CERTIFICATE_VALIDITY_DAYS * 86400
"""The time until which a certificate that is revoked now stays in the revocation list."""


def generate_key_pair() -> tuple[str, str]:
    """Generate a member's public and private key, in PEM format."""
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


def convert_crl_to_der(crl: str) -> bytes:
    """Convert a revocation list from PEM to DER, which is the format that etcd reads."""
    return x509.load_pem_x509_crl(crl.encode()).public_bytes(serialization.Encoding.DER)


class Issuer:
    """A certificate authority and the member certificates that it has signed. Members' files go into ``folder``."""

    def __init__(self, cluster: str, folder: Path, *, since: float | None = None) -> None:
        self.cluster, self.folder = cluster, folder
        self.peers = pki.build_peer_common_name(cluster)
        """The common name that a peer's certificate must have, or an empty string to accept any."""
        self.authority = pki.create_ca(cluster, since or time.time())
        self.members: dict[str, pki.SignedCertificate] = {}

    def issue_client_credentials(
        self, subject: x509.Name = pki.FUNCTION_SUBJECT, *, at: float | None = None
    ) -> Credentials:
        """Issue a certificate and a key for a client."""
        signed = pki.issue_client_certificate(self.authority, subject, at or time.time())
        return Credentials(self.authority.certificate, signed.certificate, signed.key)

    def get_member_credentials(self, name: str) -> Credentials:
        """Return a member's certificate and key as the credentials of a client that has stolen them."""
        signed = self.members[name]
        return Credentials(self.authority.certificate, signed.certificate, signed.key)

    def build_crl(self, *names: str) -> str:
        """Return a revocation list in PEM format that revokes the named members' certificates.

        A list with more members has a higher CRL number.
        """
        revoked = {
            self.members[name].serial: REVOCATION_EXPIRY_TIME + index for index, name in enumerate(names)
        }
        return pki.build_crl(self.authority, revoked, time.time())

    def write_member_files(self, identity: Identity) -> Path:
        """Write a member's key and certificates as they are laid out on its instance, and return their folder."""
        signed = self.issue_member_certificate(identity, *generate_key_pair())
        folder = self.folder / identity.name
        folder.mkdir(parents=True)
        for file, text in {
            CA_FILE: self.authority.certificate,
            CERTIFICATE_FILE: signed.certificate,
            KEY_FILE: signed.key,
        }.items():
            (folder / file).write_text(text)
        (folder / CRL_FILE).write_bytes(convert_crl_to_der(self.build_crl()))
        return folder

    def issue_member_certificate(
        self, identity: Identity, public_key: str, key: str = ""
    ) -> pki.SignedCertificate:
        """Sign a certificate for a member's public key. ``key`` is the private key, if it is known."""
        signed = replace(
            pki.issue_member_certificate(self.authority, identity, public_key, time.time()), key=key
        )
        self.members[identity.name] = signed
        return signed

    def prepare_member_environment(
        self, identity: Identity, initial: Mapping[str, str], state: str = "new"
    ) -> dict[str, str]:
        """Write a member's TLS files, and return the etcd environment variables that refer to them."""
        spec = MemberSpec(
            identity, "tls", ca_certificate=self.authority.certificate, peer_common_name=self.peers
        )
        folder = str(self.write_member_files(identity))
        environment = build_etcd_environment(spec, initial, state)
        return {name: value.replace(INSTANCE_CONFIG_DIR, folder) for name, value in environment.items()}

    def start_cluster(self, binary: Path, addresses: Mapping[str, str]) -> list[EtcdProcess]:
        """Start a new cluster of real etcd processes, one for each name and address."""
        members = [Identity(self.cluster, name, address, tls=True) for name, address in addresses.items()]
        initial = {member.name: member.peer_url for member in members}
        return [
            EtcdProcess(binary, self.folder, self.prepare_member_environment(member, initial))
            for member in members
        ]
