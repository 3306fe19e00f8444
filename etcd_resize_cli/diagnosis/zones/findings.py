"""Diagnose failed availability zones, and layouts that would not survive one. This module does no I/O.

A member that is down proves nothing about its zone. A zone counts as failed only if AWS says so, or if EC2 could not
start, stop or launch an instance there.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import INSUFFICIENT_CAPACITY_CODE, MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.health.report import (
    HealthReport,
)
from etcd_resize.planning.network.zones import (
    count_needed_zones,
    describe_critical_zone,
    find_critical_zone,
    has_critical_zone,
)
from etcd_resize_cli.cloud.cloudformation.events import MEMBER_STACK_NAME_PATTERN
from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.ec2.power_failures import (
    EVIDENCE_LIFETIME_SECONDS,
    STOP_TIMEOUT_SECONDS,
    PowerFailure,
)
from etcd_resize_cli.diagnosis.checks.stack import find_orphaned_instances
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.sizing import suggest_larger_instance_type
from etcd_resize_cli.diagnosis.zones.placement import Layout, suggest_safer_size

NO_CAPACITY_PATTERN = re.compile(
    r"sufficient \S+ capacity in the Availability Zone(?: you requested \((?P<zone>[\w-]+)\))?"
    rf"|{INSUFFICIENT_CAPACITY_CODE}"
)
EC2_SERVER_ERROR_PATTERN = re.compile(r"Service: (?:Amazon)?EC2[,;] Status Code: 5\d\d", re.IGNORECASE)


@dataclass(frozen=True)
class ZoneFailure:
    """The evidence that members cannot run in a zone."""

    zone: str
    """The name of the zone, or empty if it is unknown."""
    text: str
    is_lack_of_capacity: bool = False
    """Whether another instance type may help, too."""


@dataclass(frozen=True)
class ZoneObservations:
    """The input of the diagnosis of failed zones."""

    situation: Situation
    layout: Layout | None
    """The placement of the members, or None if the VPC could not be described."""
    now: float
    power_failures: Mapping[str, PowerFailure] = field(default_factory=dict)
    """The recent failures to start or stop instances, by instance ID."""
    stack_failures: Sequence[StackFailure] = ()
    """The failures of the stack's last operation."""
    attempted_size: int = 0
    """The size to which the last operation has tried to grow the cluster, or 0 if that is not known."""

    def get_zone(self, member: str) -> str:
        """Return the name of a member's zone, or an empty string if it is unknown."""
        if self.layout:
            return self.layout.get_subnet(member).zone
        return next((instance.zone for instance in self.situation.instances if instance.member == member), "")


def list_members_that_are_down(situation: Situation) -> list[str]:
    """Return the names of the stack's members that are unhealthy, stopped, or no longer in the cluster."""
    members = situation.assessment.members if situation.report.state else ()
    return sorted(
        {member.name for member in members if member.is_own and not member.is_serving}
        & set(situation.stack_members)
    )


def find_zone_failures(observed: ZoneObservations) -> dict[str, ZoneFailure]:
    """Return the most telling evidence against each failed zone, by the name of the zone."""
    impaired = observed.layout.network.impaired_zones if observed.layout else {}
    evidence = (
        *(
            ZoneFailure(zone, f"AWS reports that the zone {zone} is {state}")
            for zone, state in impaired.items()
        ),
        *_find_power_failures(observed),
        *(failure for _, failure in _find_launch_failures(observed)),
    )
    return {failure.zone: failure for failure in reversed(evidence) if failure.zone}


def _find_power_failures(observed: ZoneObservations) -> Iterator[ZoneFailure]:
    """Yield the evidence from instances that EC2 could not start or stop, as long as their members are down."""
    situation = observed.situation
    down = list_members_that_are_down(situation)
    refused_to_healing = situation.report.list_affected_members("capacity")
    for instance in situation.instances:
        if instance.member not in down:
            continue

        failure = observed.power_failures.get(instance.id)
        place = f"{instance.label} in the zone {instance.zone}"
        if instance.state == "stopped" and (
            instance.state_reason == f"Server.{INSUFFICIENT_CAPACITY_CODE}"
            or instance.member in refused_to_healing
            or (failure and failure.code == INSUFFICIENT_CAPACITY_CODE)
        ):
            yield ZoneFailure(
                instance.zone, f"EC2 had no capacity to start {place}", is_lack_of_capacity=True
            )
        elif failure and (failure.action == "start") == (instance.state == "stopped"):
            yield ZoneFailure(instance.zone, f"EC2 could not {failure.action} {place} ({failure.code})")
        elif _is_stop_overdue(instance, observed.now):
            yield ZoneFailure(
                instance.zone,
                f"EC2 has been stopping {place} for more than {STOP_TIMEOUT_SECONDS / 60:.0f} minutes",
            )


