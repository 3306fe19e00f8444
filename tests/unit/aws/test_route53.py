"""Test the calls to Route 53 against botocore's model of the API."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from botocore.stub import Stubber

from etcd_resize.aws.route53 import HostedZone
from etcd_resize.engine.dns.removal import delete_member_records
from etcd_resize.model.dns import DnsRecord, MemberNames
from etcd_resize.planning.network.dns import build_dns_records

DOMAIN = "etcd.internal"
MEMBER = MemberNames("Z1", DOMAIN, "etcd-2", "blue", "10.0.0.2")
RECORDS = build_dns_records(MEMBER, tls=True)
ALIAS = {
    "Name": DOMAIN,
    "Type": "A",
    "SetIdentifier": "own",
    "AliasTarget": {"DNSName": "lb.test.", "HostedZoneId": "Z2", "EvaluateTargetHealth": False},
}
PENDING_CHANGE = {"ChangeInfo": {"Id": "/change/C1", "Status": "PENDING", "SubmittedAt": datetime.now(UTC)}}


@pytest.fixture
def zone() -> HostedZone:
    return HostedZone("Z1")


@pytest.fixture
def route53(zone: HostedZone) -> Iterator[Stubber]:
    with Stubber(zone._route53) as stubber:
        yield stubber
        stubber.assert_no_pending_responses()


def expect_listing(route53: Stubber, records: Sequence[DnsRecord], next_name: str = "") -> None:
    page = {"ResourceRecordSets": [*records], "IsTruncated": bool(next_name), "MaxItems": "300"}
    following = {"NextRecordName": next_name, "NextRecordType": "A"} if next_name else {}
    route53.add_response("list_resource_record_sets", page | following)


def test_listing_follows_the_pages_and_ends_at_another_domain(zone: HostedZone, route53: Stubber) -> None:
    expect_listing(route53, RECORDS[:2], "more")
    expect_listing(route53, [*RECORDS[2:], {**ALIAS, "Name": "other-etcd.internal."}], "even more")
    assert zone.list_records(DOMAIN) == RECORDS


def test_alias_records_in_the_users_zone_are_ignored(zone: HostedZone, route53: Stubber) -> None:
    expect_listing(route53, [ALIAS, *RECORDS])
    assert zone.list_member_names_by_address(DOMAIN) == {"10.0.0.2": "etcd-2"}


def test_only_the_remaining_records_of_a_member_are_deleted(zone: HostedZone, route53: Stubber) -> None:
    expect_listing(route53, [ALIAS, RECORDS[0]])
    batch = {"Changes": [{"Action": "DELETE", "ResourceRecordSet": RECORDS[0]}]}
    route53.add_response(
        "change_resource_record_sets", PENDING_CHANGE, {"HostedZoneId": "Z1", "ChangeBatch": batch}
    )
    delete_member_records(zone, [MEMBER], tls=True)


@pytest.mark.parametrize(
    "existing",
    [[], build_dns_records(replace(MEMBER, address="10.0.0.9"), tls=True)],
    ids=["withdrawn", "overwritten by a successor, whose SRV records have the same values"],
)
def test_deletion_changes_nothing_if_the_records_are_no_longer_the_members(
    zone: HostedZone, route53: Stubber, existing: list[DnsRecord]
) -> None:
    expect_listing(route53, existing)
    delete_member_records(zone, [MEMBER], tls=True)


def test_deletion_succeeds_if_the_zone_is_gone(zone: HostedZone, route53: Stubber) -> None:
    route53.add_client_error("list_resource_record_sets", "NoSuchHostedZone")
    delete_member_records(zone, [MEMBER], tls=True)


@pytest.mark.parametrize("ttl", [900, 10, 5])
def test_negative_ttl_is_lowered_in_a_change_of_its_own_and_never_raised(
    zone: HostedZone, route53: Stubber, ttl: int
) -> None:
    value = "ns-1536.awsdns-00.co.uk. awsdns-hostmaster.amazon.com. 1 7200 900 1209600 86400"
    soa = {"Name": f"{DOMAIN}.", "Type": "SOA", "TTL": ttl, "ResourceRecords": [{"Value": value}]}
    expect_listing(route53, [RECORDS[1], soa], "more")
    if ttl > 10:
        batch = {"Changes": [{"Action": "UPSERT", "ResourceRecordSet": {**soa, "TTL": 10}}]}
        route53.add_response(
            "change_resource_record_sets", PENDING_CHANGE, {"HostedZoneId": "Z1", "ChangeBatch": batch}
        )
    zone.limit_negative_ttl(10)


def test_pending_change_is_not_in_sync(zone: HostedZone, route53: Stubber) -> None:
    route53.add_response("change_resource_record_sets", PENDING_CHANGE)
    route53.add_response("get_change", PENDING_CHANGE)
    assert not zone.is_in_sync(zone.change_records(RECORDS))
