"""Collect the evidence with which a resize is refused before it launches an instance or removes a member."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from dataclasses import replace

from etcd_resize.engine.admission import POLL_INTERVAL_SECONDS
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_description import STALE_STATUS_SECONDS, StackDescription
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.health.report import MemberFigures, StoredMember
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Refuse, Wait
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.planning.health.assessment import assess_cluster, assess_view
from etcd_resize.planning.health.evidence import MemberEvidence, collect_figures
from etcd_resize.planning.rules import find_resize_blocker

logger = logging.getLogger(__name__)


def check_staying_members(
    stack: ManagedStack, state: State, record: StoredSettings, view: ClusterView
) -> Wait | Refuse | None:
    """Return a step that holds the update back if it is a resize beside a member that is down and stays.

    AWS and the agents are asked only about the members that do not serve, including those that etcd no longer lists.
    Whatever they do not answer is unknown, and refuses nothing.
    """
    size = stack.settings.size
    previous_size = int(dict(record.previous_properties).get("ClusterSize", size))
    if size == previous_size:
        return None

    members = _list_current_members(stack, state)
    serving_hosts = {host for member in view.members if member.health.serving for host in member.hosts}
    suspects = [
        desired
        for index, desired in enumerate(members[:size])
        if desired.identity.address not in serving_hosts and not _may_be_replaced(stack, record, index)
    ]
    if not suspects:
        return None

    report = replace(
        assess_view(view).report,
        managed=tuple(
            StoredMember(desired.name, desired.identity.address, desired.instance) for desired in suspects
        ),
        evidence=_fetch_figures(stack, suspects, view) if size > previous_size else {},
    )
    return find_resize_blocker(
        assess_cluster(report, list(_describe_instances(stack, suspects))),
        {desired.identity.address for desired in suspects},
        grows=size > previous_size,
        removes_voter=any(desired.identity.address in view.voter_hosts for desired in members[size:]),
    )


def may_remove_voter(stack: ManagedStack, state: State, record: StoredSettings, view: ClusterView) -> bool:
    """Return whether the update may remove one of the stack's voters, for which it needs a snapshot."""
    staying = {
        desired.identity.address
        for index, desired in enumerate(_list_current_members(stack, state)[: stack.settings.size])
        if not _may_be_replaced(stack, record, index)
    }
    return bool((state.addresses - staying) & view.voter_hosts)


def _list_current_members(stack: ManagedStack, state: State) -> list[DesiredMember]:
    """Return the members that the stack has before the update, in the order of their numbers."""
    entries = next(iter(state.reconciled_member_lists), ())
    has_tls = stack.settings.tls_settings is not None
    return [
        desired.with_cluster(stack.cluster, tls=has_tls)
        for desired in map(DesiredMember.parse, entries)
        if desired
    ]


def _describe_instances(stack: ManagedStack, members: Sequence[DesiredMember]) -> Iterator[MemberInstance]:
    """Yield the instances of these members, except for those whose state EC2 fails to return."""
    for desired in members:
        try:
            status = stack.services.instances.get_state_and_scheduled_stop(desired.instance)
        except EtcdResizeError as reason:
            logger.warning("cannot check whether the instance of %s runs: %s", desired.name, reason)
        else:
            yield MemberInstance(desired.name, desired.identity.address, desired.instance, status.state)


def _fetch_figures(
    stack: ManagedStack, members: Sequence[DesiredMember], view: ClusterView
) -> dict[str, MemberFigures]:
    """Return what the agents report about these members, by name. The result is empty if they cannot be asked."""
    try:
        statuses = stack.services.proxy.get_instance_statuses([desired.identity for desired in members])
    except EtcdResizeError as reason:
        logger.warning("cannot check whether the unhealthy members are down: %s", reason)
        return {}

    return {
        desired.name: collect_figures(
            MemberEvidence(desired.name, health=member.health, status=statuses[desired.identity])
        )
        for desired in members
        if (member := view.find_member_by_url(desired.identity.peer_url))
    }


def _may_be_replaced(stack: ManagedStack, record: StoredSettings, index: int) -> bool:
    """Return whether the update may replace the member with this index. An unknown answer counts as yes."""
    if not record.markers.current or record.markers.current[index] != record.previous_markers.current[index]:
        return True

    # Another subnet also replaces a member, and the settings do not have the subnets.
    try:
        description = _describe_updating_stack(stack, record.stack_id)
        subnets = description.parameters.get("SubnetIds")
        if not subnets:
            return False
        nested = stack.services.stacks.find_member_stack(record.stack_id, index + 1)
    except EtcdResizeError as reason:
        logger.warning("cannot check whether member %d moves to another subnet: %s", index + 1, reason)
        return True

    if description.status != StackStatus.UPDATE_IN_PROGRESS or not nested:
        return True
    subnet_ids = [subnet.strip() for subnet in subnets.split(",")]
    return nested.parameters.get("SubnetId") != subnet_ids[index % len(subnet_ids)]


def _describe_updating_stack(stack: ManagedStack, stack_id: str) -> StackDescription:
    """Return the description of the stack during its update. An outdated one would have the previous parameters."""
    stacks = stack.services.stacks
    clock = stack.services.clock
    deadline = clock.monotonic() + STALE_STATUS_SECONDS
    while True:
        description = stacks.describe(stack_id)
        if description.status == StackStatus.UPDATE_IN_PROGRESS or clock.monotonic() >= deadline:
            return description
        clock.sleep(POLL_INTERVAL_SECONDS)
