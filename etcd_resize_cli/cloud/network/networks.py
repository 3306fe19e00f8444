"""Choose the network parameters of a cluster: subnets in up to three availability zones, and their route tables.

A route table is omitted if it already has a gateway endpoint for S3 that this project did not create.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from etcd_resize.aws.queries import list_private_zones
from etcd_resize.planning.network.vpc import (
    ROUTE_TABLES_TAG,
    Ec2Description,
    find_route_table,
    find_vpc_change_problem,
)
from etcd_resize_cli.cloud.cloudformation.stacks import find_created_stack
from etcd_resize_cli.cloud.network import client_access
from etcd_resize_cli.cloud.network.endpoints import CHANGING_ADDRESSES_WARNING
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters

MIN_FREE_ADDRESSES = 8
"""The free addresses that a subnet needs for three members, three replacements, and the proxy function."""
ZONE_COUNT = 3
DEFAULT_INSTANCE_TYPE = "t4g.small"
"""The default of the template's parameter ``InstanceType``."""
RETAINED_NETWORK_PARAMETERS = ("VpcId", "SubnetIds", "ClientCidr")
"""The parameters that an existing stack keeps, because different subnets would replace its members."""

VPC_SPECIFIC_PARAMETERS = (
    *("VpcId", "SubnetIds", "RouteTableIds", "HostedZoneId", "ClientCidr", "ClientSecurityGroupId"),
    *("PrometheusSecurityGroupId", "ExistingSecurityGroupId"),
)
"""The parameters whose values are invalid in another VPC."""
SECURITY_GROUP_PARAMETERS = ("ClientSecurityGroupId", "PrometheusSecurityGroupId", "ExistingSecurityGroupId")


def choose_network_parameters(
    account: Account, chosen: Mapping[str, str], vpc: str = "", instance_type: str = ""
) -> tuple[dict[str, str], list[str]]:
    """Return the network parameters for a new stack in ``vpc`` or the default VPC, and notes for the user.

    ``chosen`` holds the parameters that the user has set, on which ``ClientCidr`` depends. Raise CommandError with a
    remedy if a cluster cannot run in that VPC.
    """
    ec2 = account.client("ec2")
    notes = list[str]()
    network = _describe_and_validate_vpc(account, vpc)
    vpc_filter = [{"Name": "vpc-id", "Values": [network["VpcId"]]}]
    owner = network["OwnerId"]

    extra_parameters: dict[str, str] = {"InstanceType": instance_type} if instance_type else {}
    if is_shared_vpc := bool(vpc) and owner != account.account_id:
        notes.append(
            f"{network['VpcId']} belongs to the account {owner}. Only that account can create a gateway endpoint for S3"
            " there: make sure that the subnets have one"
        )
        notes.append(
            "Warning: only the VPC's owner can associate a private hosted zone with it, so the stack gets Domain=off,"
            f" and its endpoints are IP addresses. {CHANGING_ADDRESSES_WARNING} To get DNS names, have the owner"
            " associate a zone of your account with the VPC, and set HostedZoneId and Domain."
        )
        extra_parameters["Domain"] = "off"
    elif vpc:  # A default VPC has DNS enabled.
        _require_vpc_dns(account, network["VpcId"])

    effective_type = instance_type or DEFAULT_INSTANCE_TYPE
    zones = _list_zones_offering_type(account, effective_type)
    subnets_in_zones = ec2.describe_subnets(
        Filters=[*vpc_filter, {"Name": "availability-zone-id", "Values": zones}]
    )["Subnets"]
    tables = ec2.describe_route_tables(Filters=vpc_filter)["RouteTables"]
    subnets = choose_subnets(subnets_in_zones, tables)

    subnet_requirement = (
        f"a subnet with IPv4 and {MIN_FREE_ADDRESSES} free addresses in one of the zones that have"
        f" {effective_type} ({', '.join(zones)})"
    )
    if not subnets:
        raise CommandError(
            f"{network['VpcId']} has no subnet that can be used: create {subnet_requirement}, or name another VPC"
        )
    if len(subnets) < ZONE_COUNT:
        notes.append(
            "the members are not in three zones, so the failure of one can stop the cluster. For another zone, create "
            + subnet_requirement
        )

    values = {"VpcId": network["VpcId"], "SubnetIds": ",".join(subnets)}
    if not is_shared_vpc:
        endpoints = ec2.describe_vpc_endpoints(Filters=vpc_filter)["VpcEndpoints"]
        if tables_without_endpoint := find_route_tables_needing_s3_endpoint(subnets, tables, endpoints):
            values["RouteTableIds"] = ",".join(tables_without_endpoint)

    if chosen.get("VpcId", network["VpcId"]) != network["VpcId"]:
        chosen = {name: value for name, value in chosen.items() if name not in VPC_SPECIFIC_PARAMETERS}
    clients, client_notes = client_access.choose_client_parameters(chosen, network["CidrBlock"])
    return {**values, **clients, **extra_parameters}, [*notes, *client_notes]


