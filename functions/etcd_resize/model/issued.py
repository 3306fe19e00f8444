"""The client certificates that a stack has issued: ``clients.json`` in its stored state. It has no key."""

from __future__ import annotations

from dataclasses import dataclass

CLIENT = "client"
"""The key of the event with which ``etcd-resize client`` invokes ``Provider``."""
SHARED = "shared"
"""The name of the bundle that ``etcd-resize connect`` downloads."""


@dataclass(frozen=True)
class Issued:
    """One certificate. Times are in seconds since the epoch."""

    name: str
    """Of the application, or ``SHARED``."""
    serial: str
    """In hexadecimal."""
    expires: float
    authorities: tuple[int, ...]
    """The numbers of the authorities in the client's ``ca.pem``. The first one has signed the certificate."""
    kubernetes: bool = False
    """Whether the name is also the common name, which etcd takes for the user."""
    secret: str = ""
    """Where it is in Secrets Manager; empty for a folder."""
    revoked: bool = False


@dataclass(frozen=True)
class Clients:
    """All client certificates, and who does not know the last revocation yet."""

    certificates: tuple[Issued, ...] = ()
    """The oldest first."""
    uninformed: tuple[str, ...] = ()
    """The addresses of the members that lack the revocation list."""
    uncopied: bool = False
    """Whether ``SnapshotCopyBucket`` lacks it."""

    def of(self, name: str) -> list[Issued]:
        """The certificates of a client that are not revoked, the newest last. They may have expired."""
        return [issued for issued in self.certificates if issued.name == name and not issued.revoked]

    @property
    def newest(self) -> list[Issued]:
        """The newest certificate of each application that is not revoked, by name."""
        by_name = {issued.name: issued for issued in self.certificates if not issued.revoked}
        return [by_name[name] for name in sorted(by_name) if name != SHARED]

    @property
    def revoked(self) -> dict[str, float]:
        """When each revoked certificate expires, by its serial."""
        return {issued.serial: issued.expires for issued in self.certificates if issued.revoked}
