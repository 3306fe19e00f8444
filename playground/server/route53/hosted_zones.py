"""Implement Route 53 private hosted zones for CloudFormation, and look up names in them.

The checks that matter to this project are as strict as on AWS. The records stay in ministack, so the Route 53 API
returns them. `resolver.py` uses this module to answer DNS queries.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from playground.server import internals
from playground.server.internals import Record
from playground.server.route53.slow_dns import Answer, Propagation

route53, ec2 = internals.route53, internals.ec2

REPLACING_PROPERTIES = {
    "AWS::Route53::HostedZone": ("Name",),
    "AWS::Route53::RecordSetGroup": ("HostedZoneId", "HostedZoneName"),
}
"""The properties whose change makes CloudFormation replace the resource, according to its reference."""
CHANGE_DURATION_SECONDS = 0.2
"""How long Route 53 takes to process a change. During this time, it rejects other changes to the same zone."""
WRITE_RETRY_SECONDS, DELETE_RETRY_SECONDS = 0.5, 60.0
"""How long CloudFormation retries writing and deleting records, respectively, while Route 53 is busy."""
BUSY_MESSAGE = "The request was rejected because Route 53 was still processing a prior request."
OUTSIDE_ZONE_MESSAGE = "RRSet with DNS name {name} is not permitted in zone {apex}"
MAX_MULTIVALUE_ANSWERS = 8
"""The maximum number of multivalue records in one DNS response."""


_busy_until: dict[str, float] = {}
"""The time at which Route 53 finishes the latest change, by zone ID."""


def patch_route53_api(propagation: Propagation) -> None:
    """Make Route 53's API as strict as on AWS, and report a change as pending until it is served.

    A change is rejected while the zone is busy, and if it has a name outside the zone.
    """
    change_records, new_change, get_change = (
        route53._change_resource_record_sets,
        route53._new_change,
        route53._get_change,
    )

    def validate_and_change_records(zone: str, body: bytes) -> Any:
        if problem := _find_name_outside_zone(zone, body):
            return route53._error_response("InvalidChangeBatch", f"[{problem}]")
        if _is_zone_busy_else_mark_busy(zone):
            return route53._error_response("PriorRequestNotComplete", BUSY_MESSAGE)
        propagation.begin_change(zone, route53._records.get(zone, []))
        return change_records(zone, body)

    def new_change_with_deadline(comment: str = "") -> Record:
        change: Record = new_change(comment)
        change["deadline"] = propagation.compute_deadline()
        return change

    def get_change_with_status(change_id: str) -> Any:
        if change := route53._changes.get(change_id):
            change["status"] = "PENDING" if propagation.is_pending(change["deadline"]) else "INSYNC"
        return get_change(change_id)

    route53._change_resource_record_sets = validate_and_change_records
    route53._new_change = new_change_with_deadline
    route53._get_change = get_change_with_status


def _find_name_outside_zone(zone: str, body: bytes) -> str:
    """Return Route 53's error message if a change batch has a name outside the zone, or otherwise an empty string.

    An unknown zone and a malformed body are left to ministack, which rejects them.
    """
    request = route53._parse_body(body)
    if request is None or zone not in route53._zones:
        return ""
    apex = route53._zones[zone]["name"].lower()
    for element in request.iterfind(".//{*}ResourceRecordSet/{*}Name"):
        name = route53._normalise_name((element.text or "").lower())
        if name and not _is_name_in_zone(name, apex):
            return OUTSIDE_ZONE_MESSAGE.format(name=name, apex=apex)
    return ""


def _is_name_in_zone(name: str, apex: str) -> bool:
    return f".{name}".endswith(f".{apex}")


def build_handlers(propagation: Propagation) -> dict[str, Record]:
    """Return the CloudFormation handlers for hosted zones and record set groups, keyed by resource type."""
    return {
        "AWS::Route53::HostedZone": {
            **internals.provisioners._RESOURCE_HANDLERS["AWS::Route53::HostedZone"],
            "create": create_zone,
            "update": update_zone_comment,
            "delete": delete_zone,
            "update_with_logical_id": False,
        },
        "AWS::Route53::RecordSetGroup": {
            "create": partial(create_record_set_group, propagation),
            "update": partial(update_record_set_group, propagation),
            "delete": partial(delete_record_set_group, propagation),
        },
    }


def create_zone(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Create a hosted zone, or raise ValueError if a VPC is missing or already has a zone of that name."""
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
    zone_id, attributes = internals.provisioners._r53_hosted_zone_create(
        logical, {**properties, "Name": name}, stack
    )
    route53._zones[zone_id] |= {"private": bool(vpcs), "vpcs": vpcs}
    return zone_id, attributes


