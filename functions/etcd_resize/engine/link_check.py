"""Examine the links between the members before a step that takes the leader away.

While the leader stays, every member that serves has proved its link to it. The links between the followers matter only
without the leader. Examining them can take seconds, so the control loops do not do that in every round.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from etcd_resize.engine.stack import Stack
from etcd_resize.errors import Retryable
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Defragment, MoveLeader, Plan
from etcd_resize.planning.health.links import add_agent_reports, build_peer_links, map_metrics_to_hosts
from etcd_resize.planning.rules import wait_until_safe


def plan_with_links(
    stack: Stack, gateway: Gateway, view: ClusterView, plan: Callable[[ClusterView], Plan]
) -> Plan:
    """Make a plan for a view. If its next step takes the leader away, examine the links, and plan again."""
    draft = plan(view)
    step = next(iter(draft.steps), None)
    if not (isinstance(step, MoveLeader) or (isinstance(step, Defragment) and step.member == view.leader)):
        return draft
    hosts = {host for voter in view.voters if voter.health.reachable for host in voter.hosts}
    identities = [managed.identity for managed in stack.state.members if managed.identity.address in hosts]
    try:
        examination, statuses = gateway.examine_with_statuses(view.cluster_id, "", "", identities)
    except Retryable as error:
        return replace(draft, steps=(wait_until_safe(error.problem.text, error.problem.remedy),))
    links = add_agent_reports(
        build_peer_links(examination),
        map_metrics_to_hosts(examination),
        statuses,
        stack.services.clock.time(),
    )
    current = examination.view if examination.view.cluster_id == view.cluster_id else view
    return plan(replace(current, links=links))
