"""Describe whom a step disrupts, and decide what the gate requires of that step."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    Defragment,
    Drain,
    MoveLeader,
    RebootInstance,
    RemoveMember,
    RestartMember,
    Step,
)
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    Quorum,
    Role,
    assess_view,
    join_names,
)
from etcd_resize.planning.safety import Risk, Verdict, choose_successor, judge_removal, judge_stop


class Effect(Enum):
    """What a step does to members."""

    STOP = auto()
    """They stop, restart or pause."""
    REMOVE = auto()
    LEAD = auto()
    """The member takes over the leadership."""


@dataclass(frozen=True)
class Disruption:
    """The effect of one step on some members, together with the evidence by which the step is judged."""

    effect: Effect
    members: tuple[AssessedMember, ...]
    assessment: Assessment

    def judge(self) -> Verdict:
        """Ask the safety rule whether the step may happen."""
        if self.effect == Effect.STOP:
            return judge_stop(self.assessment, self.members)
        if self.effect == Effect.REMOVE:
            return judge_removal(self.assessment, self.members)
        if choose_successor(self.assessment, self.members):
            return Verdict()
        reason = f"{join_names(self.members)} could not lead a majority"
        return Verdict(Risk.UNSAFE, reason, CHECK_STATUS_REMEDY)

    @property
    def needs_links(self) -> bool:
        """Return whether the verdict depends on the links between the followers.

        While the leader stays and serves, every member that serves has proved its link to it.
        """
        return self.effect == Effect.LEAD or self.judge().risk == Risk.UNVERIFIED

    @property
    def needs_lock(self) -> bool:
        """Return whether the step could invalidate the verdict of a concurrent step, or depends on one.

        No verdict counts on a learner, or on a member that does not serve while the others provably form a quorum.
        Such a member can therefore restart even if a crashed operation has left the lock behind.
        """
        if self.effect != Effect.STOP:
            return any(member.role == Role.VOTER for member in self.members)
        return any(member.is_serving for member in self.running_voters) or self.judge().risk != Risk.NONE

    @property
    def running_voters(self) -> list[AssessedMember]:
        """Return the affected members on which a quorum could be relying."""
        is_quorum_lost = self.assessment.quorum == Quorum.LOST
        return [member for member in self.members if member.may_vote and not is_quorum_lost]


def find_disruption(step: Step | None, view: ClusterView) -> Disruption | None:
    """Return whom a step of a plan disrupts, or None if it disrupts no member.

    ``StopEtcd`` is left out, because only a confirmed recovery plans it.
    """
    match step:
        case Drain(member) | Defragment(member) | RestartMember(member):
            effect = Effect.STOP
        case RebootInstance(desired):
            listed = view.find_member_by_url(desired.identity.peer_url)
            if not listed:
                return None
            effect = Effect.STOP
            member = listed
        case RemoveMember(member):
            effect = Effect.REMOVE
        case MoveLeader(_, member):
            effect = Effect.LEAD
        case _:
            return None

    assessment = assess_view(view)
    return Disruption(effect, tuple(assessment.select(member)), assessment)
