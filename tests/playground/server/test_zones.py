"""Test what Route 53 refuses and what the VPC's resolver returns, according to the AWS documentation."""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack
from typing import Any

import dns.message
import pytest

from etcd_resize.aws.queries import build_change_batch
from playground.host.waiting import wait_until
from tests.playground.stack_client import StackClient
from tests.support.stacks.dns_lookup import resolve_records

pytestmark = [pytest.mark.long, pytest.mark.stack]

Record = dict[str, Any]


def build_hosted_zone(cloud: StackClient, name: str = "corp.internal") -> Record:
    vpcs = [{"VPCId": cloud.playground.vpc_id, "VPCRegion": "us-east-1"}]
    return {"Type": "AWS::Route53::HostedZone", "Properties": {"Name": name, "VPCs": vpcs}}


def build_record(name: str, *values: str, record_type: str = "A", identifier: str = "") -> Record:
    multivalue = {"MultiValueAnswer": True, "SetIdentifier": identifier} if identifier else {}
    return {"Name": name, "Type": record_type, "TTL": "10", "ResourceRecords": [*values], **multivalue}


def build_record_set_group(*records: Record) -> Record:
    properties = {"HostedZoneId": {"Ref": "Zone"}, "RecordSets": [*records]}
    return {"Type": "AWS::Route53::RecordSetGroup", "Properties": properties}


def build_template(**resources: Record) -> str:
    return json.dumps({"Resources": resources})


MULTIVALUE_RECORD = build_record("a.corp.internal", "10.0.0.1", identifier="one")


@pytest.mark.parametrize(
    ("refused", "reason"),
    [
        (build_record("a.corp.internal", "10.0.0.2"), "because a non multivalue answer rrset exists"),
        (build_record("a.corp.internal", "10.0.0.2", identifier="one"), "but it already exists"),
        (
            build_record("a.corp.internal", "b.corp.internal", record_type="CNAME"),
            "as other RRSets exist with the same name",
        ),
        (
            build_record("corp.internal", "b.corp.internal", record_type="CNAME"),
            "is not permitted at apex in zone corp.internal.",
        ),
        (build_record("a.elsewhere.internal", "10.0.0.2"), "is not permitted in zone corp.internal."),
    ],
)
def test_a_record_that_route_53_refuses_fails_the_stack(
    cloud: StackClient, refused: Record, reason: str
) -> None:
    created = build_template(
        Zone=build_hosted_zone(cloud),
        One=build_record_set_group(MULTIVALUE_RECORD),
        Other={**build_record_set_group(refused), "DependsOn": "One"},
    )
    assert cloud.create("records", created) == "ROLLBACK_COMPLETE"
    assert reason in cloud.playground.get_failure_reason("records")
    cloud.delete("records")


def test_api_refuses_a_whole_batch_that_has_a_name_outside_the_zone(cloud: StackClient) -> None:
    template = build_template(Zone=build_hosted_zone(cloud, "api.internal"))
    assert cloud.create("outside", template) == "CREATE_COMPLETE"
    route53, zone = cloud.playground.client("route53"), cloud.playground.get_physical_ids("outside")["Zone"]
    records = [
        {"Name": name, "Type": "A", "TTL": 10, "ResourceRecords": [{"Value": "10.0.0.1"}]}
        for name in ("a.API.internal", "myapi.internal")
    ]
    message = r"RRSet with DNS name myapi\.internal\. is not permitted in zone api\.internal\."
    with pytest.raises(route53.exceptions.InvalidChangeBatch, match=message):
        route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch=build_change_batch(records, []))
    remaining = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    assert {record["Type"] for record in remaining} == {"NS", "SOA"}
    cloud.delete("outside")


def test_route_53_refuses_concurrent_changes_to_a_zone(cloud: StackClient) -> None:
    groups = {
        f"Group{number}": build_record_set_group(
            build_record("a.corp.internal", f"10.0.0.{number}", identifier=str(number))
        )
        for number in range(1, 8)
    }
    assert (
        cloud.create("busy-zone", build_template(Zone=build_hosted_zone(cloud), **groups))
        == "ROLLBACK_COMPLETE"
    )
    assert "PriorRequestNotComplete" in cloud.playground.get_failure_reason("busy-zone")
    cloud.delete("busy-zone")


