"""Define the DNS records of the members as values."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

DnsRecord: TypeAlias = Mapping[str, Any]
"""A resource record set, in the format of Route 53's API."""
DnsRecordKey: TypeAlias = tuple[str, str, str]


@dataclass(frozen=True)
class MemberNames:
    """The place of one member's records in DNS, and the address to which they lead."""

    zone: str
    """The ID of the hosted zone."""
    domain: str
    name: str
    marker: str
    """The replacement marker, which distinguishes the records of a member from those of its replacement."""
    address: str

    @property
    def host_name(self) -> str:
        """Return the member's own DNS name."""
        return f"{self.name}.{self.domain}"

    @property
    def place(self) -> tuple[str, str]:
        """Return the hosted zone and the domain."""
        return self.zone, self.domain


@dataclass(frozen=True)
class ZoneSummary:
    """The ID and the normalized name of a hosted zone."""

    id: str
    name: str

    def __str__(self) -> str:
        return f"{self.name} ({self.id})"

    def contains(self, name: str) -> bool:
        """Return whether a normalized DNS name is the name of the zone, or lies below it."""
        return f".{name}".endswith(f".{self.name}")


@dataclass(frozen=True)
class PublicationRecord:
    """The stored outcome of the last attempt to publish the voters' addresses."""

    problem: str = ""
    """The reason why the attempt has failed, or empty if it has succeeded."""


def normalize_name(name: str) -> str:
    """Return a DNS name in lowercase and without a trailing dot."""
    return name.rstrip(".").lower()


def get_record_key(record: DnsRecord) -> DnsRecordKey:
    """Return the name, type and set identifier, which together identify a record in a hosted zone."""
    return normalize_name(record["Name"]), record["Type"], record.get("SetIdentifier", "")


def get_record_values(record: DnsRecord) -> list[str]:
    """Return the values of a record without trailing dots, which Route 53 ignores. An alias record has none."""
    return [normalize_name(entry["Value"]) for entry in record.get("ResourceRecords", ())]