def _is_stop_overdue(instance: MemberInstance, now: float) -> bool:
    """Return whether EC2 itself shows that a stop hangs. This works even if another computer has requested the stop."""
    requested_at = instance.state_changed_at
    return (
        instance.state == "stopping"
        and requested_at is not None
        and now - requested_at > STOP_TIMEOUT_SECONDS
    )


def _find_launch_failures(observed: ZoneObservations) -> Iterator[tuple[str, ZoneFailure]]:
    """Yield the member and the evidence for each instance that EC2 could not launch in the last stack operation.

    An old failure counts only while its member is down.
    """
    situation = observed.situation
    for failure in observed.stack_failures:
        if failure.resource != "Instance" or not (number := MEMBER_STACK_NAME_PATTERN.search(failure.stack)):
            continue

        member = f"{situation.parameters.cluster_name}-{number[1]}"
        is_down = member in list_members_that_are_down(situation)
        if not is_down and observed.now - failure.at.timestamp() > EVIDENCE_LIFETIME_SECONDS:
            continue

        if match := NO_CAPACITY_PATTERN.search(failure.message):
            zone = match["zone"] or observed.get_zone(member)
            text = f"EC2 had no capacity to launch {member} in the zone {zone}"
            yield member, ZoneFailure(zone, text, is_lack_of_capacity=True)
        elif is_down and EC2_SERVER_ERROR_PATTERN.search(failure.message):
            yield member, ZoneFailure(observed.get_zone(member), f"EC2 could not launch {member}")


def diagnose_failed_zones(observed: ZoneObservations) -> list[Problem]:
    """Return the problems of members that are down in a failed zone, or that EC2 had no capacity to launch."""
    situation = observed.situation
    failures = find_zone_failures(observed)
    down = list_members_that_are_down(situation)

    if stranded := [member for member in down if observed.get_zone(member) in failures]:
        causes = [failures[zone] for zone in dict.fromkeys(map(observed.get_zone, stranded))]
        text = ". ".join(cause.text for cause in causes)
        if situation.report.has_quorum:
            return [_suggest_move(observed, text, stranded, down)]
        remedy = (
            "to keep its data, give a stopped instance another type with aws ec2 modify-instance-attribute"
            " --instance-id ID --instance-type TYPE, before you run etcd-resize repair"
        )
        return [Problem("zone", text, remedy if all(cause.is_lack_of_capacity for cause in causes) else "")]

    members = observed.layout.member_names if observed.layout else ()
    shortages = {
        member: failure for member, failure in _find_launch_failures(observed) if failure.is_lack_of_capacity
    }
    problems = [
        Problem("zone", failure.text, _describe_alternatives(observed, member, failures))
        for member, failure in shortages.items()
        if member in members
    ]

    new_members = sorted(shortages.keys() - set(members))
    if observed.layout and new_members and observed.attempted_size > len(members):
        text = ". ".join(shortages[member].text for member in new_members)
        grown = observed.layout.plan_growth(observed.attempted_size, new_members, failures)
        problems.append(Problem("zone", text, _describe_growth_alternatives(situation, grown)))

    return problems


def _describe_growth_alternatives(situation: Situation, grown: Layout | None) -> str:
    """Return the remedy for a growth without capacity. ``grown`` is None if no other zone can take the members."""
    other_type = _suggest_instance_type(situation) or "another InstanceType"
    remedy = (
        f"try again later, or grow with {other_type} and switch Members, which also replaces the old members"
    )
    if grown is None:
        return remedy

    assignments = [
        f"{name}={grown.parameters[name]}"
        for name in ("ClusterSize", "SubnetIds", "RouteTableIds")
        if grown.parameters.get(name) != situation.parameters.get(name)
    ]
    change = f"run {format_command('etcd-resize', 'deploy', *assignments)}"
    if situation.root_name != situation.name:
        change = f"set {' '.join(assignments)} in the template that nests this stack"

    zones = [grown.get_subnet(member).zone for member in grown.member_names]
    risk = f" although the loss of {find_critical_zone(zones)} would then cost the quorum,"
    warning = risk if has_critical_zone(zones) else ""
    return f"{remedy}. To send only the new members to other zones,{warning} {change}"


