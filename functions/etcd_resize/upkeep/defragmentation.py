"""Defragments one member after the other, as ``planning.housekeeping`` decides."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, field

from etcd_resize import steps
from etcd_resize.errors import GaveUp
from etcd_resize.model.membership import ClusterView, Identity, Member
from etcd_resize.model.plan import Defragment, Disarm, Drain, MoveLeader, Plan
from etcd_resize.planning import housekeeping
from etcd_resize.planning.rules import Progress
from etcd_resize.services import Answer
from etcd_resize.steps import Loop
from etcd_resize.upkeep.action import Maintained


def defragment(of: Maintained) -> Answer:
    """Defragment all members."""
    return Defragmentation(of, automatic=False).run()


def tidy(of: Maintained) -> Answer:
    """Defragment the members for which it is worth it, if nothing is in the way."""
    return Defragmentation(of, automatic=True).run()


@dataclass
class Defragmentation:
    """One run over the members. If it fails in the middle, the other members are as they were."""

    of: Maintained
    automatic: bool
    _sizes: dict[str, int] = field(default_factory=dict)
    """The bytes that each defragmented member had, by its name."""
    _longest: float = 0.0
    """Seconds that the slowest member needed."""
    _draining: dict[int, Identity] | None = None
    _lock: ExitStack = field(default_factory=ExitStack)
    _has_lock: bool = False
    """It is taken before the first restart, so that a run without one is never refused."""

    def run(self) -> Answer:
        """How many bytes each member had, and has."""
        of = self.of
        actions: dict[type, steps.Action] = {
            MoveLeader: lambda step: of.gateway.move_leader(step.leader, step.target),
            Drain: self._drain,
            Defragment: self._defragment,
            Disarm: lambda _: of.gateway.disarm(),
        }
        with self._lock:
            view = Loop(actions, of.stack.services.clock, of.deadline).run(of.look, self._plan)
        after = {member.name: member.health.db_size for member in view.members}
        changes = [f"{name} from {size} to {after[name]} bytes" for name, size in self._sizes.items()]
        return {"Defragmented": "; ".join(changes) or "none"}

    def _plan(self, view: ClusterView, progress: Progress) -> Plan:
        # A resize may begin at any time, and then no member restarts. This function may not ask CloudFormation.
        state = self.of.stack.state
        if self._draining is None and any(map(housekeeping.pauses_long, view.voters)):
            self._draining = steps.draining(self.of.stack, view.voters)
        draining = (self._draining or {}) if state.settled else {}
        if self.automatic:
            return housekeeping.plan_tidying(
                view, progress, quotas=state.quotas, draining=draining, resizing=not state.settled
            )
        return housekeeping.plan_defragmentation(view, progress, quotas=state.quotas, draining=draining)

    def _drain(self, step: Drain) -> None:
        seconds = self._time_for(step.member)
        if not self._has_lock:
            self._lock.enter_context(self.of.stack.restarting(seconds))
            self._has_lock = True
        self.of.gateway.drain(step.member, (self._draining or {})[step.member.id])

    def _defragment(self, step: Defragment) -> None:
        seconds = self._time_for(step.member)
        self.of.gateway.defragment(step.member)
        self._longest = max(self._longest, seconds - self._seconds_left)
        self._sizes[step.member.name] = step.member.health.db_size

    @property
    def _seconds_left(self) -> float:
        return self.of.deadline - self.of.stack.services.clock.monotonic()

    def _time_for(self, member: Member) -> float:
        """The seconds that are left. Raises GaveUp if the slowest member needed more."""
        if self._longest > self._seconds_left:
            raise GaveUp(
                f"no time was left for {member.label}",
                f"use etcdctl defrag (done: {', '.join(self._sizes) or 'none'})",
            )
        return self._seconds_left
