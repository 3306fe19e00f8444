"""Decide whether a member may still be starting.

etcd reads its whole database before it answers, which can take many minutes, and a restart makes it begin again.
Nothing therefore restarts, replaces or gives up a starting member, unless a user names it. This rule only makes its
callers wait: for the safety rule, the alarms and the exit statuses, a starting member is as unhealthy as any other.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from etcd_resize.errors import Problem
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.instance_status import READY, RESTORING_PREFIX, InstanceStatus
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.model.plan import Wait
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    Quorum,
    can_form_quorum,
    join_names,
)
from etcd_resize.planning.health.causes import find_cause_on_instance
from etcd_resize.planning.health.evidence import MemberEvidence

START_SECONDS_PER_GIB = 240
"""How long a start may take for each GiB of data. With the limits of a default member, 2 GB took 199 seconds."""
MAX_START_SECONDS = 1800
START_GRACE_SECONDS = 30.0
"""How long a wait continues after a member was last seen starting. The agent of a busy instance can miss a poll, and
an etcd that has started needs a moment to serve."""
MAX_ETCD_EXITS = 3
"""After this many exits, etcd is in a crash loop. systemd restarts it after each exit."""
SLOW_START_REMEDY = "etcd starts slowly if its data outgrows the memory, so choose a larger InstanceType"
_KINDS_THAT_ONLY_DELAY = frozenset({"unknown", "starting", "cpu"})
"""The causes that do not keep etcd from finishing its start."""


@dataclass(frozen=True)
class PendingStart:
    """The members that are still starting, and for which it is worth waiting."""

    members: tuple[AssessedMember, ...]
    seconds_left: int
    """The time until the last of them has used up its allowance."""

    @property
    def problem(self) -> Problem:
        """Return the description for a user, whose remedy says how long to wait."""
        names = join_names(self.members)
        verb = "is" if len(self.members) == 1 else "are"
        text = f"{names} {verb} still starting, and etcd answers only when it has read all its data"
        if any(member.figures.activating_seconds is None for member in self.members):
            text = f"{names} may need more time after a planned restart or pause, and {verb} not healthy yet"
        return Problem(
            "starting",
            text,
            f"wait for up to {math.ceil(self.seconds_left / 60)} min, for example with"
            f" etcd-resize status --wait {self.seconds_left}",
        )

    @property
    def wait(self) -> Wait:
        """Return the step that waits for the members."""
        return Wait("starting", self.problem.text, self.seconds_left, remedy=self.problem.remedy)


def compute_start_allowance(data_bytes: int) -> int:
    """Return how many seconds etcd may need to start with this much data."""
    return min(START_SECONDS_PER_GIB * data_bytes // 1024**3, MAX_START_SECONDS)


def estimate_data_bytes(report: HealthReport) -> int:
    """Return the size of the data according to the members that answer, or else to a snapshot or the quota."""
    return (
        max((member.db_size for member in report.members), default=0)
        or report.snapshot_size
        or max((managed.quota for managed in report.managed), default=0)
    )


def is_starting(assessment: Assessment, member: AssessedMember) -> bool:
    """Return whether a member is starting, even if the cluster has too few other members for a quorum."""
    allowance = compute_start_allowance(estimate_data_bytes(assessment.report))
    return _compute_seconds_left(member, allowance) > 0


def find_pending_start(
    assessment: Assessment,
    own_restarts: Mapping[str, float] | None = None,
    *,
    min_restart_seconds: float = 0.0,
    given_up: Collection[str] = (),
) -> PendingStart | None:
    """Return the voters that are still starting, or None if there are none, or if they cannot bring a quorum back.

    ``own_restarts`` has the seconds since the caller has restarted a member, by address. Such a member needs no
    evidence of its start, and gets at least ``min_restart_seconds``. The members named in ``given_up`` do not count.
    """
    allowance = compute_start_allowance(estimate_data_bytes(assessment.report))
    voters = [voter for voter in assessment.voters if voter.name not in given_up]
    starting = []
    longest = 0.0
    for voter in voters:
        if own_restarts and voter.address in own_restarts:
            seconds = _compute_seconds_left(
                voter, max(allowance, min_restart_seconds), own_restarts[voter.address]
            )
        else:
            seconds = _compute_seconds_left(voter, allowance)
        if seconds > 0:
            starting.append(voter)
            longest = max(longest, seconds)

    def counts_as_vote(voter: AssessedMember) -> bool:
        if voter in starting or voter.is_responding:
            return True
        # An etcd that has read its data stays silent until it has a quorum, however long ago it was started.
        return bool(voter.figures.running and _can_finish_start(voter))

    votes = sum(counts_as_vote(voter) for voter in voters)
    has_majority = assessment.quorum == Quorum.PRESENT or votes >= compute_quorum_size(
        assessment.min_voter_count
    )
    return PendingStart(tuple(starting), math.ceil(longest)) if starting and has_majority else None


def find_start_beside_unseen_quorum(
    assessment: Assessment, restarts: Mapping[str, float], ignored: Collection[str] = ()
) -> PendingStart | None:
    """Return the voters that may be starting while the others may be serving clients out of the functions' sight.

    A stop of another member would then interrupt the writes until the start has finished. ``restarts`` has the seconds
    since a member's instance has booted, by address. Such a member needs no evidence of its start, because whatever
    hides its etcd can also hide its agent. The members named in ``ignored`` are not returned.
    """
    allowance = compute_start_allowance(estimate_data_bytes(assessment.report))
    starting = []
    longest = 0.0
    for voter in assessment.voters:
        seconds = _compute_seconds_left(voter, allowance, restarts.get(voter.address, math.inf))
        is_silent = not (voter.reported.reachable or voter.name in ignored)
        if seconds > 0 and is_silent and may_work_unseen_without(assessment, voter):
            starting.append(voter)
            longest = max(longest, seconds)
    return PendingStart(tuple(starting), math.ceil(longest)) if starting else None


def may_work_unseen_without(assessment: Assessment, member: AssessedMember) -> bool:
    """Return whether the other voters may have a quorum that the functions cannot see.

    A voter is no part of such a quorum if it reports that it has no leader, or if its agent shows that it is starting.
    """

    def may_be_in_quorum(voter: AssessedMember) -> bool:
        if not voter.may_vote or voter.figures.activating_seconds is not None:
            return False
        return bool(voter.reported.follows) or not voter.reported.reachable

    others = [voter for voter in assessment.voters if voter != member and may_be_in_quorum(voter)]
    return assessment.quorum == Quorum.UNKNOWN and can_form_quorum(
        others, assessment.min_voter_count, assessment.report.links
    )


def _compute_seconds_left(
    member: AssessedMember, allowance: float, seconds_since_restart: float = math.inf
) -> float:
    """Return how much of its allowance a starting member has left, or 0 if it is not starting."""
    if member.is_serving or not _can_finish_start(member):
        return 0.0
    reported = member.figures.activating_seconds
    return max(0.0, allowance - (seconds_since_restart if reported is None else reported))


def _can_finish_start(member: AssessedMember) -> bool:
    """Return whether nothing is known that would keep a voter from serving in the end."""
    if not member.may_vote or member.divergence:
        return False
    is_at_most_delayed = member.cause is None or member.cause.kind in _KINDS_THAT_ONLY_DELAY
    return is_at_most_delayed and (member.figures.exits or 0) < MAX_ETCD_EXITS


def is_first_member_at_work(status: InstanceStatus) -> bool:
    """Return whether the first member of a new cluster is unpacking its data, or runs etcd without a known fault."""
    if status.state != READY or status.stopped:
        return False
    if status.last_message.startswith(RESTORING_PREFIX):  # Any error of etcd dates from the old cluster.
        return True
    member = MemberEvidence("", status=status)
    return (
        bool(member.is_running)
        and (member.exits or 0) < MAX_ETCD_EXITS
        and not find_cause_on_instance(member)
    )


def is_first_member_merely_slow(status: InstanceStatus, data_bytes: int) -> bool:
    """Return whether a first member is at work on so much data that any other member could be just as slow."""
    return is_first_member_at_work(status) and compute_start_allowance(data_bytes) > START_GRACE_SECONDS


def plan_wait_for_first_member(name: str, status: InstanceStatus, data_bytes: int) -> Wait | None:
    """Return a wait for a first member that is still starting, or None. Its allowance begins after the unpacking."""
    seconds_left = compute_start_allowance(data_bytes) - (status.etcd_uptime_seconds or 0)
    if seconds_left <= 0 or not is_first_member_merely_slow(status, data_bytes):
        return None
    return Wait(
        "starting",
        f"{name} is still loading the data of the new cluster",
        seconds_left,
        remedy=SLOW_START_REMEDY,
    )