def update_zone_comment(physical: str, _old: Record, properties: Record, _stack: str) -> tuple[str, Record]:
    """Update a hosted zone's comment. A new name replaces the zone instead (see REPLACING_PROPERTIES)."""
    route53._zones[physical]["comment"] = (properties.get("HostedZoneConfig") or {}).get("Comment", "")
    return physical, {}


def delete_zone(physical: str, _properties: Record) -> None:
    """Delete a hosted zone if it still exists, or raise ValueError if it still contains records."""
    zone = route53._zones.get(physical)
    if zone is None:
        return
    if [record for record in route53._records[physical] if record["Type"] not in {"SOA", "NS"}]:
        raise ValueError(
            "The specified hosted zone contains non-required resource record sets and so cannot be deleted."
            " (HostedZoneNotEmpty)"
        )
    internals.provisioners._r53_hosted_zone_delete(physical, {})


def create_record_set_group(
    propagation: Propagation, logical: str, properties: Record, stack: str
) -> tuple[str, Record]:
    """Create the records of a RecordSetGroup in one change."""
    _change_record_sets(propagation, properties["HostedZoneId"], [], _build_record_sets(properties))
    return f"{stack}-{logical}-{internals.new_uuid()[:8]}", {}


def update_record_set_group(
    propagation: Propagation, physical: str, old: Record, properties: Record, _stack: str
) -> tuple[str, Record]:
    """Replace the records of a RecordSetGroup in one change."""
    _change_record_sets(
        propagation, properties["HostedZoneId"], _build_record_sets(old), _build_record_sets(properties)
    )
    return physical, {}


def delete_record_set_group(propagation: Propagation, _physical_id: str, properties: Record) -> None:
    """Delete the records of a RecordSetGroup, if their zone still exists."""
    if properties["HostedZoneId"] in route53._zones:
        _change_record_sets(propagation, properties["HostedZoneId"], _build_record_sets(properties), [])


def _build_record_sets(properties: Record) -> list[Record]:
    return [internals.provisioners._r53_record_set_build_rs(record) for record in properties["RecordSets"]]


def _change_record_sets(
    propagation: Propagation, zone: str, old_records: Iterable[Record], new_records: Iterable[Record]
) -> None:
    """Replace the old records with the new ones atomically, and wait until the change is in sync.

    If Route 53 would reject any part of the change, raise ValueError and change nothing.
    """
    if zone not in route53._zones:
        raise ValueError(f"No hosted zone found with ID: {zone} (NoSuchHostedZone)")
    old_records, new_records = [*old_records], [*new_records]
    deadline = time.monotonic() + (WRITE_RETRY_SECONDS if new_records else DELETE_RETRY_SECONDS)
    while _is_zone_busy_else_mark_busy(zone):
        if time.monotonic() > deadline:
            raise ValueError(f"{BUSY_MESSAGE} (PriorRequestNotComplete)")
        time.sleep(CHANGE_DURATION_SECONDS / 4)
    removed_keys = {route53._rs_key(record) for record in old_records}
    apex = route53._zones[zone]["name"]
    with route53._lock:
        records = [record for record in route53._records[zone] if route53._rs_key(record) not in removed_keys]
        for record in new_records:
            record["Name"] = record["Name"].lower()
            if problem := _find_record_rejection_reason(record, records, apex):
                raise ValueError(f"[{problem}] (InvalidChangeBatch)")
            records.append(record)
        in_sync_at = propagation.begin_change(zone, route53._records[zone])
        route53._records[zone] = records
    time.sleep(CHANGE_DURATION_SECONDS)
    while propagation.is_pending(in_sync_at):
        time.sleep(CHANGE_DURATION_SECONDS)


def _is_zone_busy_else_mark_busy(zone: str) -> bool:
    """Return True if the zone is busy with another change. Otherwise, mark it as busy and return False."""
    with route53._lock:
        now = time.monotonic()
        busy = _busy_until.get(zone, 0.0) > now
        _busy_until[zone] = _busy_until[zone] if busy else now + CHANGE_DURATION_SECONDS
        return busy


