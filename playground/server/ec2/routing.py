"""Determine from their route tables whether subnets can reach S3 and the internet.

No traffic is routed here. The playground tells its functions and machines what they can reach, and they block all
other destinations themselves.
"""

from __future__ import annotations

from collections.abc import Iterable

from playground.machines.machines import Reachability
from playground.server import internals
from playground.server.internals import Record

ec2 = internals.ec2


def get_s3_and_internet_reachability(subnets: Iterable[str], *, public: bool = False) -> Reachability:
    """Return whether all of these subnets can reach S3, and whether all of them can reach the internet.

    Set `public` if the instance has a public IP address. An internet gateway is then sufficient.
    """
    tables = [_find_route_table(subnet) for subnet in subnets]
    internet = all(_has_nat_gateway(table) or (public and _has_internet_gateway(table)) for table in tables)
    return Reachability(
        s3=internet or all(_has_nat_gateway(table) or _has_s3_endpoint(table) for table in tables),
        internet=internet,
    )


def _find_route_table(subnet: str) -> Record:
    """Return the route table that is associated with a subnet, or else the main route table of its VPC."""
    vpc = ec2._vpcs[ec2._subnets[subnet]["VpcId"]]
    associated_tables = (
        table
        for table in ec2._route_tables.values()
        if any(association.get("SubnetId") == subnet for association in table["Associations"])
    )
    table: Record = next(associated_tables, ec2._route_tables[vpc["MainRouteTableId"]])
    return table


def _has_internet_gateway(table: Record) -> bool:
    return any(str(route.get("GatewayId")).startswith("igw-") for route in table["Routes"])


def _has_nat_gateway(table: Record) -> bool:
    gateways = (route.get("NatGatewayId") for route in table["Routes"])
    return any(ec2._nat_gateways.get(gateway, {}).get("State") == "available" for gateway in gateways)


def _has_s3_endpoint(table: Record) -> bool:
    return any(
        table["RouteTableId"] in endpoint["RouteTableIds"] and endpoint["ServiceName"].endswith(".s3")
        for endpoint in ec2._vpc_endpoints.values()
    )
