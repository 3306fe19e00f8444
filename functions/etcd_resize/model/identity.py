"""Identify the members that a template declares, whether or not etcd lists them."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from etcd_resize.model.urls import build_client_url, build_peer_url


@dataclass(frozen=True)
class Identity:
    """A member's identity in CloudFormation. Its string form ``<cluster>/<name>@<address>`` is the physical ID."""

    cluster: str
    name: str
    address: str
    tls: bool = field(default=False, compare=False)
    """Whether the member uses TLS. This is not part of the physical ID, and is ignored when identities are compared."""

    def __str__(self) -> str:
        return f"{self.cluster}/{self.name}@{self.address}"

    @property
    def peer_url(self) -> str:
        """Return the peer URL under which the member is registered in etcd."""
        return build_peer_url(self.address, tls=self.tls)

    @property
    def client_url(self) -> str:
        """Return the URL at which the member serves clients."""
        return build_client_url(self.address, tls=self.tls)

    def build_dns_names(self, domain: str) -> tuple[str, ...]:
        """Return the member's DNS name, ``<name>.<domain>``, and the cluster's DNS name, ``<domain>``.

        Return an empty tuple if ``domain`` is empty.
        """
        return (f"{self.name}.{domain}", domain) if domain else ()

    @classmethod
    def parse(cls, physical_id: str) -> Identity | None:
        """Parse a physical resource ID. Return None if the ID does not have the expected format."""
        cluster, slash, rest = physical_id.partition("/")
        name, at, address = rest.partition("@")
        if not (cluster and slash and name and at and address) or "/" in rest or "@" in address:
            return None
        return cls(cluster, name, address)


@dataclass(frozen=True)
class DesiredMember:
    """A member that the template declares, and its instance. Its string form is ``etcd-1@10.0.0.5/i-0abc``."""

    identity: Identity
    instance: str

    def __str__(self) -> str:
        return f"{self.name}@{self.identity.address}/{self.instance}"

    @property
    def name(self) -> str:
        """Return the member's name in etcd."""
        return self.identity.name

    @classmethod
    def parse(cls, text: str) -> DesiredMember | None:
        """Parse a string like ``etcd-1@10.0.0.5/i-0abc``. Return None if the string has another format.

        The string does not contain the cluster name, so the caller must add the name with ``with_cluster``.
        """
        member, _, instance = text.partition("/")
        identity = Identity.parse(f"?/{member}")
        return cls(identity, instance) if identity and instance else None

    def with_cluster(self, cluster: str, *, tls: bool) -> DesiredMember:
        """Return a copy with the given cluster name and TLS setting."""
        return replace(self, identity=replace(self.identity, cluster=cluster, tls=tls))
