"""Set up the account's default VPC, and implement the EC2 API actions for subnets and zones.

This module modifies ministack's own default VPC, because ministack places every subnet without a VPC there.
"""

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path

from playground.host.json_files import write_atomically
from playground.server import internals, limits
from playground.server.ec2.protocol import Parameters, Response

ec2 = internals.ec2

ZONE_LETTERS_BY_ID = "cab"
"""The last letters of the zone names, in the order of the zone IDs. On AWS, this order differs between accounts."""
DEFAULT_INSTANCE_TYPES = ("t4g.small", "t4g.medium", "t3.small")
"""The instance types that a response lists if the request names none."""


def set_up_default_vpc(prefix: str, first_subnet: int, file: Path) -> None:
    """Set up the VPC <prefix>.0.0/16 with three subnets, and write their IDs to a file.

    The subnets start at <prefix>.<first_subnet>.0/24. Unlike the VPC of a new account, this VPC has an S3 endpoint,
    so that tests can create several stacks concurrently.
    """
    ec2._ensure_defaults_initialized()
    vpc = ec2._vpcs[ec2._DEFAULT_VPC_ID]
    vpc |= {"CidrBlock": f"{prefix}.0.0/16", "EnableDnsSupport": True, "EnableDnsHostnames": True}
    subnets = [subnet for subnet in ec2._subnets.values() if subnet["VpcId"] == vpc["VpcId"]]
    for number, subnet in enumerate(subnets, first_subnet):
        zone = get_zone_id(subnet["AvailabilityZone"])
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
    service = f"com.amazonaws.{internals.get_region()}.s3"
    ec2._create_vpc_endpoint({"ServiceName": [service], "RouteTableId.1": [table["RouteTableId"]]})
    resource_ids = {
        "vpc": vpc["VpcId"],
        "subnets": [subnet["SubnetId"] for subnet in subnets],
        "route_table": table["RouteTableId"],
    }
    write_atomically(file, resource_ids)


def get_zone_id(zone: str) -> str:
    """Return the ID of the availability zone with this name."""
    return f"{ec2._az_id_prefix(zone[:-1])}-az{ZONE_LETTERS_BY_ID.index(zone[-1]) + 1}"


def build_api_actions(
    original_actions: dict[str, Callable[[Parameters], Response]], control_dir: Path
) -> dict[str, Callable[[Parameters], Response]]:
    """Return the handlers that replace ministack's DescribeSubnets and DescribeInstanceTypeOfferings.

    `original_actions` contains ministack's own handlers.
    """

    def describe_subnets(parameters: Parameters) -> Response:
        """Handle DescribeSubnets, with added support for the filter `availability-zone-id`."""
        zones = ec2._parse_filters(parameters).get("availability-zone-id")
        if zones is None:
            return original_actions["DescribeSubnets"](parameters)
        subnet_ids = ec2._parse_member_list(parameters, "SubnetId") or list(ec2._subnets)
        matching_ids = [
            subnet
            for subnet in subnet_ids
            if ec2._subnets.get(subnet, {}).get("AvailabilityZoneId", zones[0]) in zones
        ]
        if not matching_ids:
            return _build_response("DescribeSubnetsResponse", "<subnetSet/>")
        return original_actions["DescribeSubnets"](
            parameters | {f"SubnetId.{n}": [subnet] for n, subnet in enumerate(matching_ids, 1)}
        )

    def describe_instance_type_offerings(parameters: Parameters) -> Response:
        """Handle DescribeInstanceTypeOfferings by offering every instance type in every zone.

        A test can list exceptions in the control file `not-offered`.
        """
        location_type = parameters.get("LocationType", ["region"])[0]
        filters = ec2._parse_filters(parameters)
        not_offered = limits.read_control_lines(control_dir, "not-offered")
        region = internals.get_region()
        offering_items = ""
        for zone in (f"{region}{letter}" for letter in sorted(ZONE_LETTERS_BY_ID)):
            location = {"availability-zone": zone, "availability-zone-id": get_zone_id(zone)}.get(
                location_type, region
            )
            for instance_type in filters.get("instance-type", DEFAULT_INSTANCE_TYPES):
                offering = (
                    f"<item><instanceType>{instance_type}</instanceType><locationType>{location_type}</locationType>"
                    f"<location>{location}</location></item>"
                )
                is_selected = any(
                    fnmatchcase(location, pattern) for pattern in filters.get("location", ["*"])
                )
                if (
                    is_selected
                    and f"{instance_type} {zone}" not in not_offered
                    and offering not in offering_items
                ):
                    offering_items += offering
        offerings = f"<instanceTypeOfferingSet>{offering_items}</instanceTypeOfferingSet>"
        return _build_response("DescribeInstanceTypeOfferingsResponse", offerings)

    return {
        "DescribeSubnets": describe_subnets,
        "DescribeInstanceTypeOfferings": describe_instance_type_offerings,
    }


def _build_response(name: str, content: str) -> Response:
    response: Response = ec2._xml(200, name, content)
    return response
