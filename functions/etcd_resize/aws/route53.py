"""Wrap the API of Route 53 for the hosted zone that has the members' records."""

from __future__ import annotations

from collections.abc import Iterable

from botocore.config import Config

from etcd_resize.aws import (
    CLIENT_CONFIG,
    create_client,
    get_error_code,
    lazy_client,
    paginate,
    translate_aws_errors,
)
from etcd_resize.aws.queries import (
    ZONE_NOT_FOUND_CODE,
    build_change_batch,
    list_domain_records,
    list_private_zones,
)
from etcd_resize.errors import RETRY_LATER_REMEDY, Refused
from etcd_resize.model.dns import DnsRecord, ZoneSummary, get_record_key, get_record_values

_CLIENT_CONFIG = CLIENT_CONFIG.merge(Config(read_timeout=5))
"""The timeout is short, because an outage of Route 53 must not hold up a change of the membership."""


def list_vpc_zones(vpc: str, region: str) -> list[ZoneSummary]:
    """Return the private hosted zones that are associated with a VPC. Raise Refused if the call fails."""
    with translate_aws_errors(f"list the hosted zones of {vpc}"):
        return list_private_zones(create_client("route53", _CLIENT_CONFIG), vpc, region)


class ZoneNotEmpty(Refused):
    """A hosted zone has records that keep it from being deleted."""


class HostedZone:
    """A Route 53 hosted zone. Every method raises Refused if a call fails.

    Route 53 accepts one change of a zone at a time, and rejects other changes for a moment.
    """

    _route53 = lazy_client("route53", _CLIENT_CONFIG, fail_fast=True)

    def __init__(self, zone_id: str) -> None:
        self._id = zone_id

    def list_records(self, domain: str) -> list[DnsRecord]:
        """Return the records of a domain and of the names below it."""
        with translate_aws_errors(f"list the records in the hosted zone {self._id}"):
            return list_domain_records(self._route53, self._id, domain)

    def change_records(self, upserts: Iterable[DnsRecord] = (), deletions: Iterable[DnsRecord] = ()) -> str:
        """Create or replace some records and delete others atomically, and return the ID of the change."""
        with translate_aws_errors(f"change the records in the hosted zone {self._id}"):
            response = self._route53.change_resource_record_sets(
                HostedZoneId=self._id, ChangeBatch=build_change_batch(upserts, deletions)
            )
        return str(response["ChangeInfo"]["Id"])

    def is_in_sync(self, change_id: str) -> bool:
        """Return whether a change has reached all name servers."""
        with translate_aws_errors(f"look up a change of the hosted zone {self._id}"):
            return bool(self._route53.get_change(Id=change_id)["ChangeInfo"]["Status"] == "INSYNC")

    def read_name(self) -> str:
        """Return the name of the zone."""
        return get_record_key(self._read_soa_record())[0]

    def limit_negative_ttl(self, seconds: int) -> None:
        """Make resolvers cache a missing name for at most this long, by lowering the SOA record's TTL (RFC 2308)."""
        record = self._read_soa_record()
        if record["TTL"] > seconds:
            self.change_records([{**record, "TTL": seconds}])

    def _read_soa_record(self) -> DnsRecord:
        """Return the zone's SOA record. Route 53 lists the records of the zone's own name first."""
        with translate_aws_errors(f"list the records in the hosted zone {self._id}"):
            for record in paginate(
                self._route53, "list_resource_record_sets", "ResourceRecordSets", HostedZoneId=self._id
            ):
                if record["Type"] == "SOA":
                    return dict(record)
        raise Refused(f"Route 53 lists no SOA record in the hosted zone {self._id}", RETRY_LATER_REMEDY)

    def list_member_names_by_address(self, domain: str) -> dict[str, str]:
        """Return a mapping from IP address to member name, read from the zone's A records for ``domain``."""
        return {
            address: record["SetIdentifier"].rpartition("-")[0]
            for record in self.list_records(domain)
            if get_record_key(record)[:2] == (domain, "A") and "SetIdentifier" in record
            for address in get_record_values(record)
        }

    def check_empty(self) -> None:
        """Raise ZoneNotEmpty if the zone has records other than its own NS and SOA records."""
        try:
            with translate_aws_errors(f"list the records in the hosted zone {self._id}"):
                records = self._route53.list_resource_record_sets(HostedZoneId=self._id)["ResourceRecordSets"]
        except Refused as error:
            if get_error_code(error) == ZONE_NOT_FOUND_CODE:
                return
            raise
        if names := [record["Name"] for record in records if record["Type"] not in {"NS", "SOA"}]:
            raise ZoneNotEmpty(f"the hosted zone {self._id} still has the record {names[0]}", "delete it")
