"""Query EC2 for the subnets and the zones that a stack can use, and add the zones' problems to its diagnosis."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any

from etcd_resize.aws import paginate
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.instances import FAILED_ZONE_STATES, MemberInstance
from etcd_resize.model.aws.stack_status import Phase
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize.planning.network.vpc import Ec2Description, find_route_table, lacks_route_to_s3
from etcd_resize.planning.network.zones import find_critical_zone
from etcd_resize_cli.cloud.cloudformation.events import is_operation_start
from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import power_failures
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.network.networks import list_zones_offering_instance_type
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import ReadPool
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.checks.stack import find_orphaned_instances
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.zones import findings
from etcd_resize_cli.diagnosis.zones.placement import Layout, Network, Subnet


def describe_layout(account: Account, stack: Stack, overrides: Mapping[str, str] | None = None) -> Layout:
    """Describe the stack's VPC with concurrent calls, and return the layout of its members.

    ``overrides`` contains stack parameters that are about to change.
    """
    parameters = stack.parameters | (overrides or {})
    ec2 = account.client("ec2")

    def list_in_vpc(operation: str, key: str) -> list[Any]:
        return list(
            paginate(ec2, operation, key, Filters=[{"Name": "vpc-id", "Values": [parameters.vpc_id]}])
        )

    with ReadPool(5) as pool:
        subnets = pool.submit(list_in_vpc, "describe_subnets", "Subnets")
        tables = pool.submit(list_in_vpc, "describe_route_tables", "RouteTables")
        endpoints = pool.submit(list_in_vpc, "describe_vpc_endpoints", "VpcEndpoints")
        offering = pool.submit(list_zones_offering_instance_type, account, parameters.instance_type)
        zones = pool.submit(lambda: ec2.describe_availability_zones()["AvailabilityZones"])
    # Local Zones and Wavelength Zones are too far away for members, and have no Lambda.
    regular = [
        zone for zone in zones.result() if zone.get("ZoneType", "availability-zone") == "availability-zone"
    ]
    network = Network(
        {
            subnet["SubnetId"]: parse_subnet(
                subnet, tables.result(), endpoints.result(), stack.id.split(":")[4]
            )
            for subnet in subnets.result()
        },
        {zone["ZoneId"]: zone["ZoneName"] for zone in regular},
        sorted(set(offering.result()) & {zone["ZoneName"] for zone in regular}),
        {zone["ZoneName"]: zone["State"] for zone in regular if zone.get("State") in FAILED_ZONE_STATES},
    )
    return Layout(parameters, network)


def parse_subnet(
    subnet: Ec2Description,
    tables: Sequence[Ec2Description],
    endpoints: Sequence[Ec2Description],
    account_id: str,
) -> Subnet:
    """Convert EC2's description of a subnet, given the route tables and the endpoints of its VPC."""
    subnet_id = subnet["SubnetId"]
    table = find_route_table(subnet_id, tables) or {}
    is_public = networks.may_route_to_internet(table) if "Routes" in table else None
    has_default_route = any(
        route.get("DestinationCidrBlock") == "0.0.0.0/0"
        and route.get("State") != "blackhole"
        and not str(route.get("GatewayId", "")).startswith("igw-")
        for route in table.get("Routes", ())
    )

    is_usable = not (subnet.get("Ipv6Native") or subnet.get("OutpostArn"))
    # Only the owner of a shared VPC can add an endpoint.
    is_own = subnet.get("OwnerId", account_id) == account_id

    return Subnet(
        subnet_id,
        subnet["AvailabilityZone"],
        is_public,
        table.get("RouteTableId", ""),
        subnet.get("AvailableIpAddressCount", 0) if is_usable else 0,
        is_own and bool(networks.find_route_tables_needing_s3_endpoint([subnet_id], tables, endpoints)),
        has_default_route,
        lacks_route_to_s3(table, endpoints, account_id),
    )


def try_describe_layout(account: Account, stack: Stack) -> Layout | None:
    """Return the layout of the stack's members, or None if EC2 refuses or does not respond."""
    if {"VpcId", "SubnetIds", "InstanceType", "ClusterSize"} <= stack.parameters.keys():
        with denials.skip_on_error("check the availability zones"):
            return describe_layout(account, stack)
    return None


