"""The default VPC of the account, and EC2's API actions about networks.

This changes ministack's own default VPC, because ministack puts each subnet without a VPC there.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path

from playground.server import limits, parts

ec2 = parts.ec2
Parameters = dict[str, list[str]]
Answer = tuple[int, dict[str, str], bytes]

ZONES = "cab"
"""The last letters of the zones' names, in the order of the zones' IDs. On AWS, each account has its own order."""
TYPES = ("t4g.small", "t4g.medium", "t3.small")
"""The instance types in an answer if the request names none."""


def create(prefix: str, first: int, file: Path) -> None:
    """Set up the VPC <prefix>.0.0/16 with three subnets from <prefix>.<first>.0/24 on, and write their IDs to a file.

    Unlike the VPC of a new account, it has an S3 endpoint. So the stacks of a test can be created at the same time.
    """
    ec2._ensure_defaults_initialized()
    vpc = ec2._vpcs[ec2._DEFAULT_VPC_ID]
    vpc |= {"CidrBlock": f"{prefix}.0.0/16", "EnableDnsSupport": True, "EnableDnsHostnames": True}
    subnets = [subnet for subnet in ec2._subnets.values() if subnet["VpcId"] == vpc["VpcId"]]
    for number, subnet in enumerate(subnets, first):
        zone = zone_id(subnet["AvailabilityZone"])
        subnet |= {"CidrBlock": f"{prefix}.{number}.0/24", "AvailabilityZoneId": zone}
        subnet["AvailableIpAddressCount"] = 251
    table = ec2._route_tables[vpc["MainRouteTableId"]]
    table["Routes"][0]["DestinationCidrBlock"] = vpc["CidrBlock"]
    table["Routes"].append(
        {
            "DestinationCidrBlock": "0.0.0.0/0",
            "GatewayId": ec2._DEFAULT_IGW_ID,
            "State": "active",
            "Origin": "CreateRoute",
        }
    )
    service = f"com.amazonaws.{parts.get_region()}.s3"
    ec2._create_vpc_endpoint({"ServiceName": [service], "RouteTableId.1": [table["RouteTableId"]]})
    identities = {
        "vpc": vpc["VpcId"],
        "subnets": [subnet["SubnetId"] for subnet in subnets],
        "route_table": table["RouteTableId"],
    }
    file.write_text(json.dumps(identities), encoding="utf-8")


def zone_id(zone: str) -> str:
    """The ID of the zone with this name."""
    return f"{ec2._az_id_prefix(zone[:-1])}-az{ZONES.index(zone[-1]) + 1}"


def actions(
    before: dict[str, Callable[[Parameters], Answer]], control: Path
) -> dict[str, Callable[[Parameters], Answer]]:
    """The API actions that replace ministack's own, which are in `before`. `control` is the folder of the orders."""

    def describe_subnets(parameters: Parameters) -> Answer:
        """DescribeSubnets, also with the filter `availability-zone-id`."""
        zones = ec2._parse_filters(parameters).get("availability-zone-id")
        if zones is None:
            return before["DescribeSubnets"](parameters)
        identities = ec2._parse_member_list(parameters, "SubnetId") or list(ec2._subnets)
        there = [
            subnet
            for subnet in identities
            if ec2._subnets.get(subnet, {}).get("AvailabilityZoneId", zones[0]) in zones
        ]
        if not there:
            return _answer("DescribeSubnetsResponse", "<subnetSet/>")
        return before["DescribeSubnets"](
            parameters | {f"SubnetId.{n}": [subnet] for n, subnet in enumerate(there, 1)}
        )

    def describe_offerings(parameters: Parameters) -> Answer:
        """Every zone offers every instance type, except for the lines of the order `not-offered`."""
        kind = parameters.get("LocationType", ["region"])[0]
        filters = ec2._parse_filters(parameters)
        lacking = limits.lines(control, "not-offered")
        region = parts.get_region()
        offering_items = ""
        for zone in (f"{region}{letter}" for letter in sorted(ZONES)):
            place = {"availability-zone": zone, "availability-zone-id": zone_id(zone)}.get(kind, region)
            for instance_type in filters.get("instance-type", TYPES):
                offering = (
                    f"<item><instanceType>{instance_type}</instanceType><locationType>{kind}</locationType>"
                    f"<location>{place}</location></item>"
                )
                is_selected = any(fnmatchcase(place, pattern) for pattern in filters.get("location", ["*"]))
                if (
                    is_selected
                    and f"{instance_type} {zone}" not in lacking
                    and offering not in offering_items
                ):
                    offering_items += offering
        offerings = f"<instanceTypeOfferingSet>{offering_items}</instanceTypeOfferingSet>"
        return _answer("DescribeInstanceTypeOfferingsResponse", offerings)

    return {
        "DescribeSubnets": describe_subnets,
        "DescribeInstanceTypeOfferings": describe_offerings,
    }


def _answer(name: str, content: str) -> Answer:
    answer: Answer = ec2._xml(200, name, content)
    return answer
