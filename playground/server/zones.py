"""Route 53's private zones for CloudFormation, and what DNS says about their names.

The checks that matter to this project are as strict as on AWS. The records remain ministack's, so Route 53's API shows
them. `resolver.py` looks names up here.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Iterator
from typing import Any

from playground.server import parts
from playground.server.stack import Record

route53, ec2 = parts.route53, parts.ec2

REPLACING_PROPERTIES = {
    "AWS::Route53::HostedZone": ("Name",),
    "AWS::Route53::RecordSetGroup": ("HostedZoneId", "HostedZoneName"),
}
"""If one of these properties changes, CloudFormation replaces the resource, as its reference says."""
CHANGE_SECONDS = 0.2
"""How long Route 53 works on a change. It refuses other changes of the same zone until then."""
TRIES_SECONDS, DELETES_SECONDS = 0.5, 60.0
"""How long CloudFormation tries to write and to delete records while Route 53 is busy."""
BUSY = "The request was rejected because Route 53 was still processing a prior request."
MOST_ANSWERS = 8
"""The maximum number of multivalue records in an answer."""


_busy: dict[str, float] = {}
"""By zone: until when Route 53 works on its last change."""


def handlers() -> dict[str, Record]:
    """The handlers of each resource type, in ministack's format. Route 53's own API then refuses the same changes."""
    change = route53._change_resource_record_sets

    def change_unless_busy(zone: str, body: bytes) -> Any:
        if _is_busy(zone):
            return route53._error_response("PriorRequestNotComplete", BUSY)
        return change(zone, body)

    route53._change_resource_record_sets = change_unless_busy
    return {
        "AWS::Route53::HostedZone": {
            **parts.provisioners._RESOURCE_HANDLERS["AWS::Route53::HostedZone"],
            "create": create_zone,
            "update": update_zone,
            "delete": delete_zone,
            "update_with_logical_id": False,
        },
        "AWS::Route53::RecordSetGroup": {
            "create": create_group,
            "update": update_group,
            "delete": delete_group,
        },
    }


def create_zone(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Create a zone. Raises ValueError if one of its VPCs does not exist, or already has a zone of that name."""
    name = route53._normalise_name(properties["Name"].lower())
    vpcs = [{"VPCRegion": vpc["VPCRegion"], "VPCId": vpc["VPCId"]} for vpc in properties.get("VPCs") or []]
    for vpc in vpcs:
        if vpc["VPCId"] not in ec2._vpcs:
            raise ValueError(f"The VPC ID '{vpc['VPCId']}' does not exist (InvalidVPCId)")
        if route53._same_name_zone_with_vpc(name, vpc):
            raise ValueError(
                f"The VPC {vpc['VPCId']} in region {vpc['VPCRegion']} has already been associated with the hosted zone"
                f" with the same domain name {name} (ConflictingDomainExists)"
            )
    identity, attributes = parts.provisioners._r53_hosted_zone_create(
        logical, {**properties, "Name": name}, stack
    )
    route53._zones[identity] |= {"private": bool(vpcs), "vpcs": vpcs}
    return identity, attributes


def update_zone(physical: str, _old: Record, properties: Record, _stack: str) -> tuple[str, Record]:
    """Change the zone's comment. A new name creates a new zone, see REPLACING_PROPERTIES."""
    route53._zones[physical]["comment"] = (properties.get("HostedZoneConfig") or {}).get("Comment", "")
    return physical, {}


def delete_zone(physical: str, _properties: Record) -> None:
    """Delete a zone, if it still exists. Raises ValueError if it has records."""
    zone = route53._zones.get(physical)
    if zone is None:
        return
    if [record for record in route53._records[physical] if record["Type"] not in {"SOA", "NS"}]:
        raise ValueError(
            "The specified hosted zone contains non-required resource record sets and so cannot be deleted."
            " (HostedZoneNotEmpty)"
        )
    parts.provisioners._r53_hosted_zone_delete(physical, {})


