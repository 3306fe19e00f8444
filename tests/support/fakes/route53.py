"""Simulate a hosted zone and the VPC's resolver in memory, for unit tests."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from botocore.exceptions import ClientError

from etcd_resize.aws import translate_aws_errors
from etcd_resize.model.dns import DnsRecord, DnsRecordKey, get_record_key, get_record_values
from etcd_resize.model.plan import Clock


@dataclass
class FakeHostedZone:
    """A hosted zone whose changes reach the name server after ``pending_seconds``."""

    clock: Clock
    pending_seconds: float = 20.0
    error_code: str = ""
    """The error with which all calls fail."""
    name: str = "internal"
    """The name of the zone. Route 53 refuses a record outside it."""
    allows_get_change: bool = True
    versions: list[tuple[float, dict[DnsRecordKey, DnsRecord]]] = field(default_factory=list)
    """The records after each change, with the time of that change."""
    missed_names: list[str] = field(default_factory=list)
    """The names that were looked up while the name server had no address for them."""

    @property
    def records(self) -> dict[DnsRecordKey, DnsRecord]:
        """Return the records, including the pending changes."""
        return self.versions[-1][1] if self.versions else {}

    def list_records(self, _domain: str) -> list[DnsRecord]:
        _raise_aws_error(self.error_code)
        return [*self.records.values()]

    def change_records(self, upserts: Iterable[DnsRecord] = (), deletions: Iterable[DnsRecord] = ()) -> str:
        _raise_aws_error(self.error_code)
        records, upserts = dict(self.records), [*upserts]
        if not all(record["Name"].endswith(self.name) for record in upserts):
            _raise_aws_error("InvalidChangeBatch")
        for record in deletions:
            assert records.pop(get_record_key(record)) == record
        records |= {get_record_key(record): record for record in upserts}
        self.versions.append((self.clock.monotonic(), records))
        return str(len(self.versions) - 1)

    def is_in_sync(self, change_id: str) -> bool:
        _raise_aws_error(self.error_code if self.allows_get_change else "AccessDenied")
        return self.clock.monotonic() >= self.versions[int(change_id)][0] + self.pending_seconds

    def list_addresses(self, name: str, version: int = -1) -> set[str]:
        """Return the addresses that a name has after one of the changes."""
        records = self.versions[version][1] if self.versions else {}
        return {
            value for key in records if key[:2] == (name, "A") for value in get_record_values(records[key])
        }

    def can_resolve(self, name: str) -> bool:
        """Look a name up as a resolver does that caches each miss."""
        served = sum(at + self.pending_seconds <= self.clock.monotonic() for at, _ in self.versions)
        if not (served and self.list_addresses(name, served - 1)):
            self.missed_names.append(name)
        return name not in self.missed_names


def _raise_aws_error(code: str) -> None:
    with translate_aws_errors("call Route 53"):
        if code:
            raise ClientError({"Error": {"Code": code, "Message": "injected"}}, "Route53")
