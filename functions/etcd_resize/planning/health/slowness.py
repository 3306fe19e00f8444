"""Tell the members that are slow from those that only wait for a slow leader.

Every read and write on a follower involves the leader. A fault of the leader therefore shows on the followers, too,
and sometimes only there.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_resize.planning.health.assessment import AssessedMember, Assessment
from etcd_resize.planning.health.evidence import (
    SLOW_FSYNCS_FOR_WARNING,
    SLOW_VOLUME_REMEDY,
    describe_slow_fsyncs,
)
from etcd_resize.planning.health.load import (
    CPU_REMEDY,
    describe_excessive_load,
    describe_starvation,
    is_delayed_by_starvation,
    is_starved,
)
from etcd_resize.planning.safety import choose_successor

SLOW_READ_SECONDS = 0.5
"""A read normally takes milliseconds. A member with a slow volume takes longer, because it must apply writes first."""


@dataclass(frozen=True)
class Slowness:
    """The members whose requests take too long, sorted by who is at fault."""

    slow: Sequence[AssessedMember] = ()
    """The members that are too slow themselves."""
    waiting: Sequence[AssessedMember] = ()
    """The followers whose delay is explained by a fault of the leader."""
    unexplained: Sequence[AssessedMember] = ()
    """The followers for which nothing shows whether they or the leader are at fault."""
    successor: AssessedMember | None = None
    """The voter that should take over from a slow leader. A stack update needs reads that succeed in time, so that
    must happen before any member is replaced."""

    @property
    def delayed(self) -> list[AssessedMember]:
        """Return all members whose requests take too long, whoever is at fault."""
        return [*self.slow, *self.waiting, *self.unexplained]


def assess_slowness(assessment: Assessment) -> Slowness:
    """Find the voters whose requests take too long, and decide which of them are at fault."""
    report = assessment.report
    leader = assessment.leader
    responding = [voter for voter in assessment.voters if voter.is_responding]
    followers = [member for member in responding if member != leader]
    better = [member for member in followers if not is_short_of_resources(member)]
    if not report.has_quorum:
        # Members can still name a leader for a moment after they have lost it.
        if not (report.elected and leader and leader.is_responding) or (
            report.links and not report.links.can_form_quorum()
        ):
            return Slowness()
        successor = choose_successor(assessment, better) or choose_successor(assessment, followers)
        return Slowness([leader], followers, successor=successor)

    def has_slow_read(member: AssessedMember) -> bool:
        has_timed_out = member.id in report.list_affected_members("slow")
        lacks_cpu = is_delayed_by_starvation(member.figures.cpu, member.reported.read_seconds)
        return (
            has_timed_out
            or lacks_cpu
            or (member.is_serving and (member.reported.read_seconds or 0) > SLOW_READ_SECONDS)
        )

    delayed = [member for member in followers if has_slow_read(member) or _has_failed_write(member)]
    waiting = list[AssessedMember]()
    unexplained = list[AssessedMember]()
    has_fast_follower = any(member.is_serving and member not in delayed for member in followers)
    # A silent leader that serves a follower in time is only hidden from the functions, and delays nobody.
    is_leader_hidden = leader and not leader.is_responding and has_fast_follower
    if leader and not is_leader_hidden and (not leader.is_serving or has_slow_read(leader)):
        waiting = delayed
    elif leader and is_short_of_resources(leader):
        waiting = [member for member in delayed if member in better]
    elif leader and not has_fast_follower and leader.figures.slow_fsyncs != 0:
        unexplained = [member for member in delayed if member in better]
    # A member with a slow volume can have a fast read. Its write then fails, or its followers wait for it.
    slow = [
        member
        for member in responding
        if member not in (*waiting, *unexplained)
        and (
            has_slow_read(member)
            or (
                is_short_of_resources(member)
                and (_has_failed_write(member) or (waiting and member == leader))
            )
        )
    ]
    return Slowness(
        slow, waiting, unexplained, choose_successor(assessment, better) if leader in slow else None
    )


def is_short_of_resources(member: AssessedMember) -> bool:
    """Return whether there is evidence that a member's instance slows it down. False does not prove the opposite."""
    return (member.figures.slow_fsyncs or 0) >= SLOW_FSYNCS_FOR_WARNING or is_starved(member.figures.cpu)


def describe_slowness(member: AssessedMember) -> tuple[str, str]:
    """Return a clause about why a member is slow, and the remedy. The volume is blamed only after slow fsyncs.

    An excessive load comes first, because it also exhausts the CPU and the volume of a sound instance.
    """
    if excessive_load := describe_excessive_load(member.figures.client_load):
        return f"while it has {excessive_load}", ""
    if starvation := describe_starvation(member.figures.cpu):
        return f"because {starvation}", CPU_REMEDY
    if slow_fsyncs := member.figures.slow_fsyncs:
        return f"because its volume is slow ({describe_slow_fsyncs(slow_fsyncs)})", SLOW_VOLUME_REMEDY
    return "and the cause is unknown", ""


def _has_failed_write(member: AssessedMember) -> bool:
    """Return whether the member is unhealthy although its test read has succeeded."""
    return not member.is_serving and bool(member.reported.read_seconds)