def prefetch_layout(account: Account, stack: Stack, instances: Collection[MemberInstance]) -> Layout | None:
    """Describe the layout if one zone has too many of the instances, and otherwise return None without any call.

    This is for callers that save calls. ``status`` always describes the layout, while it waits for the health report.
    """
    is_needed = len(instances) > 1 and find_critical_zone([instance.zone for instance in instances])
    return try_describe_layout(account, stack) if is_needed else None


def observe_zones(
    situation: Situation,
    layout: Layout | None,
    stack_failures: Sequence[StackFailure] = (),
) -> findings.ZoneObservations:
    """Combine what AWS reports with the failed starts and stops that this computer remembers."""
    recorded = {
        instance.id: failure
        for instance in situation.instances
        if (failure := power_failures.read(instance.id))
    }
    return findings.ZoneObservations(situation, layout, time.time(), recorded, stack_failures)


def add_zone_findings(
    account: Account,
    stack: Stack,
    situation: Situation,
    layout: Layout | None,
    stack_failures: Sequence[StackFailure] = (),
) -> Situation:
    """Return the situation with the problems of failed zones, and with the warning about a fragile layout.

    ``layout`` is None unless it has been described already. AWS is called only if something is wrong.
    """
    if not layout and (
        any(failure.resource == "Instance" for failure in stack_failures)
        or findings.list_members_that_are_down(situation)
        or find_orphaned_instances(situation)
    ):
        layout = try_describe_layout(account, stack)

    observed = observe_zones(situation, layout, stack_failures)
    if any(findings.NO_CAPACITY_PATTERN.search(failure.message) for failure in stack_failures):
        observed = replace(observed, attempted_size=_fetch_attempted_size(account, stack))

    failed_zones = frozenset(findings.find_zone_failures(observed))
    problems = findings.diagnose_failed_zones(observed)
    problems += findings.diagnose_stranded_orphans(situation, failed_zones)
    if stack.status.phase == Phase.CLEANING_UP:
        with denials.skip_on_error("check the terminating instances"):
            problems += findings.diagnose_hanging_cleanup(
                _list_terminating_instances(account, stack, situation)
            )

    return replace(
        situation,
        failed_zones=failed_zones,
        zone_problems=problems,
        layout_warning=findings.find_layout_warning(situation, layout),
        size_warning=findings.find_size_warning(situation, layout),
        placement_problems=findings.find_placement_problems(layout)
        if layout and not stack.is_changing
        else (),
    )


def _fetch_attempted_size(account: Account, stack: Stack) -> int:
    """Return the highest number of a member in the stack's last operation, or 0 if its events cannot be read.

    After a rollback, the parameters no longer show the size that the user has asked for.
    """
    with denials.skip_on_error("read the stack's events"):
        events = iter_stack_events(account.client("cloudformation"), stack.id)
        last_operation = takewhile(lambda event: not is_operation_start(event), events)
        logical_ids = {event["LogicalResourceId"] for event in last_operation}
        return max((number for number in MEMBER_NUMBERS if f"Member{number}" in logical_ids), default=0)
    return 0


def _list_terminating_instances(account: Account, stack: Stack, situation: Situation) -> list[MemberInstance]:
    """Return the stack's instances that are shutting down, and that no member of the cluster runs on."""
    addresses = {member.address for member in situation.report.members}
    return [
        instance
        for instance in members.list_terminating_instances(account, stack)
        if instance.address not in addresses
    ]


def explain_blocked_replacement(
    account: Account, stack: Stack, situation: Situation, lost: Sequence[str]
) -> str:
    """Return why a failed zone keeps the ``lost`` members from being replaced in place, or an empty string.

    An empty ``lost`` means all members.
    """
    if not (situation.failed_zones and (layout := try_describe_layout(account, stack))):
        return ""

    names = lost or layout.member_names
    if not (stranded := [name for name in names if layout.get_subnet(name).zone in situation.failed_zones]):
        return ""

    zones = " and ".join(sorted({layout.get_subnet(name).zone for name in stranded}))
    command = findings.format_move_command(layout, stranded, names, situation.failed_zones)
    remedy = (
        f"Run {command}"
        if command
        else f"Run etcd-resize replace {format_command(*names)} later, or with another InstanceType"
    )
    return f"{', '.join(stranded)} cannot be replaced in {zones} now. {remedy}"