def _find_record_rejection_reason(new_record: Record, records: list[Record], apex: str) -> str:
    """Return the error message with which Route 53 would reject a new record, or an empty string if it is valid.

    `records` are the existing records of the zone, and `apex` is the zone's name.
    """
    name, record_type, identifier = new_record["Name"], new_record["Type"], new_record.get("SetIdentifier")
    record_set = f"RRSet with DNS name {name}, type {record_type}, SetIdentifier {identifier}"
    same_name = [record for record in records if record["Name"] == name]
    same_name_and_type = [record for record in same_name if record["Type"] == record_type]
    problems = {
        OUTSIDE_ZONE_MESSAGE.format(name=name, apex=apex): not _is_name_in_zone(name, apex),
        "Expected exactly one of [Weight, Region, Failover, GeoLocation, or MultiValueAnswer] with SetIdentifier": (
            bool(identifier) != bool(new_record.get("MultiValueAnswer"))
        ),
        f"RRSet of type CNAME with DNS name {name} is not permitted at apex in zone {apex}": (
            record_type == "CNAME" and name == apex
        ),
        f"{record_set} cannot be created as other RRSets exist with the same name": (
            "CNAME" in {record_type, *(record["Type"] for record in same_name)}
            and len(same_name_and_type) < len(same_name)
        ),
        f"Tried to create resource record set [name='{name}', type='{record_type}'] but it already exists": any(
            record.get("SetIdentifier") == identifier for record in same_name_and_type
        ),
        f"{record_set} cannot be created because a non multivalue answer rrset exists with the same name and type": any(
            bool(record.get("MultiValueAnswer")) != bool(identifier) for record in same_name_and_type
        ),
        # AWS does not document this case, so this project must not depend on it.
        f"{record_set} has the value of another one": any(
            set(record["ResourceRecords"]) & set(new_record["ResourceRecords"])
            for record in same_name_and_type
        ),
    }
    return next((problem for problem, applies in problems.items() if applies), "")


# ---- DNS ----


def look_up(propagation: Propagation, name: str, record_type: str) -> Answer | None:
    """Look up a DNS name in the private hosted zones, without their pending changes.

    The answer has at most eight values, which are chosen at random.
    Return None if no zone contains the name. A private zone works only in a VPC that has both DNS attributes
    enabled (https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/hosted-zone-private-considerations.html).
    """
    matching = [(apex, records) for apex, records in _zones(propagation) if _is_name_in_zone(name, apex)]
    if not matching:
        return None
    longest = max(len(apex) for apex, _ in matching)  # Only the most specific zone answers.
    zones = [records for apex, records in matching if len(apex) == longest]
    name_records = [record for records in zones for record in records if record["Name"] == name]
    matches = [record for record in name_records if record["Type"] == record_type]
    if not matches:
        return Answer((), _get_negative_ttl(zones[0]), name_exists=bool(name_records))
    values = [value for record in matches for value in record["ResourceRecords"]]
    return Answer(
        tuple(random.sample(values, min(len(values), MAX_MULTIVALUE_ANSWERS))),
        min(int(record["TTL"]) for record in matches),
    )


def _get_negative_ttl(records: list[Record]) -> int:
    """Return how long a miss may be cached: the SOA record's TTL or its last field, whichever is less (RFC 2308)."""
    return min(
        (
            min(int(record["TTL"]), int(record["ResourceRecords"][0].split()[-1]))
            for record in records
            if record["Type"] == "SOA"
        ),
        default=0,
    )


def _zones(propagation: Propagation) -> Iterator[tuple[str, list[Record]]]:
    """Yield the name and the records of every resolvable private zone.

    The zones of all accounts are included, because a DNS query does not identify an account.
    """
    for key, zone in list(route53._zones._data.items()):
        vpcs = [_find_vpc(vpc["VPCId"]) for vpc in zone.get("vpcs", [])]
        if any(vpc.get("EnableDnsSupport", True) and vpc.get("EnableDnsHostnames") for vpc in vpcs):
            yield (
                zone["name"],
                propagation.get_served_records(zone["id"], route53._records._data.get(key, [])),
            )


def _find_vpc(vpc_id: str) -> dict[str, Any]:
    """Return the record of a VPC in any account, or an empty dictionary if it does not exist."""
    return next((vpc for key, vpc in list(ec2._vpcs._data.items()) if key[-1] == vpc_id), {})


def install_hosted_zones(propagation: Propagation) -> None:
    """Add support for Route 53 private hosted zones to CloudFormation."""
    patch_route53_api(propagation)
    internals.provisioners._RESOURCE_HANDLERS.update(build_handlers(propagation))
    internals.provisioners._REPLACING_PROPERTIES.update(REPLACING_PROPERTIES)
