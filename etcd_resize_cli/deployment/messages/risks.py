"""Describe the stack changes that the command announces before it makes them. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.formats.versions import parse_minor_version
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.records import State
from etcd_resize.model.specs import ADVERTISED_NAME
from etcd_resize.planning.health.comparison import SPLIT_HELP
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.messages.change_set_summary import find_replaced_member_numbers
from etcd_resize_cli.diagnosis.checks.stack import check_snapshot_age_limit, check_snapshot_rate
from etcd_resize_cli.stack_parameters import StackParameters

SMALLEST_REDUNDANT_SIZE = 3
"""The smallest number of members that keeps its quorum after the loss of one."""
DISCOVERY_HELP = "docs/guides/replacing.md#programs-that-ask-etcd-for-its-members"
DOMAIN_HELP = "docs/guides/networks.md#change-the-domain"
ZONE_HELP = "docs/guides/networks.md#move-the-names-to-another-hosted-zone"
EFFECTS_OF_EMPTYING = {
    "AlarmEmail": "that address no longer gets the alarms",
    "AlarmTopicArn": "that topic no longer gets the alarms",
    "SnapshotCopyBucket": "the snapshots are no longer copied to another region or account",
    "SnapshotKeyArn": "new snapshots are no longer encrypted with that KMS key",
    "PermissionsBoundary": "no boundary limits the roles of the stack's functions",
}
"""What an update turns off if it empties one of the protective parameters that are empty by default."""


def describe_risks(stack: Stack, requested: Mapping[str, str]) -> Iterator[str]:
    """Yield a description of each risk that an update of a stack to the ``requested`` parameters has."""
    before = stack.parameters
    after = stack.parameters | requested
    if before.has_size and after.has_size and after.size < min(before.size, SMALLEST_REDUNDANT_SIZE):
        yield (
            f"{stack.name} shrinks from {before.size} members to {after.size}, which leaves no redundancy"
            f"{' within the stack' if after.existing_endpoints else ': the cluster stops if one member fails'}."
        )
    if after.etcd_version != before.etcd_version:
        yield from describe_upgrade_risk(stack, after.etcd_version)
    yield from _describe_dns_risk(stack, after)


def describe_empty_values(before: StackParameters, values: StackParameters) -> Iterator[str]:
    """Yield a description for each of the ``values`` that turns a protection off by being empty, 0 or ``off``.

    ``before`` holds the current parameters, and is empty for a new stack.
    """
    yield from (f"{finding}." for finding in check_snapshot_rate(values))

    if "SnapshotRate" in values or "SnapshotMaxAgeHours" in values:
        after = StackParameters({"SnapshotMaxAgeHours": "0", **before, **values})
        yield from (f"{finding}." for finding in check_snapshot_age_limit(after))

    for name, effect in EFFECTS_OF_EMPTYING.items():
        had_value = before.get(name) and not (name == "SnapshotKeyArn" and before.is_snapshot_key_off)
        if had_value and values.get(name) == "":
            yield f"With an empty {name}, {effect}. Its value before this update is {before[name]}."

    if before and values.is_snapshot_key_off and not before.is_snapshot_key_off:
        yield "With SnapshotKeyArn=off, every role that may read the bucket can read the new snapshots."


def _describe_dns_risk(stack: Stack, after: StackParameters) -> Iterator[str]:
    """Yield a description if an update to the parameters ``after`` ends or interrupts the stack's DNS names.

    The stack's own zone hides every other one. It is empty before its records are written, and after they are deleted.
    """
    if not (domain := stack.parameters.resolve_domain(stack.name)):
        return
    if after.resolve_domain(stack.name) != domain:
        yield (
            f"The old names in {domain} stop resolving, so a client that still uses them loses etcd when it"
            f" reconnects, and Patroni demotes its primary. Follow the order in {DOMAIN_HELP}."
        )
    elif bool(stack.parameters.hosted_zone_id) != bool(after.hosted_zone_id):
        yield (
            f"{domain} will not resolve while the stack's own zone is empty and hides the other one, and a resolver"
            f" can remember that for up to 15 minutes. Clients cannot open new connections meanwhile ({ZONE_HELP})."
        )


def describe_upgrade_risk(stack: Stack, version: str) -> Iterator[str]:
    """Yield a description if ``version`` belongs to a newer minor version of etcd than the stack runs."""
    running, target = map(
        parse_minor_version, (stack.outputs.get("EtcdVersion", ""), version.strip().lower())
    )
    if running and target and target > running:
        old, new = (f"{major}.{minor}" for major, minor in (running, target))
        yield (
            f"{stack.name} moves from etcd {old} to {new}. Once all members run a newer minor version, the stack"
            f" cannot return to {old}."
        )


def replaces_all_members(stack: Stack, requested: Mapping[str, str]) -> bool:
    """Return whether an update to the ``requested`` parameters keeps none of the stack's current members."""
    return 0 < len(list_replaced_members(stack, requested)) == len(list_staying_numbers(stack, requested))