def get_or_choose_network_parameters(
    account: Account, name: str, chosen: Mapping[str, str], vpc: str, instance_type: str
) -> tuple[dict[str, str], list[str]]:
    """Return the network parameters of an existing stack, or choose them for a new stack, with notes for the user.

    Raise CommandError if ``vpc`` differs from the VPC of the existing stack.
    """
    stack = find_created_stack(account, name)
    if not stack or not stack.parameters.has_vpc:
        return choose_network_parameters(account, chosen, vpc, instance_type)
    if vpc not in {"", stack.parameters.vpc_id}:
        raise CommandError(
            f"the stack {name} cannot move to another VPC: leave out {vpc}, or name a new stack with --stack"
        )
    previous = {
        name: stack.parameters[name] for name in RETAINED_NETWORK_PARAMETERS if stack.parameters.get(name)
    }
    return previous | ({"InstanceType": instance_type} if instance_type else {}), []


def fetch_vpc_range(account: Account, vpc: str) -> str:
    """Return the primary address range of a VPC, or an empty string if EC2 does not report it."""
    described = account.client("ec2").describe_vpcs(Filters=[{"Name": "vpc-id", "Values": [vpc]}])
    return next((network.get("CidrBlock", "") for network in described.get("Vpcs", ())), "")


def list_zones_of_subnets(account: Account, subnets: Sequence[str]) -> list[str]:
    """Return the sorted names of the availability zones in which these subnets are."""
    described = account.client("ec2").describe_subnets(SubnetIds=list(subnets))["Subnets"]
    return sorted({subnet["AvailabilityZone"] for subnet in described})


def list_obsolete_network_parameters(account: Account, parameters: StackParameters) -> list[str]:
    """Return the names of the network parameters that refer to a deleted resource.

    If a subnet is deleted, the cluster needs another network, so the result has all network parameters that are set.
    """
    if not (parameters.has_vpc and parameters.get("SubnetIds")):
        return []

    ec2 = account.client("ec2")
    vpc_filter = [{"Name": "vpc-id", "Values": [parameters.vpc_id]}]
    subnets = {subnet["SubnetId"] for subnet in ec2.describe_subnets(Filters=vpc_filter)["Subnets"]}
    if not subnets.issuperset(parameters.subnets):
        return [name for name in VPC_SPECIFIC_PARAMETERS if parameters.get(name)]

    obsolete: list[str] = []
    tables = {table["RouteTableId"] for table in ec2.describe_route_tables(Filters=vpc_filter)["RouteTables"]}
    if not tables.issuperset(parameters.route_tables):
        obsolete.append("RouteTableIds")

    for name in filter(parameters.get, SECURITY_GROUP_PARAMETERS):
        group_filter = [{"Name": "group-id", "Values": [parameters[name]]}]
        if not ec2.describe_security_groups(Filters=group_filter)["SecurityGroups"]:
            obsolete.append(name)

    if zone_id := parameters.get("HostedZoneId"):
        zones = list_private_zones(account.client("route53"), parameters.vpc_id, account.region)
        if zone_id not in {zone.id for zone in zones}:
            obsolete.append("HostedZoneId")

    return obsolete


def refuse_vpc_change(current: Mapping[str, str], requested: Mapping[str, str]) -> None:
    """Raise CommandError if the ``requested`` stack parameters have another ``VpcId`` than the ``current`` ones."""
    vpc = current.get("VpcId")
    if vpc and (problem := find_vpc_change_problem(vpc, requested.get("VpcId", vpc))):
        raise CommandError(str(problem))


def choose_zones_for_new_vpc(account: Account, name: str, instance_type: str) -> str:
    """Choose availability zones for a new VPC that offer the instance type, and return them as ``Zones=a,b,c``.

    The result is a parameter for network.yaml. Return an empty string if the stack ``name`` exists, because
    different zones would replace its subnets.
    """
    if find_created_stack(account, name):
        return ""
    offered = _list_zones_offering_type(account, instance_type or DEFAULT_INSTANCE_TYPE)
    described = account.client("ec2").describe_availability_zones()["AvailabilityZones"]
    names = sorted(zone["ZoneName"] for zone in described if zone["ZoneId"] in offered)
    return f"Zones={','.join((names * ZONE_COUNT)[:ZONE_COUNT])}"


