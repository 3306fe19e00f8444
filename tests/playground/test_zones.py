"""What Route 53 refuses, and what the VPC's name server answers, according to the documentation of AWS."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.playground.client import Cloud
from tests.support.names import look_up

pytestmark = pytest.mark.stack

Record = dict[str, Any]


def zone(cloud: Cloud, name: str = "corp.internal") -> Record:
    vpcs = [{"VPCId": cloud.playground.vpc_id, "VPCRegion": "us-east-1"}]
    return {"Type": "AWS::Route53::HostedZone", "Properties": {"Name": name, "VPCs": vpcs}}


def record(name: str, *values: str, kind: str = "A", identifier: str = "") -> Record:
    several = {"MultiValueAnswer": True, "SetIdentifier": identifier} if identifier else {}
    return {"Name": name, "Type": kind, "TTL": "10", "ResourceRecords": [*values], **several}


def group(*records: Record) -> Record:
    properties = {"HostedZoneId": {"Ref": "Zone"}, "RecordSets": [*records]}
    return {"Type": "AWS::Route53::RecordSetGroup", "Properties": properties}


def template(**resources: Record) -> str:
    return json.dumps({"Resources": resources})


ONE = record("a.corp.internal", "10.0.0.1", identifier="one")


@pytest.mark.parametrize(
    ("refused", "reason"),
    [
        (record("a.corp.internal", "10.0.0.2"), "because a non multivalue answer rrset exists"),
        (record("a.corp.internal", "10.0.0.2", identifier="one"), "but it already exists"),
        (
            record("a.corp.internal", "b.corp.internal", kind="CNAME"),
            "as other RRSets exist with the same name",
        ),
        (
            record("corp.internal", "b.corp.internal", kind="CNAME"),
            "is not permitted at apex in zone corp.internal.",
        ),
        (record("a.elsewhere.internal", "10.0.0.2"), "is not permitted in zone corp.internal."),
    ],
)
def test_a_record_that_route_53_refuses_fails_the_stack(cloud: Cloud, refused: Record, reason: str) -> None:
    created = template(Zone=zone(cloud), One=group(ONE), Other={**group(refused), "DependsOn": "One"})
    assert cloud.create("records", created) == "ROLLBACK_COMPLETE"
    assert reason in cloud.playground.reason("records")
    cloud.delete("records")


def test_route_53_takes_one_change_of_a_zone_at_a_time(cloud: Cloud) -> None:
    groups = {
        f"Group{number}": group(record("a.corp.internal", f"10.0.0.{number}", identifier=str(number)))
        for number in range(1, 8)
    }
    assert cloud.create("busy-zone", template(Zone=zone(cloud), **groups)) == "ROLLBACK_COMPLETE"
    assert "PriorRequestNotComplete" in cloud.playground.reason("busy-zone")
    cloud.delete("busy-zone")


def test_a_vpc_has_one_zone_of_a_name_and_shows_it_only_with_its_dns_on(cloud: Cloud) -> None:
    other = record("a.corp.internal", "10.0.0.2", identifier="two")
    assert cloud.create("zone", template(Zone=zone(cloud), One=group(ONE))) == "CREATE_COMPLETE"
    assert cloud.create("second", template(Zone=zone(cloud, "Corp.internal"))) == "ROLLBACK_COMPLETE"
    assert "ConflictingDomainExists" in cloud.playground.reason("second")
    cloud.delete("second")
    created = template(Zone=zone(cloud), One=group(ONE), Two={**group(other), "DependsOn": "One"})
    assert cloud.update("zone", created) == "UPDATE_COMPLETE"
    if cloud.playground.in_vpc:
        assert look_up(cloud.playground, "A.corp.internal") == ["10.0.0.1", "10.0.0.2"]
        assert look_up(cloud.playground, "b.corp.internal") == []
        assert look_up(cloud.playground, "a.corp.internal", "AAAA") == []
    cloud.delete("zone")


def test_another_comment_leaves_the_zone_and_its_records(cloud: Cloud) -> None:
    def commented(words: str) -> str:
        created = zone(cloud, "Shop.internal")
        created["Properties"]["HostedZoneConfig"] = {"Comment": words}
        return template(Zone=created, One=group(record("a.shop.internal", "10.0.0.1", identifier="one")))

    assert cloud.create("comment", commented("before")) == "CREATE_COMPLETE"
    before = cloud.playground.resources("comment")
    assert cloud.update("comment", commented("after")) == "UPDATE_COMPLETE"
    assert cloud.playground.resources("comment") == before
    shown = cloud.playground.client("route53").get_hosted_zone(Id=before["Zone"])["HostedZone"]
    assert (shown["Name"], shown["Config"]["Comment"]) == ("shop.internal.", "after")
    assert shown["ResourceRecordSetCount"] == 3
    cloud.delete("comment")
