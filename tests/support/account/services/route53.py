"""Simulate the API of Route 53, over the same hosted zones that the functions of a fake stack use."""

from __future__ import annotations

from tests.support.account.services import Document, build_error
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.route53 import FakeHostedZone, FakeRoute53


class Route53Service:
    def __init__(self, clock: FakeClock) -> None:
        self.dns = FakeRoute53(clock)

    def list_hosted_zones_by_vpc(self, request: Document) -> Document:
        zones = self.dns.list_vpc_zones(request["VPCId"], request["VPCRegion"])
        return {"HostedZoneSummaries": [{"HostedZoneId": zone.id, "Name": f"{zone.name}."} for zone in zones]}

    def list_resource_record_sets(self, request: Document) -> Document:
        start = _reverse_labels(request["StartRecordName"])
        records = sorted(
            self._get_zone(request).records.values(), key=lambda record: _reverse_labels(record["Name"])
        )
        return {
            "ResourceRecordSets": [record for record in records if _reverse_labels(record["Name"]) >= start]
        }

    def change_resource_record_sets(self, request: Document) -> None:
        records: dict[str, list[Document]] = {"UPSERT": [], "DELETE": []}
        for change in request["ChangeBatch"]["Changes"]:
            records[change["Action"]].append(change["ResourceRecordSet"])
        self._get_zone(request).change_records(records["UPSERT"], records["DELETE"])

    def _get_zone(self, request: Document) -> FakeHostedZone:
        zone = self.dns.open_zone(request["HostedZoneId"])
        if zone.error_code:
            raise build_error(zone.error_code)
        return zone


def _reverse_labels(name: str) -> list[str]:
    """Return the key by which Route 53 sorts a name."""
    return name.rstrip(".").split(".")[::-1]