def list_replaced_members(stack: Stack, requested: Mapping[str, str]) -> list[str]:
    """Return the names of the members that get a new instance in an update to the ``requested`` parameters."""
    after = stack.parameters | requested
    staying = list_staying_numbers(stack, requested)
    numbers = find_replaced_member_numbers(stack.parameters, after, staying) if staying else []
    return list(map(stack.parameters.format_member_name, numbers))


def list_kept_members(stack: Stack, requested: Mapping[str, str]) -> list[str]:
    """Return the names of the members that keep their instance in an update to the ``requested`` parameters."""
    replaced = list_replaced_members(stack, requested)
    staying = map(stack.parameters.format_member_name, list_staying_numbers(stack, requested))
    return [name for name in staying if name not in replaced]


def list_staying_numbers(stack: Stack, requested: Mapping[str, str]) -> range:
    """Return the numbers of the members that the stack has before and after an update, or none for an invalid size."""
    before = stack.parameters
    after = stack.parameters | requested
    return range(1, min(before.size, after.size) + 1) if before.has_size and after.has_size else range(0)


def describe_type_risk(
    stack: Stack, requested: Mapping[str, str], state: State | None, instances: Iterable[MemberInstance]
) -> Iterator[str]:
    """Yield a description for each replaced member that loses an instance type which the stack has not given it.

    If the stored ``state`` cannot be read, any other type than that of the stack's parameter is announced.
    """
    old_type = stack.parameters.instance_type
    new_type = (stack.parameters | requested).instance_type
    replaced = list_replaced_members(stack, requested)
    settings = {managed.instance: managed.launch_settings for managed in state.members} if state else {}
    for instance in instances:
        launch_type = settings.get(instance.id, {}).get("InstanceType", "") if state else old_type
        if instance.member in replaced and instance.loses_changed_type(launch_type, new_type):
            yield (
                f"{instance.label} has the type {instance.instance_type}, but its replacement gets {new_type}. To give"
                f" new members the same type, set InstanceType={instance.instance_type}."
            )


def describe_address_risk(stack: Stack, state: State | None) -> Iterator[str]:
    """Yield a description if the replacement of all members changes every address that the clients have."""
    if stack.clients_have_addresses and not (state and state.external_endpoints):
        yield (
            "The clients have the members' IP addresses, and all of these change. Each client loses etcd until you"
            " give it the new ClientEndpoints."
        )


def describe_refresh_risk(
    before: StackParameters, after: StackParameters, *, clients_have_addresses: bool = False
) -> Iterator[str]:
    """Yield a description if a change lets ``RefreshDays`` replace members that clients know only by address."""
    is_changed = any(before.get(name) != after.get(name) for name in ("RefreshDays", "Domain"))
    has_addresses = clients_have_addresses or after.get("Domain") == "off"
    if is_changed and after.refreshes_members and has_addresses:
        yield (
            "With RefreshDays, the stack replaces all members by itself, which changes their IP addresses. Each"
            " client that has these addresses then loses etcd until you give it the new ClientEndpoints."
        )


def describe_discovery_risk(stack: Stack, requested: Mapping[str, str], state: State | None) -> Iterator[str]:
    """Yield a description if none of the URLs that the members advertise may outlive the replacement of all members.

    ``state`` is the cluster's stored state, or None if it cannot be read.
    """
    if state and state.external_endpoints:
        return  # The members outside the stack stay.

    domain = (stack.parameters | requested).resolve_domain(stack.name)
    if (
        not domain
        or domain != stack.parameters.resolve_domain(stack.name)
        or (state and all(member.launch_settings[ADVERTISED_NAME] != domain for member in state.members))
    ):
        cause = "advertise no DNS name that outlives them"
    elif stack.clients_have_addresses:
        cause = f"advertise {domain}, but ClientEndpoints has addresses because clients cannot use that name"
    elif state is None:
        cause = "may advertise no DNS name that outlives them"
    else:
        return

    yield (
        f"The current members {cause}, so afterwards restart each program that takes its endpoints from etcd only"
        f" once, like Vault ({DISCOVERY_HELP})."
    )


def describe_data_risk(report: HealthReport) -> Iterator[str]:
    """Yield a description if a change of the members could discard writes that the cluster lacks.

    A single member that no longer lists the others may have been started with ``--force-new-cluster``.
    """
    diverged = [divergence.member for divergence in report.divergences or ()]
    unlisted = report.list_affected_members("stray") if len(report.members) == 1 else []
    if names := sorted({*diverged, *unlisted} - set(report.abandoned)):
        yield f"{', '.join(names)} may have writes that the cluster lacks. This change discards them ({SPLIT_HELP})."


def describe_unknown_data_risk(reason: str) -> str:
    """Say that the risk of ``describe_data_risk`` cannot be judged, and give the ``reason``."""
    return (
        "It is unknown whether a member that leaves has writes that the cluster lacks, because there is no health"
        f" report: {reason}"
    )