def _describe_alternatives(observed: ZoneObservations, member: str, failed_zones: Collection[str]) -> str:
    """Return the remedy for a member that is not stranded, but whose replacement EC2 had no capacity to launch."""
    zone = observed.layout and observed.layout.choose_refuge_zone(
        [member], {*failed_zones, observed.get_zone(member)}
    )
    move = f", or run etcd-resize replace {format_command(member, '--zone', zone)}" if zone else ""
    return f"try again later, or add {_suggest_instance_type(observed.situation) or 'another InstanceType'}{move}"


def _suggest_move(
    observed: ZoneObservations, text: str, stranded: Sequence[str], down: Sequence[str]
) -> Problem:
    """Return the problem of the ``stranded`` members, with the command that brings them back elsewhere."""
    failures = find_zone_failures(observed)
    names = format_command(*down)
    lacks_capacity = all(failures[observed.get_zone(member)].is_lack_of_capacity for member in stranded)
    other_type = _suggest_instance_type(observed.situation) if lacks_capacity else ""
    resize_command = f"etcd-resize replace {names} {other_type}" if other_type else ""
    move = f"move {', '.join(stranded)} to another zone"

    if not observed.layout:
        return Problem("zone", text, f"{move} with etcd-resize replace {names} --zone ZONE")

    if command := format_move_command(observed.layout, stranded, down, failures):
        remedy = move + (f", or run {resize_command}" if resize_command else "")
        # During an update, no next command is printed, although this one need not wait for an automatic replacement.
        if _may_be_replacing_automatically(observed.situation):
            zone = observed.layout.choose_refuge_zone(stranded, failures)
            remedy += (
                ". If the running update is an automatic replacement,"
                f" etcd-resize replace {names} --zone {zone} cancels it first"
            )
        return Problem("zone", text, remedy, command)

    remedy = (
        "choose another instance type" if lacks_capacity else "create one, or wait until the zone works again"
    )
    return Problem(
        "zone", f"{text}. The VPC has no suitable subnet in a working zone", remedy, resize_command
    )


def _may_be_replacing_automatically(situation: Situation) -> bool:
    """Return whether an update is running in a stack that replaces dead members by itself."""
    return situation.status == StackStatus.UPDATE_IN_PROGRESS and situation.parameters.heals_members


def format_move_command(
    layout: Layout, stranded: Sequence[str], down: Sequence[str], failed_zones: Collection[str]
) -> str:
    """Return the command that moves the ``stranded`` members to a working zone, or an empty string if there is none.

    No member can join while another one is down, so the command replaces all members in ``down``. Those that are not
    stranded keep their subnets.
    """
    if not (zone := layout.choose_refuge_zone(stranded, failed_zones)):
        return ""
    choices = {member: layout.list_candidate_subnets(member, zone) for member in stranded}
    if set(down) == set(stranded) or any(len(subnets) > 1 for subnets in choices.values()):
        return f"etcd-resize replace {format_command(*down, '--zone', zone)}"
    assignments = layout.format_assignments({member: subnets[0] for member, subnets in choices.items()})
    return " ".join(("etcd-resize replace", *down, *assignments))


def _suggest_instance_type(situation: Situation) -> str:
    """Return the next larger instance type as ``InstanceType=TYPE``, or an empty string. It fits the same image."""
    return "".join(suggest_larger_instance_type(situation.parameters))


def diagnose_stranded_orphans(situation: Situation, failed_zones: Collection[str]) -> list[Problem]:
    """Return a problem if instances without a member cannot be deleted yet, because their zone has failed."""
    names = ", ".join(
        instance.label for instance in find_orphaned_instances(situation) if instance.zone in failed_zones
    )
    text = f"these instances have no member any more, and are left in a zone that has failed: {names}"
    return (
        [Problem("zone", text, "when the zone works again, etcd-resize repair deletes them")] if names else []
    )


def diagnose_hanging_cleanup(terminating: Iterable[MemberInstance]) -> list[Problem]:
    """Return a problem if the cleanup of a stack update is waiting for these instances, which are shutting down."""
    names = ", ".join(
        f"{instance.id} (formerly {instance.member}, in {instance.zone})" for instance in terminating
    )
    text = (
        f"CloudFormation's cleanup is waiting for EC2 to terminate {names}. The cluster does not need this instance,"
        " but the stack accepts no other change meanwhile"
    )
    remedy = "wait. If the zone has failed, this can last until the zone works again, or until CloudFormation gives up"
    return [Problem("zone", text, remedy)] if names else []


