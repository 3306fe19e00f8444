"""Decide whether and how a stack removes the old members of a cluster that it has joined."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from etcd_resize.errors import Problem
from etcd_resize.model.maintenance.adoption import AdoptionSurvey, ClientTraffic
from etcd_resize.model.membership import ClusterView, Member, compute_quorum_size
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    Plan,
    Refuse,
    RemoveMember,
    Step,
    Wait,
    WaitUntilStable,
)
from etcd_resize.model.probes.member_activity import MemberActivity
from etcd_resize.model.records import State
from etcd_resize.planning.rules import (
    Progress,
    format_member_labels,
    plan_leadership_transfer,
    plan_refusal_if_corrupt,
    plan_wait_if_no_quorum,
    plan_wait_if_removal_unsafe,
    plan_wait_if_unhealthy,
)

_REQUESTS_PER_HEALTH_CHECK = {"Range": 2, "Put": 1}
"""The requests that the stack's own health check can send to a member after its status request: a test read, the
search for paused Patroni clusters, and a test write."""


def list_old_members(view: ClusterView, state: State) -> list[Member]:
    """Return the members that the stack has not added, in the order of their removal: the unhealthy ones first."""
    return sorted(
        (member for member in view.members if not member.hosts & state.addresses),
        key=lambda member: (member.health.serving, not member.is_learner, member.name),
    )


def find_removal_blocker(view: ClusterView, state: State) -> Wait | Refuse | None:
    """Return the step that keeps the old members from being removed one after the other, or None."""
    if view.cluster_id != state.cluster_id:
        return Refuse("another cluster answers at the addresses of the stack's members", CHECK_STATUS_REMEDY)
    if not state.settled or state.deleting:
        return Refuse("a change of the stack's members has not finished", CHECK_STATUS_REMEDY)
    old_members = list_old_members(view, state)
    return (
        plan_wait_if_no_quorum(view)
        or plan_refusal_if_corrupt(view)
        or plan_wait_if_removal_unsafe(view, *old_members)
        or plan_wait_if_unhealthy([voter for voter in view.voters if voter not in old_members])
    )


def plan_next_removal(
    view: ClusterView, state: State, confirmed_ids: Collection[int], stabilization: float, progress: Progress
) -> Plan:
    """Plan to move the leadership to one of the stack's members, and to remove one old member.

    ``confirmed_ids`` are the old members that the command has just examined. The plan is empty as soon as one of them
    has left, so a repeated request removes no second member.
    """
    goal = "remove an old member"
    old_members = list_old_members(view, state)

    if blocker := find_removal_blocker(view, state):
        return Plan(goal, (blocker,))
    if unexpected := [member for member in old_members if member.id not in confirmed_ids]:
        reason = f"{format_member_labels(unexpected)} has joined the cluster in the meantime"
        return Plan(goal, (Refuse(reason, "run etcd-resize adopt again"),))
    if not old_members or len(old_members) < len(confirmed_ids):
        return Plan(goal)

    steps: list[Step] = []
    if view.leader and view.leader in old_members:
        steps.append(plan_leadership_transfer(view, view.leader, old_members, progress.transfers))
    if progress.healthy_for < stabilization:
        steps.append(WaitUntilStable(stabilization))
    return Plan(goal, (*steps, RemoveMember(old_members[0])))


def compute_client_traffic(
    earlier: MemberActivity | None, first: MemberActivity | None, last: MemberActivity | None
) -> ClientTraffic | None:
    """Compute the traffic of a member's clients between two readings, or return None if it is unknown.

    The requests of the stack's health checks are deducted. A check can be under way at the ``first`` reading, so
    the checks are counted from an ``earlier`` one.
    """
    if last is None:
        return None
    if first is None or any(last.requests.get(method, 0) < count for method, count in first.requests.items()):
        # A reading is missing, or the member has restarted. Open streams still prove that it has clients.
        return ClientTraffic(last.open_streams) if last.open_streams else None
    checks = max(last.status_requests - (earlier or first).status_requests, 0)
    requests = sum(
        max(count - first.requests.get(method, 0) - checks * _REQUESTS_PER_HEALTH_CHECK.get(method, 0), 0)
        for method, count in last.requests.items()
    )
    return ClientTraffic(last.open_streams, requests)


def find_obstacles(survey: AdoptionSurvey) -> Iterator[Problem]:
    """Yield the reasons to refuse an adoption that the user cannot override."""
    if managed := [old.member for old in survey.old_members if old.is_managed]:
        yield Problem(
            "foreign",
            f"another stack manages {format_member_labels(managed)}, and would add its members again",
            "let that stack remove them, see docs/guides/migrating.md#move-a-cluster-out-of-a-stack",
        )
    if survey.blocker:
        yield survey.blocker


def find_risks(survey: AdoptionSurvey) -> Iterator[Problem]:
    """Yield the reasons to refuse an adoption that the user can override."""
    if busy := [old.member for old in survey.old_members if old.traffic not in {None, ClientTraffic()}]:
        yield Problem(
            "client",
            f"clients still use {format_member_labels(busy)}",
            "give them only the stack's members as endpoints, and restart them. Patroni also needs use_proxies: true",
        )

    old_voters = sum(not old.member.is_learner for old in survey.old_members)
    before, after = (size - compute_quorum_size(size) for size in (old_voters, survey.own_voters))
    if after < before:
        yield Problem(
            "size",
            f"the {old_voters} old members survive the failure of {before}, but the stack has only {survey.own_voters}",
            f"first run etcd-resize resize {2 * before + 1}",
        )
