"""The parameters for a cluster in a VPC: subnets in up to three zones, and their route tables.

Route tables are left out if somebody else has created a gateway endpoint for S3 there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_resize.planning.vpc import TABLES, check_vpc_unchanged
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import find
from etcd_resize_cli.problem import Failed

FREE = 8
"""Free addresses that a subnet needs: for three members, three replacements, and the function in the VPC."""
ZONES = 3
INSTANCE_TYPE = "t4g.small"
"""The default of the template."""
INHERITED = ("VpcId", "SubnetIds", "ClientCidr")
"""An existing stack keeps these parameters. With other subnets, its members would be replaced."""

Described = Mapping[str, Any]
OF_VPC = (
    *("VpcId", "SubnetIds", "RouteTableIds", "HostedZoneId", "ClientCidr", "ClientSecurityGroupId"),
    *("PrometheusSecurityGroupId", "ExistingSecurityGroupId"),
)
"""Parameters that have no meaning in another VPC."""


def parameters(account: Account, vpc: str = "", instance_type: str = "") -> tuple[dict[str, str], list[str]]:
    """The parameters of a new stack in this VPC or in the default one, and remarks for the user.

    Raises Failed with what to do if no cluster can run there.
    """
    ec2, notes = account.client("ec2"), list[str]()
    network = _network(account, vpc)
    here, owner = [{"Name": "vpc-id", "Values": [network["VpcId"]]}], network["OwnerId"]
    more: dict[str, str] = {"InstanceType": instance_type} if instance_type else {}
    if shared := bool(vpc) and owner != account.number:
        notes.append(
            f"{network['VpcId']} belongs to the account {owner}. Only that account can create a gateway endpoint for S3"
            " there: make sure that the subnets have one"
        )
        more["Domain"] = "off"  # the names' private hosted zone needs the owner, too
    elif vpc:  # a default VPC has DNS
        _need_dns(account, network["VpcId"])
    kind = instance_type or INSTANCE_TYPE
    zones = _zones(account, kind)
    subnets_in_zones = ec2.describe_subnets(
        Filters=[*here, {"Name": "availability-zone-id", "Values": zones}]
    )["Subnets"]
    tables = ec2.describe_route_tables(Filters=here)["RouteTables"]
    subnets = choose(subnets_in_zones, tables)
    good = f"a subnet with IPv4 and {FREE} free addresses in one of the zones that have {kind} ({', '.join(zones)})"
    if not subnets:
        raise Failed(f"{network['VpcId']} has no subnet that can be used: create {good}, or name another VPC")
    if len(subnets) < ZONES:
        notes.append(
            "the members are not in three zones, so the failure of one can stop the cluster. For another zone, create "
            + good
        )
    values = {"VpcId": network["VpcId"], "SubnetIds": ",".join(subnets)}
    if not shared:
        endpoints = ec2.describe_vpc_endpoints(Filters=here)["VpcEndpoints"]
        if lacking := needing_endpoint(subnets, tables, endpoints):
            values["RouteTableIds"] = ",".join(lacking)
    return {**values, "ClientCidr": network["CidrBlock"], **more}, notes


def for_stack(account: Account, name: str, vpc: str, instance_type: str) -> tuple[dict[str, str], list[str]]:
    """Like ``parameters``, but an existing stack keeps its VPC and its subnets."""
    stack = find(account, name)
    if not stack or not stack.was_created or not stack.parameters.get("VpcId"):
        return parameters(account, vpc, instance_type)
    if vpc not in {"", stack.parameters["VpcId"]}:
        raise Failed(
            f"the stack {name} cannot move to another VPC: leave out {vpc}, or name a new stack with --stack"
        )
    previous = {name: stack.parameters[name] for name in INHERITED if stack.parameters.get(name)}
    return previous | ({"InstanceType": instance_type} if instance_type else {}), []


def refuse_vpc_change(current: Mapping[str, str], requested: Mapping[str, str]) -> None:
    """Raise Failed if the requested parameters would move a stack with the ``current`` ones to another VPC."""
    vpc = current.get("VpcId")
    if vpc and (problem := check_vpc_unchanged(vpc, requested.get("VpcId", vpc))):
        raise Failed(str(problem))


def zones_of_new_vpc(account: Account, name: str, instance_type: str) -> str:
    """The parameter ``Zones`` of network.yaml; empty for an existing stack, whose subnets it would replace."""
    if (stack := find(account, name)) and stack.was_created:
        return ""
    offered = _zones(account, instance_type or INSTANCE_TYPE)
    described = account.client("ec2").describe_availability_zones()["AvailabilityZones"]
    names = sorted(zone["ZoneName"] for zone in described if zone["ZoneId"] in offered)
    return f"Zones={','.join((names * ZONES)[:ZONES])}"


def choose(subnets: Iterable[Described], tables: Sequence[Described]) -> list[str]:
    """One subnet in each of up to three zones, if possible a private one. PURE."""
    usable = [
        subnet
        for subnet in subnets
        if not subnet.get("Ipv6Native")
        and not subnet.get("OutpostArn")
        and subnet["AvailableIpAddressCount"] >= FREE
    ]
    best: dict[str, tuple[bool, str]] = {}
    for subnet in sorted(usable, key=lambda subnet: (subnet["AvailabilityZoneId"], subnet["SubnetId"])):
        candidate = (_may_be_public(_table(subnet["SubnetId"], tables)), subnet["SubnetId"])
        zone = subnet["AvailabilityZoneId"]
        best[zone] = min(best.get(zone, candidate), candidate, key=lambda group: group[0])
    return [subnet for _, subnet in list(best.values())[:ZONES]]


def needing_endpoint(
    subnets: Iterable[str], tables: Sequence[Described], endpoints: Iterable[Described]
) -> list[str]:
    """The route tables of these subnets that have no gateway endpoint for S3, or one that stacks share. PURE.

    A stack that names the route table of a shared endpoint keeps this endpoint from being deleted with another stack.
    """
    have = {
        table
        for endpoint in endpoints
        if endpoint["VpcEndpointType"] == "Gateway"
        and endpoint["ServiceName"].endswith(".s3")
        and not any(tag["Key"] == TABLES for tag in endpoint.get("Tags", []))
        for table in endpoint.get("RouteTableIds", ())
    }
    table_ids = [table["RouteTableId"] for subnet in subnets if (table := _table(subnet, tables))]
    return list(dict.fromkeys(table for table in table_ids if table not in have))


def _table(subnet: str, tables: Sequence[Described]) -> Described | None:
    """Return the subnet's own route table, or else the VPC's main one. Return None if EC2 shows neither."""
    associated = [(association, table) for table in tables for association in table.get("Associations", ())]
    own = [table for candidate, table in associated if candidate.get("SubnetId") == subnet]
    return next(iter(own or [table for candidate, table in associated if candidate.get("Main")]), None)


def _may_be_public(table: Described | None) -> bool:
    """Return whether the route table leads to an internet gateway, or is unknown."""
    if table is None or "Routes" not in table:
        return True
    return any(str(route.get("GatewayId", "")).startswith("igw-") for route in table["Routes"])


def _network(account: Account, vpc: str) -> Described:
    criterion = {"Name": "vpc-id", "Values": [vpc]} if vpc else {"Name": "is-default", "Values": ["true"]}
    networks = account.client("ec2").describe_vpcs(Filters=[criterion])["Vpcs"]
    if not networks:
        raise Failed(
            f"there is no {vpc or 'default VPC'} in {account.region}: name another VPC, or create the default one with"
            " aws ec2 create-default-vpc"
        )
    network: Described = networks[0]
    if network["InstanceTenancy"] == "dedicated":
        raise Failed(f"{network['VpcId']} is for dedicated instances, and Lambda has none: name another VPC")
    return network


def _need_dns(account: Account, vpc: str) -> None:
    """Raise Failed if DNS is off in the VPC. Without DNS, nothing there finds S3's gateway endpoint."""
    for name in ("enableDnsSupport", "enableDnsHostnames"):
        attribute = account.client("ec2").describe_vpc_attribute(VpcId=vpc, Attribute=name)
        if not attribute[name[0].upper() + name[1:]]["Value"]:
            option = "--enable-dns-support" if name == "enableDnsSupport" else "--enable-dns-hostnames"
            raise Failed(
                f"DNS is off in {vpc}, and the members need it: run"
                f" aws ec2 modify-vpc-attribute --vpc-id {vpc} {option}"
            )


def _zones(account: Account, kind: str) -> list[str]:
    """The zones that have the instance type, without local zones: use1-az1, but not use1-bos1-az1."""
    offered = account.client("ec2").describe_instance_type_offerings(
        LocationType="availability-zone-id", Filters=[{"Name": "instance-type", "Values": [kind]}]
    )["InstanceTypeOfferings"]
    zones = sorted(offer["Location"] for offer in offered if offer["Location"].count("-") == 1)
    if not zones:
        raise Failed(
            f"{account.region} has no {kind}: choose another InstanceType. For an Intel or AMD processor, also set"
            " ImageId=/aws/service/debian/release/13/latest/amd64"
        )
    return zones
