"""Examine and remove the old members of a cluster that the stack has joined, for ``etcd-resize adopt``.

Each invocation removes at most one member, so that an interrupted command stops the adoption. No progress is stored,
because etcd's member list shows what is left to do.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from etcd_resize.engine.control_loop import ControlLoop, StepHandler
from etcd_resize.engine.plan_gate import PlanDisruptionGate
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.engine.startup import explain_pending_start
from etcd_resize.errors import Problem, Refused
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.maintenance.certificate_delivery import build_member_identity
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.instance_status import READY
from etcd_resize.model.maintenance.adoption import CLIENT_WINDOW_SECONDS, AdoptionSurvey, OldMember
from etcd_resize.model.maintenance.maintenance_operations import AppliedSteps
from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from etcd_resize.model.plan import CHECK_STATUS_REMEDY, MoveLeader, Plan, RemoveMember
from etcd_resize.model.probes.member_activity import MemberActivity
from etcd_resize.planning.adoption.old_members import (
    compute_client_traffic,
    find_removal_blocker,
    list_old_members,
    plan_next_removal,
)
from etcd_resize.planning.network.advertised_urls import select_remote_urls
from etcd_resize.planning.rules import Progress

HEALTH_CHECK_SECONDS = 2.0
"""How long a health check usually takes at most from its first request to a member to its last one."""
REMOVAL_TIMEOUT_SECONDS = 90.0
"""How long one removal may take in addition to ``StabilizationSeconds``."""
LOCK_TIMEOUT_SECONDS = 90.0
"""How long a removal waits for the lock, which the invocation of an interrupted command may still hold."""


def _connect_to_own_members(stack: ManagedStack) -> ProxyGateway:
    """Return a gateway that does not rely on ``ExistingEndpoints``, whose members may have left.

    Raises Refused if the stack has not joined an existing cluster.
    """
    if not stack.settings.endpoints:
        raise Refused("the stack has no ExistingEndpoints, so there is nothing to adopt", CHECK_STATUS_REMEDY)
    return stack.connect_to_endpoints(stack.state.endpoints)


def survey_old_members(context: MaintenanceContext) -> AdoptionSurvey:
    """Examine the cluster and the clients of its old members."""
    stack = context.stack
    gateway = _connect_to_own_members(context.stack)
    view = gateway.view()
    state = stack.state

    old_members = list_old_members(view, state)
    blocker = find_removal_blocker(view, state)
    own_voters = [voter for voter in view.voters if voter not in old_members]
    history = next(iter(_read_activity(gateway, own_voters).values()), MemberActivity("", {}))
    compactions = {
        (settings.get("AutoCompactionMode", ""), settings.get("AutoCompactionRetention", ""))
        for settings in (managed.launch_settings for managed in state.members)
    }

    return AdoptionSurvey(
        _examine_old_members(stack, gateway, old_members) if old_members else (),
        len(own_voters),
        Problem("refused", blocker.reason, blocker.remedy) if blocker else None,
        None if history.compact_revision is None else max(history.compact_revision, 1),
        history.revision,
        tuple(sorted(compactions)),
    )


def _examine_old_members(
    stack: ManagedStack, gateway: ProxyGateway, members: Sequence[Member]
) -> tuple[OldMember, ...]:
    """Measure the client traffic of each member, and find out whether an agent of this project runs beside it."""
    identities = {member.id: build_member_identity(stack.cluster, member) for member in members}
    statuses = stack.services.proxy.get_instance_statuses(identities.values())

    readings = [_read_activity(gateway, members)]
    for seconds in (HEALTH_CHECK_SECONDS, CLIENT_WINDOW_SECONDS):
        stack.services.clock.sleep(seconds)
        readings.append(_read_activity(gateway, members))

    return tuple(
        OldMember(
            member,
            compute_client_traffic(*(reading.get(format_hex_id(member.id)) for reading in readings)),
            is_managed=statuses[identities[member.id]].state == READY,
        )
        for member in members
    )


def _read_activity(gateway: ProxyGateway, members: Sequence[Member]) -> dict[str, MemberActivity]:
    """Return the counters of those members that serve their metrics, by the ID that each page contains."""
    urls = [url for member in members for url in select_remote_urls(member.client_urls)]
    return {activity.member_id: activity for activity in gateway.fetch_activity(urls)}


def remove_next_old_member(context: MaintenanceContext, confirmed_ids: Sequence[int]) -> AppliedSteps:
    """Remove one of the old members that have these IDs, and return the steps that were taken."""
    stack = context.stack
    gateway = _connect_to_own_members(context.stack)
    clock = stack.services.clock
    stabilization = stack.settings.stabilization_seconds
    gate = PlanDisruptionGate(stack, gateway, "etcd-resize adopt", lock_timeout=LOCK_TIMEOUT_SECONDS)
    applied_steps: list[str] = []

    def apply_step(step: MoveLeader | RemoveMember) -> None:
        if isinstance(step, MoveLeader):
            gate.move_leader(step)
        else:
            gate.remove_member(step)
        applied_steps.append(str(step))

    def plan_next_steps(view: ClusterView, progress: Progress) -> Plan:
        # The state is read for each plan, because a stack update can begin at any time.
        return gate.review(
            view,
            lambda current: plan_next_removal(current, stack.state, confirmed_ids, stabilization, progress),
        )

    handlers: dict[type, StepHandler] = {MoveLeader: apply_step, RemoveMember: apply_step}
    timeout = LOCK_TIMEOUT_SECONDS + stabilization + REMOVAL_TIMEOUT_SECONDS
    with gate:
        ControlLoop(
            handlers,
            clock,
            min(context.deadline, clock.monotonic() + timeout),
            explain_start=partial(explain_pending_start, stack),
        ).run(gateway.view, plan_next_steps)
    return {"Steps": applied_steps}
