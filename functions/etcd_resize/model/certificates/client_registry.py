"""Define the registry of the client certificates that a stack has issued.

The registry is stored as ``clients.json``. It contains no private keys.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.formats.serialization import json_keys

SHARED_CLIENT_NAME = "shared"
"""The name of the shared client bundle that ``etcd-resize connect`` downloads."""


@dataclass(frozen=True)
class IssuedCertificate:
    """The record of one issued client certificate. Times are in seconds since the epoch."""

    name: str
    """The name of the application, or ``SHARED_CLIENT_NAME``."""
    serial: str
    """The serial number in hexadecimal."""
    expires: float
    authorities: tuple[int, ...]
    """The numbers of the CAs in the client's ``ca.pem``. The first CA has signed the certificate."""
    kubernetes: bool = False
    """Whether ``name`` is also the certificate's common name, which etcd uses as the user name."""
    secret: str = ""
    """The secret in Secrets Manager that holds the certificate, or empty if it was written to a directory."""
    revoked: bool = False
    alarms_after_renewal: bool = False
    """Whether the expiry of this certificate fires the alarm although it has been renewed. Each renewal sets this.
    In release 0.20, a renewal ended the alarm. That release neither writes nor keeps the field."""


@json_keys(members_missing_crl="uninformed", crl_copy_pending="uncopied")
@dataclass(frozen=True)
class ClientRegistry:
    """All issued client certificates, and the places that have not received the latest revocation list yet."""

    certificates: tuple[IssuedCertificate, ...] = ()
    """The certificates, oldest first."""
    members_missing_crl: tuple[str, ...] = ()
    """The addresses of the members that have not received the latest revocation list."""
    crl_copy_pending: bool = False
    """Whether the latest revocation list still has to be copied to ``SnapshotCopyBucket``."""
    restarted_members: tuple[str, ...] = ()
    """The hexadecimal IDs of the members that an unfinished ``--disconnect`` has restarted after they had received the
    latest revocation list. An earlier release drops this field when it writes the registry, so all restart again."""

    def find_unrevoked_certificates(self, name: str) -> list[IssuedCertificate]:
        """Return the unrevoked certificates of the named client, oldest first, including expired ones."""
        return [issued for issued in self.certificates if issued.name == name and not issued.revoked]

    @property
    def newest_certificates(self) -> list[IssuedCertificate]:
        """Return the newest unrevoked certificate of each client application, sorted by name.

        The certificate of the shared client bundle is not included.
        """
        by_name = {issued.name: issued for issued in self.certificates if not issued.revoked}
        return [by_name[name] for name in sorted(by_name) if name != SHARED_CLIENT_NAME]

    @property
    def secret_names(self) -> set[str]:
        """Return the secrets in Secrets Manager in which any of the certificates were stored."""
        return {issued.secret for issued in self.certificates if issued.secret}

    @property
    def revoked_serials(self) -> dict[str, float]:
        """Return a mapping from the serial number of each revoked certificate to its expiry time."""
        return {issued.serial: issued.expires for issued in self.certificates if issued.revoked}