def get_voter_zones(report: HealthReport, instances: Iterable[MemberInstance]) -> list[str]:
    """Return the zone of each voting member. An entry is empty if the stack has no instance for that member."""
    zones = {instance.address: instance.zone for instance in instances}
    return [zones.get(member.address, "") for member in report.members if not member.learner]


def find_layout_warning(situation: Situation, layout: Layout | None) -> Problem | None:
    """Return a warning if the loss of one zone would cost the quorum, with the moves that the VPC allows.

    ``layout`` is None if the VPC could not be described. There is no warning while members join or leave, or if the
    cluster has members whose zones are unknown. If only another size helps, ``find_size_warning`` has the warning.
    """
    zones = get_voter_zones(situation.report, situation.instances)
    is_complete = all(zones) and len(zones) == len(situation.parameters.member_names)
    if not (is_complete and has_critical_zone(zones)) or (
        situation.status.is_update and situation.status.may_change_members
    ):
        return None

    text = describe_critical_zone(zones)
    if layout is None:
        return Problem("zone", f"{text}. The subnets of the VPC could not be listed to find a better layout")

    # The newest instance is the one that a move has brought here, so it moves back.
    launch_times = {instance.member: instance.launched_at for instance in situation.instances}
    moves = layout.plan_rebalancing(
        sorted(layout.member_names, key=lambda member: (launch_times.get(member, 0.0), member), reverse=True)
    )
    if not moves:
        remedy = (
            f"{len(zones)} members need {count_needed_zones(len(zones))} zones. If the VPC lacks a subnet like theirs"
            " in one of them, create it, and move members there with etcd-resize replace MEMBER --zone ZONE"
        )
        return None if find_size_warning(situation, layout) else Problem("zone", text, remedy)

    command = " && ".join(
        f"etcd-resize replace {' '.join(sorted(member for member in moves if moves[member] == target))} --zone {target}"
        for target in sorted(set(moves.values()))
    )
    impaired = sorted(set(moves.values()) & set(layout.network.impaired_zones))
    remedy = (
        f"spread the members when {' and '.join(impaired)} works again" if impaired else "spread the members"
    )
    return Problem("zone", text, remedy, command)


def find_size_warning(situation: Situation, layout: Layout | None) -> Problem | None:
    """Return a warning if the loss of one zone would cost the quorum, but not with one member more or fewer.

    There is no warning during a stack operation, or unless the voters are exactly the members of the stack.
    """
    parameters = situation.parameters
    voters = {
        voter.name: voter.instance.zone if voter.instance else "" for voter in situation.assessment.voters
    }

    if (
        situation.is_changing
        or parameters.existing_endpoints
        or voters.keys() != set(parameters.member_names)
    ):
        return None

    zones = [voters[name] for name in parameters.member_names]
    next_zone = layout.get_subnet(parameters.format_member_name(len(zones) + 1)).zone if layout else ""
    remedy = suggest_safer_size(zones, next_zone)
    return Problem("zone", describe_critical_zone(zones), remedy) if remedy else None


def find_placement_problems(layout: Layout) -> list[Problem]:
    """Return the values of ``SubnetIds`` and ``InstanceType`` with which members certainly cannot be replaced.

    A deleted endpoint of a table in ``RouteTableIds`` is left out, because it is reported as a deleted resource.
    """
    network = layout.network
    listed = layout.parameters.route_tables
    subnets = filter(None, map(network.subnets.get, layout.parameters.subnets))
    problems = []

    if tables := {
        subnet.id: subnet.route_table
        for subnet in subnets
        if subnet.lacks_s3_route and subnet.route_table not in listed
    }:
        assignment = f"RouteTableIds={','.join(dict.fromkeys((*listed, *tables.values())))}"
        text = f"a new member could not join, because there is no route to S3 from {', '.join(tables)} in SubnetIds"
        remedy = f"restore that route, or set {assignment}"
        problems.append(Problem("join", text, remedy, format_command("etcd-resize", "deploy", assignment)))

    zones = {member: layout.get_subnet(member).zone for member in layout.member_names}
    if stranded := {
        member: zone
        for member, zone in zones.items()
        if zone in network.zone_names.values()
        and zone not in {*network.offering_zones, *network.impaired_zones}
    }:
        text = (
            f"{', '.join(stranded)} could not be replaced, because AWS does not offer the InstanceType"
            f" {layout.parameters.instance_type} in {', '.join(sorted(set(stranded.values())))}"
        )
        problems.append(Problem("join", text, "replace all members with another InstanceType"))

    return problems
