"""Simulate the network calls of EC2, and the filters of all its calls."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase

from etcd_resize.aws import parse_tags
from tests.support.account.services import ACCOUNT_ID, Document

VPC_ID = "vpc-1"
NETWORK_PARAMETERS = {"VpcId": VPC_ID, "SubnetIds": "subnet-a,subnet-b,subnet-c"}
INTERNET_ROUTE = {"DestinationCidrBlock": "0.0.0.0/0", "GatewayId": "igw-1", "State": "active"}
FILTER_FIELDS = {
    "availability-zone-id": "AvailabilityZoneId",
    "free-tier-eligible": "FreeTierEligible",
    "instance-id": "InstanceId",
    "is-default": "IsDefault",
    "network-interface-id": "NetworkInterfaceId",
    "service-name": "ServiceName",
    "vpc-id": "VpcId",
}
"""The field that each filter compares (https://docs.aws.amazon.com/AWSEC2/latest/APIReference/)."""


def apply_filters(descriptions: Iterable[Document], request: Document) -> list[Document]:
    """Return the descriptions that match all filters of a request."""
    return [
        description
        for description in descriptions
        if all(
            _matches_filter(description, entry["Name"], entry["Values"])
            for entry in request.get("Filters", ())
        )
    ]


def _matches_filter(description: Document, name: str, values: list[str]) -> bool:
    if name == "network-interface.addresses.private-ip-address":
        interfaces = description.get("NetworkInterfaces", [{"PrivateIpAddresses": [description]}])
        return any(
            entry.get("PrivateIpAddress") in values
            for interface in interfaces
            for entry in interface["PrivateIpAddresses"]
        )
    if name == "tag-key":
        return any(key in parse_tags(description) for key in values)
    if name.startswith("tag:"):
        tag = parse_tags(description).get(name.removeprefix("tag:"))
        return tag is not None and any(fnmatchcase(tag, pattern) for pattern in values)
    value = (
        description["State"]["Name"]
        if name == "instance-state-name"
        else description.get(FILTER_FIELDS[name])
    )
    return (str(value).lower() if isinstance(value, bool) else value) in values


class VpcService:
    """A default VPC with a public subnet in each of three zones, and an endpoint for S3."""

    def __init__(self, region: str) -> None:
        self.zones = {f"euw1-az{number}": f"{region}{letter}" for number, letter in enumerate("abc", 1)}
        """The names of the availability zones, by ID."""
        self.impaired_zones: set[str] = set()
        self.is_offered: Callable[[str, str], bool] = lambda _instance_type, _zone_id: True
        self.vpc = {
            "VpcId": VPC_ID,
            "CidrBlock": "172.31.0.0/16",
            "OwnerId": ACCOUNT_ID,
            "IsDefault": True,
            "InstanceTenancy": "default",
        }
        self.vpc_attributes = {"EnableDnsSupport": True, "EnableDnsHostnames": True}
        self.subnets = [
            {
                "VpcId": VPC_ID,
                "SubnetId": f"subnet-{name[-1]}",
                "AvailabilityZone": name,
                "AvailabilityZoneId": zone_id,
                "AvailableIpAddressCount": 4091,
            }
            for zone_id, name in self.zones.items()
        ]
        routes = [
            INTERNET_ROUTE,
            {"DestinationPrefixListId": "pl-1", "GatewayId": "vpce-1", "State": "active"},
        ]
        self.route_tables = [
            {"VpcId": VPC_ID, "RouteTableId": "rtb-main", "Associations": [{"Main": True}], "Routes": routes}
        ]
        self.endpoints = [
            {
                "VpcId": VPC_ID,
                "ServiceName": f"com.amazonaws.{region}.s3",
                "VpcEndpointType": "Gateway",
                "RouteTableIds": ["rtb-main"],
            }
        ]
        self.interfaces: list[Document] = []

    def describe_availability_zones(self, request: Document) -> Document:
        zones = [
            {
                "ZoneId": zone_id,
                "ZoneName": name,
                "State": "impaired" if name in self.impaired_zones else "available",
            }
            for zone_id, name in self.zones.items()
        ]
        return {"AvailabilityZones": zones}

    def describe_instance_type_offerings(self, request: Document) -> Document:
        ((instance_type,),) = (entry["Values"] for entry in request["Filters"])
        offerings = [
            {"Location": zone_id if request["LocationType"] == "availability-zone-id" else name}
            for zone_id, name in self.zones.items()
            if self.is_offered(instance_type, zone_id)
        ]
        return {"InstanceTypeOfferings": offerings}

    def describe_vpcs(self, request: Document) -> Document:
        return {"Vpcs": apply_filters([self.vpc], request)}

    def describe_vpc_attribute(self, request: Document) -> Document:
        name = request["Attribute"][0].upper() + request["Attribute"][1:]
        return {name: {"Value": self.vpc_attributes[name]}}

    def describe_subnets(self, request: Document) -> Document:
        ids = request.get("SubnetIds")
        subnets = [subnet for subnet in self.subnets if not ids or subnet["SubnetId"] in ids]
        return {"Subnets": apply_filters(subnets, request)}

    def describe_route_tables(self, request: Document) -> Document:
        return {"RouteTables": apply_filters(self.route_tables, request)}

    def describe_vpc_endpoints(self, request: Document) -> Document:
        return {"VpcEndpoints": apply_filters(self.endpoints, request)}

    def describe_network_interfaces(self, request: Document) -> Document:
        return {"NetworkInterfaces": apply_filters(self.interfaces, request)}

    def delete_network_interface(self, request: Document) -> None:
        self.interfaces = [
            entry for entry in self.interfaces if entry["NetworkInterfaceId"] != request["NetworkInterfaceId"]
        ]