def test_zone_name_is_unique_per_vpc_and_its_records_resolve(cloud: StackClient) -> None:
    other = build_record("a.corp.internal", "10.0.0.2", identifier="two")
    assert (
        cloud.create(
            "zone",
            build_template(Zone=build_hosted_zone(cloud), One=build_record_set_group(MULTIVALUE_RECORD)),
        )
        == "CREATE_COMPLETE"
    )
    assert (
        cloud.create("second", build_template(Zone=build_hosted_zone(cloud, "Corp.internal")))
        == "ROLLBACK_COMPLETE"
    )
    assert "ConflictingDomainExists" in cloud.playground.get_failure_reason("second")
    cloud.delete("second")
    created = build_template(
        Zone=build_hosted_zone(cloud),
        One=build_record_set_group(MULTIVALUE_RECORD),
        Two={**build_record_set_group(other), "DependsOn": "One"},
    )
    assert cloud.update("zone", created) == "UPDATE_COMPLETE"
    if cloud.playground.in_vpc_prefix:
        assert resolve_records(cloud.playground, "A.corp.internal") == ["10.0.0.1", "10.0.0.2"]
        assert resolve_records(cloud.playground, "b.corp.internal") == []
        assert resolve_records(cloud.playground, "a.corp.internal", "AAAA") == []
    cloud.delete("zone")


def test_changed_comment_keeps_the_zone_and_its_records(cloud: StackClient) -> None:
    def build_template_with_comment(comment: str) -> str:
        zone_resource = build_hosted_zone(cloud, "Shop.internal")
        zone_resource["Properties"]["HostedZoneConfig"] = {"Comment": comment}
        return build_template(
            Zone=zone_resource,
            One=build_record_set_group(build_record("a.shop.internal", "10.0.0.1", identifier="one")),
        )

    assert cloud.create("comment", build_template_with_comment("before")) == "CREATE_COMPLETE"
    before = cloud.playground.get_physical_ids("comment")
    assert cloud.update("comment", build_template_with_comment("after")) == "UPDATE_COMPLETE"
    assert cloud.playground.get_physical_ids("comment") == before
    hosted_zone = cloud.playground.client("route53").get_hosted_zone(Id=before["Zone"])["HostedZone"]
    assert (hosted_zone["Name"], hosted_zone["Config"]["Comment"]) == ("shop.internal.", "after")
    assert hosted_zone["ResourceRecordSetCount"] == 3
    cloud.delete("comment")


def test_slow_dns_keeps_a_change_pending_and_caches_a_miss(cloud: StackClient) -> None:
    playground, route53 = cloud.playground, cloud.playground.client("route53")
    template = build_template(Zone=build_hosted_zone(cloud, "slow.internal"))
    assert cloud.create("slow", template) == "CREATE_COMPLETE"
    zone = playground.get_physical_ids("slow")["Zone"]
    record_sets = [
        {"Name": f"{name}.slow.internal", "Type": "A", "TTL": 10, "ResourceRecords": [{"Value": "10.0.0.1"}]}
        for name in ("early", "late")
    ]

    def change_records(action: str) -> str:
        batch = {"Changes": [{"Action": action, "ResourceRecordSet": record} for record in record_sets]}
        return str(
            route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch=batch)["ChangeInfo"]["Id"]
        )

    def get_status(change: str) -> str:
        return str(route53.get_change(Id=change)["ChangeInfo"]["Status"])

    control_file = playground.control_dir / "slow-dns"
    control_file.write_text("3\n", encoding="utf-8")
    try:
        change = change_records("CREATE")
        if playground.in_vpc_prefix:
            assert resolve_records(playground, "early.slow.internal") == []
        assert [get_status(change), get_status(change)] == ["PENDING", "PENDING"]
        wait_until(lambda: get_status(change) == "INSYNC", "the change is in sync")
        if playground.in_vpc_prefix:
            assert resolve_records(playground, "early.slow.internal") == [], "The miss is cached."
            assert resolve_records(playground, "late.slow.internal") == ["10.0.0.1"]
    finally:
        control_file.unlink()
    if playground.in_vpc_prefix:
        assert resolve_records(playground, "early.slow.internal") == ["10.0.0.1"]
    assert get_status(change_records("DELETE")) == "INSYNC"
    cloud.delete("slow")


def test_every_query_is_answered_when_many_clients_reconnect_at_once(cloud: StackClient) -> None:
    if not cloud.playground.in_vpc_prefix:
        pytest.skip("only root can start the VPC's name server")
    query = dns.message.make_query("etcd-1.etcd.internal", "A")
    message, queries_per_client = query.to_wire(), 100
    with ExitStack() as cleanup:
        clients = [cleanup.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(20)]
        for client in clients * queries_per_client:
            client.sendto(message, (f"{cloud.playground.network}.0.2", 53))
        for client in clients * queries_per_client:
            client.settimeout(20)
            assert query.is_response(dns.message.from_wire(client.recv(512)))
