"""Simulate hosted zones and the VPC's resolver in memory, for unit tests."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from botocore.exceptions import ClientError

from etcd_resize.aws import translate_aws_errors
from etcd_resize.aws.route53 import ZoneNotEmpty
from etcd_resize.model.dns import DnsRecord, DnsRecordKey, ZoneSummary, get_record_key, get_record_values
from etcd_resize.model.plan import Clock

OWN_ZONE_ID = "Z1"
"""The ID of the zone that a fake stack uses while its setting ``HostedZoneId`` is empty."""


@dataclass
class FakeHostedZone:
    """A hosted zone whose changes reach the name server after ``pending_seconds``."""

    clock: Clock
    pending_seconds: float = 20.0
    error_code: str = ""
    """The error with which all calls fail."""
    name: str = "internal"
    """The name of the zone. Route 53 refuses a record outside it."""
    is_associated: bool = True
    """Whether the zone is private and associated with the stack's VPC."""
    is_forwarded: bool = False
    """Whether a resolver rule leads the VPC to the zone."""
    negative_ttl_seconds: float = math.inf
    allows_get_change: bool = True
    versions: list[tuple[float, dict[DnsRecordKey, DnsRecord]]] = field(default_factory=list)
    """The records after each change, with the time of that change."""
    missed_names: list[str] = field(default_factory=list)
    """The names that were looked up while the name server had no address for them."""
    _misses_expire_at: dict[str, float] = field(default_factory=dict)

    @property
    def records(self) -> dict[DnsRecordKey, DnsRecord]:
        """Return the records, including the pending changes."""
        return self.versions[-1][1] if self.versions else {}

    def contains(self, name: str) -> bool:
        """Return whether a DNS name is the zone's name, or lies below it."""
        return f".{name.rstrip('.')}".endswith(f".{self.name}")

    def read_name(self) -> str:
        _raise_aws_error(self.error_code)
        return self.name

    def list_records(self, _domain: str) -> list[DnsRecord]:
        _raise_aws_error(self.error_code)
        return [*self.records.values()]

    def change_records(self, upserts: Iterable[DnsRecord] = (), deletions: Iterable[DnsRecord] = ()) -> str:
        _raise_aws_error(self.error_code)
        records, upserts = dict(self.records), [*upserts]
        if not all(self.contains(record["Name"]) for record in upserts):
            _raise_aws_error("InvalidChangeBatch")
        for record in deletions:
            assert records.pop(get_record_key(record)) == record
        records |= {get_record_key(record): record for record in upserts}
        self.versions.append((self.clock.monotonic(), records))
        return str(len(self.versions) - 1)

    def check_empty(self) -> None:
        if self.list_records(self.name):
            raise ZoneNotEmpty("the hosted zone still has a record", "delete it")

    def is_in_sync(self, change_id: str) -> bool:
        _raise_aws_error(self.error_code if self.allows_get_change else "AccessDenied")
        return self.clock.monotonic() >= self.versions[int(change_id)][0] + self.pending_seconds

    def list_addresses(self, name: str, version: int = -1) -> set[str]:
        """Return the addresses that a name has after one of the changes."""
        records = self.versions[version][1] if self.versions else {}
        return {
            value for key in records if key[:2] == (name, "A") for value in get_record_values(records[key])
        }

    def resolve(self, name: str) -> set[str]:
        """Return the addresses of a name as a resolver does that caches each miss."""
        served = sum(at + self.pending_seconds <= self.clock.monotonic() for at, _ in self.versions)
        if not (served and self.list_addresses(name, served - 1)):
            self.missed_names.append(name)
            self._misses_expire_at[name] = self.clock.monotonic() + self.negative_ttl_seconds
        is_miss_cached = self.clock.monotonic() < self._misses_expire_at.get(name, -math.inf)
        return self.list_addresses(name, served - 1) if served and not is_miss_cached else set()

    def can_resolve(self, name: str) -> bool:
        return bool(self.resolve(name))


@dataclass
class FakeRoute53:
    """The hosted zones of an account, and the resolver of the stack's VPC."""

    clock: Clock
    zones: dict[str, FakeHostedZone] = field(default_factory=dict)
    """The zones that exist, by ID."""
    allows_listing: bool = True
    """Whether the function may list the VPC's zones. A permissions boundary can deny that."""

    def create_zone(self, zone_id: str, name: str, *, is_associated: bool = True) -> FakeHostedZone:
        """Create an empty zone, and return it."""
        self.zones[zone_id] = FakeHostedZone(self.clock, name=name, is_associated=is_associated)
        return self.zones[zone_id]

    def open_zone(self, zone_id: str) -> FakeHostedZone:
        """Return the zone with this ID. If it does not exist, every call fails with ``NoSuchHostedZone``."""
        return self.zones.get(zone_id) or FakeHostedZone(self.clock, error_code="NoSuchHostedZone")

    def list_vpc_zones(self, _vpc: str, _region: str) -> list[ZoneSummary]:
        _raise_aws_error("" if self.allows_listing else "AccessDenied")
        return [ZoneSummary(zone_id, zone.name) for zone_id, zone in self.zones.items() if zone.is_associated]

    def can_resolve(self, name: str) -> bool:
        zone = self.find_answering_zone(name)
        return bool(zone and zone.can_resolve(name))

    def resolve(self, name: str) -> set[str]:
        zone = self.find_answering_zone(name)
        return zone.resolve(name) if zone else set()

    def find_answering_zone(self, name: str) -> FakeHostedZone | None:
        """Return the most specific of the VPC's zones that contains a name. The VPC's resolver asks no other zone."""
        zones = [
            zone
            for zone in self.zones.values()
            if (zone.is_associated or zone.is_forwarded) and zone.contains(name)
        ]
        return max(zones, key=lambda zone: len(zone.name), default=None)


def _raise_aws_error(code: str) -> None:
    with translate_aws_errors("call Route 53"):
        if code:
            raise ClientError({"Error": {"Code": code, "Message": "injected"}}, "Route53")
