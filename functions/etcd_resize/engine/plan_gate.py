"""Pass the steps of a control loop's plans through the gate, and gather the evidence that the gate needs.

A step that disrupts no member costs no call. Examining the links can take seconds, so that happens only if the verdict
depends on them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Self

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Retryable, before_disruption
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.gate import DisruptionGate, LockHeld
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import (
    Defragment,
    Drain,
    MoveLeader,
    Plan,
    Refuse,
    RemoveMember,
    Step,
    Wait,
    WaitCause,
)
from etcd_resize.planning.disruptions import Disruption, find_disruption
from etcd_resize.planning.health.links import add_agent_reports, build_peer_links, map_metrics_to_hosts
from etcd_resize.planning.rules import can_drain_beside_other_stack, plan_wait_if_unsafe, plan_wait_until_safe

LOCK_WAIT_CAUSE: WaitCause = "lock"


class PlanDisruptionGate:
    """The gate for one control loop. Leaving the ``with`` block releases the lock."""

    def __init__(
        self,
        stack: ManagedStack,
        gateway: ProxyGateway,
        holder: str,
        *,
        lock_timeout: float = 0.0,
        may_overtake: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the gate. See ``DisruptionGate`` for ``holder`` and ``may_overtake``.

        ``lock_timeout`` is the number of seconds for which a plan waits while another operation holds the lock.
        """
        self._stack = stack
        self.gateway = gateway
        self._lock_timeout = lock_timeout
        services = stack.services
        self._gate = DisruptionGate(
            services.state_store, stack.prefix, services.clock, holder, stack.has_lock, may_overtake
        )
        self._reviewed: tuple[Step, Disruption, ClusterView] | None = None
        """The only step that may be applied next, with its effect and the view on which it was judged."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._gate.__exit__()

    def review(self, view: ClusterView, make_plan: Callable[[ClusterView], Plan]) -> Plan:
        """Make a plan whose first step may pass the gate, or else a plan that waits or refuses.

        ``make_plan`` is called again whenever there is newer or better evidence.
        """
        self._reviewed = None
        while True:
            plan = make_plan(view)
            disruption = find_disruption(next(iter(plan.steps), None), view)
            if not disruption:
                return plan

            try:
                self._check_event_is_newest()
                is_view_outdated = self._gate.reserve(disruption)
                needs_links = disruption.needs_links
                lacks_links = needs_links and view.links is None
                if not (is_view_outdated or lacks_links):
                    break
                current = self._examine_links(view) if needs_links else self.gateway.view()
            except LockHeld as error:
                return replace(plan, steps=(self._wait_for_lock_or_refuse(error),))
            except Retryable as error:
                return replace(plan, steps=(plan_wait_until_safe(error.problem.text, error.problem.remedy),))

            if current.cluster_id != view.cluster_id:
                return replace(plan, steps=(plan_wait_until_safe("another cluster has answered"),))
            view = current

        if blocker := plan_wait_if_unsafe(disruption.judge()):
            return replace(plan, steps=(blocker,))
        self._reviewed = plan.steps[0], disruption, view
        return plan

    @before_disruption()
    def admit(self, step: Step) -> ClusterView:
        """Let the step that ``review`` has just returned pass, and return the view on which it was judged.

        Raises Retryable if the step needs another review.
        """
        reviewed, self._reviewed = self._reviewed, None
        if not reviewed or reviewed[0] is not step:
            raise AssertionError(f"this step has bypassed the review of the gate: {step}")
        _, disruption, view = reviewed
        self._gate.admit(disruption)
        self._check_event_is_newest()
        return view

    def move_leader(self, step: MoveLeader) -> None:
        """Transfer the leadership."""
        self.admit(step)
        self.gateway.move_leader(step.leader, step.target)

    def remove_member(self, step: RemoveMember, drain: Identity | None = None) -> None:
        """Remove a member. If ``drain`` names its instance, it first sends its clients away if that is safe."""
        view = self.admit(step)
        may_drain = can_drain_beside_other_stack(view, self._stack.state.addresses)
        if drain and may_drain:
            self._stack.record_planned_restart(step.member)
        self.gateway.remove(step.member, drain if may_drain else None)

    def drain_member(self, step: Drain, identity: Identity) -> None:
        """Restart a member gracefully, so that its clients move to other members."""
        self.admit(step)
        self._stack.record_planned_restart(step.member)
        self.gateway.drain(step.member, identity)

    def defragment_member(self, step: Defragment) -> None:
        """Defragment a member, which answers no health check meanwhile."""
        self.admit(step)
        self._stack.record_planned_restart(step.member)
        self.gateway.defragment(step.member)

    def _check_event_is_newest(self) -> None:
        """Raise Overtaken in a superseded event, which must neither take a step nor overtake its successor."""
        if self._gate.is_stack_event:
            self._stack.lock.check_held()

    def _wait_for_lock_or_refuse(self, error: LockHeld) -> Wait | Refuse:
        problem = error.problem
        if not self._lock_timeout:
            return Refuse(problem.text, problem.remedy)
        return Wait(
            LOCK_WAIT_CAUSE,
            problem.text,
            self._lock_timeout,
            poll_quickly=True,
            remedy=problem.remedy,
            restarts_stabilization=False,
        )

    def _examine_links(self, view: ClusterView) -> ClusterView:
        """Return a new view of the cluster that includes the links between its voters."""
        hosts = {host for voter in view.voters if voter.health.reachable for host in voter.hosts}
        identities = [
            managed.identity for managed in self._stack.state.members if managed.identity.address in hosts
        ]
        examination, statuses = self.gateway.examine_with_statuses(view.cluster_id, "", "", identities)
        links = add_agent_reports(
            build_peer_links(examination),
            map_metrics_to_hosts(examination),
            statuses,
            self._stack.services.clock.time(),
        )
        return replace(examination.view, links=links)