def choose_subnets(subnets: Iterable[Ec2Description], tables: Sequence[Ec2Description]) -> list[str]:
    """Return the ID of one usable subnet in each of up to three zones, preferring private subnets."""
    usable = [
        subnet
        for subnet in subnets
        if not subnet.get("Ipv6Native")
        and not subnet.get("OutpostArn")
        and subnet["AvailableIpAddressCount"] >= MIN_FREE_ADDRESSES
    ]

    best: dict[str, tuple[bool, str]] = {}
    for subnet in sorted(usable, key=lambda subnet: (subnet["AvailabilityZoneId"], subnet["SubnetId"])):
        candidate = (
            may_route_to_internet(find_route_table(subnet["SubnetId"], tables)),
            subnet["SubnetId"],
        )
        zone = subnet["AvailabilityZoneId"]
        best[zone] = min(best.get(zone, candidate), candidate, key=lambda group: group[0])

    return [subnet for _, subnet in list(best.values())[:ZONE_COUNT]]


def find_route_tables_needing_s3_endpoint(
    subnets: Iterable[str], tables: Sequence[Ec2Description], endpoints: Iterable[Ec2Description]
) -> list[str]:
    """Return the IDs of the subnets' route tables that need this project's S3 gateway endpoint.

    A table is omitted if it has an S3 gateway endpoint that this project did not create. A table that already has
    this project's endpoint is included. The stacks of a VPC share that endpoint, and each must name its tables, so
    that deleting another stack does not delete the endpoint.
    """
    tables_with_endpoint = {
        table
        for endpoint in endpoints
        if endpoint["VpcEndpointType"] == "Gateway"
        and endpoint["ServiceName"].endswith(".s3")
        and not any(tag["Key"] == ROUTE_TABLES_TAG for tag in endpoint.get("Tags", []))
        for table in endpoint.get("RouteTableIds", ())
    }
    table_ids = [table["RouteTableId"] for subnet in subnets if (table := find_route_table(subnet, tables))]
    return list(dict.fromkeys(table for table in table_ids if table not in tables_with_endpoint))


def may_route_to_internet(table: Ec2Description | None) -> bool:
    """Return True if the route table has a route to an internet gateway, or if its routes are unknown."""
    if table is None or "Routes" not in table:
        return True
    return any(str(route.get("GatewayId", "")).startswith("igw-") for route in table["Routes"])


def _describe_and_validate_vpc(account: Account, vpc: str) -> Ec2Description:
    """Describe ``vpc`` or the default VPC. Raise CommandError if it is missing or has dedicated tenancy."""
    criterion = {"Name": "vpc-id", "Values": [vpc]} if vpc else {"Name": "is-default", "Values": ["true"]}
    networks = account.client("ec2").describe_vpcs(Filters=[criterion])["Vpcs"]
    if not networks:
        raise CommandError(
            f"there is no {vpc or 'default VPC'} in {account.region}: name another VPC, or create the default one with"
            " aws ec2 create-default-vpc"
        )
    network: Ec2Description = networks[0]
    if network["InstanceTenancy"] == "dedicated":
        raise CommandError(
            f"{network['VpcId']} is for dedicated instances, which Lambda does not support: name another VPC"
        )
    return network


def _require_vpc_dns(account: Account, vpc: str) -> None:
    """Raise CommandError if DNS is disabled in the VPC, because the members need DNS to reach S3."""
    for name in ("enableDnsSupport", "enableDnsHostnames"):
        attribute = account.client("ec2").describe_vpc_attribute(VpcId=vpc, Attribute=name)
        if not attribute[name[0].upper() + name[1:]]["Value"]:
            option = "--enable-dns-support" if name == "enableDnsSupport" else "--enable-dns-hostnames"
            raise CommandError(
                f"DNS is off in {vpc}, and the members need it: run"
                f" aws ec2 modify-vpc-attribute --vpc-id {vpc} {option}"
            )


def _list_zones_offering_type(account: Account, instance_type: str) -> list[str]:
    """Return the IDs of the availability zones that offer an instance type. Raise CommandError if there are none.

    Local Zones, such as use1-bos1-az1, are excluded.
    """
    offered = list_zones_offering_instance_type(account, instance_type, "availability-zone-id")
    zones = [zone for zone in offered if zone.count("-") == 1]
    if not zones:
        raise CommandError(
            f"{account.region} has no {instance_type}: choose another InstanceType. For an Intel or AMD processor,"
            " also set ImageId=/aws/service/debian/release/13/latest/amd64"
        )
    return zones


def list_zones_offering_instance_type(
    account: Account, instance_type: str, location_type: str = "availability-zone"
) -> list[str]:
    """List the availability zones that offer an instance type. ``location_type`` selects their names or IDs."""
    offerings = account.client("ec2").describe_instance_type_offerings(
        LocationType=location_type, Filters=[{"Name": "instance-type", "Values": [instance_type]}]
    )["InstanceTypeOfferings"]
    return sorted(offering["Location"] for offering in offerings)