def create_group(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Create several records in one change."""
    _change(properties["HostedZoneId"], [], _records(properties))
    return f"{stack}-{logical}-{parts.new_uuid()[:8]}", {}


def update_group(physical: str, old: Record, properties: Record, _stack: str) -> tuple[str, Record]:
    """Replace the records in one change."""
    _change(properties["HostedZoneId"], _records(old), _records(properties))
    return physical, {}


def delete_group(_physical: str, properties: Record) -> None:
    """Delete the records, if their zone still exists."""
    if properties["HostedZoneId"] in route53._zones:
        _change(properties["HostedZoneId"], _records(properties), [])


def _records(properties: Record) -> list[Record]:
    return [parts.provisioners._r53_record_set_build_rs(record) for record in properties["RecordSets"]]


def _change(zone: str, old: Iterable[Record], new: Iterable[Record]) -> None:
    """ChangeResourceRecordSets. Raises ValueError, and changes nothing, if Route 53 refuses one of the changes."""
    if zone not in route53._zones:
        raise ValueError(f"No hosted zone found with ID: {zone} (NoSuchHostedZone)")
    old, new = [*old], [*new]
    deadline = time.monotonic() + (TRIES_SECONDS if new else DELETES_SECONDS)
    while _is_busy(zone):
        if time.monotonic() > deadline:
            raise ValueError(f"{BUSY} (PriorRequestNotComplete)")
        time.sleep(CHANGE_SECONDS / 4)
    out = {route53._rs_key(record) for record in old}
    apex = route53._zones[zone]["name"]
    with route53._lock:
        records = [record for record in route53._records[zone] if route53._rs_key(record) not in out]
        for record in new:
            record["Name"] = record["Name"].lower()
            if problem := _problem(record, records, apex):
                raise ValueError(f"[{problem}] (InvalidChangeBatch)")
            records.append(record)
        route53._records[zone] = records
    time.sleep(CHANGE_SECONDS)


def _is_busy(zone: str) -> bool:
    """Whether Route 53 refuses a change of the zone now. If not, the change begins."""
    with route53._lock:
        now = time.monotonic()
        busy = _busy.get(zone, 0.0) > now
        _busy[zone] = _busy[zone] if busy else now + CHANGE_SECONDS
        return busy


def _problem(new: Record, records: list[Record], apex: str) -> str:
    """Why Route 53 refuses a new record beside the existing ones, or an empty string."""
    name, kind, identifier = new["Name"], new["Type"], new.get("SetIdentifier")
    record_set = f"RRSet with DNS name {name}, type {kind}, SetIdentifier {identifier}"
    beside = [record for record in records if record["Name"] == name]
    alike = [record for record in beside if record["Type"] == kind]
    problems = {
        f"RRSet with DNS name {name} is not permitted in zone {apex}": not f".{name}".endswith(f".{apex}"),
        "Expected exactly one of [Weight, Region, Failover, GeoLocation, or MultiValueAnswer] with SetIdentifier": (
            bool(identifier) != bool(new.get("MultiValueAnswer"))
        ),
        f"RRSet of type CNAME with DNS name {name} is not permitted at apex in zone {apex}": (
            kind == "CNAME" and name == apex
        ),
        f"{record_set} cannot be created as other RRSets exist with the same name": (
            "CNAME" in {kind, *(record["Type"] for record in beside)} and len(alike) < len(beside)
        ),
        f"Tried to create resource record set [name='{name}', type='{kind}'] but it already exists": any(
            record.get("SetIdentifier") == identifier for record in alike
        ),
        f"{record_set} cannot be created because a non multivalue answer rrset exists with the same name and type": any(
            bool(record.get("MultiValueAnswer")) != bool(identifier) for record in alike
        ),
        # AWS does not document this case, so this project must not depend on it
        f"{record_set} has the value of another one": any(
            set(record["ResourceRecords"]) & set(new["ResourceRecords"]) for record in alike
        ),
    }
    return next((problem for problem, is_so in problems.items() if is_so), "")


# ---- DNS ----


def look_up(name: str, kind: str) -> tuple[list[tuple[int, str]], bool] | None:
    """The records of a name, each with its TTL in seconds, and whether the name has records of any type.

    None if no zone contains the name. A private zone only works in a VPC that has both DNS attributes enabled
    (https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/hosted-zone-private-considerations.html).
    """
    matching = [(apex, records) for apex, records in _zones() if f".{name}".endswith(f".{apex}")]
    if not matching:
        return None
    longest = max(len(apex) for apex, _ in matching)  # only the most specific zone answers
    zones = [records for apex, records in matching if len(apex) == longest]
    named = [record for records in zones for record in records if record["Name"] == name]
    answers = [
        (int(record["TTL"]), value)
        for record in named
        if record["Type"] == kind
        for value in record["ResourceRecords"]
    ]
    return random.sample(answers, min(len(answers), MOST_ANSWERS)), bool(named)


def _zones() -> Iterator[tuple[str, list[Record]]]:
    """The zones of all accounts with their records, because a DNS query names no account."""
    for key, zone in list(route53._zones._data.items()):
        vpcs = [_vpc(vpc["VPCId"]) for vpc in zone.get("vpcs", [])]
        if any(vpc.get("EnableDnsSupport", True) and vpc.get("EnableDnsHostnames") for vpc in vpcs):
            yield zone["name"], route53._records._data.get(key, [])


def _vpc(identity: str) -> dict[str, Any]:
    return next((vpc for key, vpc in list(ec2._vpcs._data.items()) if key[-1] == identity), {})
