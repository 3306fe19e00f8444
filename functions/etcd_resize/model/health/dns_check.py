"""Define what the check of the cluster's DNS names observes and remembers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace


@dataclass(frozen=True)
class NameLookup:
    """The result of looking up one DNS name in the VPC."""

    addresses: tuple[str, ...] = ()
    """The IPv4 addresses. There are none only if several attempts have failed."""
    error: str = ""
    """The reason why the last attempt has failed, or empty if the name has resolved."""


@dataclass(frozen=True)
class ListedName:
    """A name for which the hosted zone has records. Times are in seconds since the epoch."""

    addresses: tuple[str, ...] = ()
    """The addresses in the records. An alias or a CNAME record has none."""
    served_at: float = 0.0
    """The time from which Route 53 serves the name. A resolver could cache the miss of an earlier lookup."""
    former_addresses: tuple[str, ...] = ()
    """The addresses that were recently deleted from the records."""
    former_addresses_expire_at: float = 0.0
    """The time from which no resolver returns the former addresses any more."""

    def list_stale_addresses(self, now: float) -> tuple[str, ...]:
        """Return the former addresses that a resolver may still return."""
        return self.former_addresses if now < self.former_addresses_expire_at else ()


@dataclass(frozen=True)
class NameHistory:
    """What the updates and the earlier health checks have found out about the names."""

    zone: str = ""
    """The ID of the hosted zone to which ``listed`` belongs."""
    listed: Mapping[str, ListedName] = field(default_factory=dict)
    resolved_domain: str = ""
    """The last domain in which a name has resolved from the VPC. If its names never have, the functions do not use the
    clients' name servers, and cannot tell what the clients see."""
    previous_domain: str = ""
    """The ``resolved_domain`` before the last change of the domain, to which a rollback can return."""

    def has_resolved(self, domain: str) -> bool:
        """Return whether a name in this domain is known to have resolved from the VPC."""
        return domain in {self.resolved_domain, self.previous_domain}

    def with_resolved_domain(self, domain: str) -> NameHistory:
        """Return a copy which records that a name in this domain has resolved."""
        if domain == self.resolved_domain:
            return self
        return replace(self, resolved_domain=domain, previous_domain=self.resolved_domain)
