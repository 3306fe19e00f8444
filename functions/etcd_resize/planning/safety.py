"""Decide whether a member may be stopped, removed, promoted or given the leadership.

There is one rule: afterwards, voters that are seen to serve must be a majority, and one of them must reach the others.
A voter that the functions cannot see never counts toward that majority, but the quorum may depend on it.

Only a recovery is exempt. It stops the whole cluster on purpose, after a confirmation.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, auto

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.urls import CLIENT_PORT
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    Condition,
    Quorum,
    Role,
    can_form_quorum,
    count_votes,
    join_names,
)
from etcd_resize.planning.health.links import NETWORK_REMEDY

MIN_FAULT_TOLERANT_VOTERS = 3
ACCESS_REMEDY = (
    "check that the security group, the network ACLs and any firewall on the instances let the functions reach the TCP"
    f" ports 2378 and {CLIENT_PORT}"
)


class Risk(IntEnum):
    """The risk that an action poses to the quorum, in ascending order."""

    NONE = auto()
    UNVERIFIED = auto()
    """Nothing speaks against the action, but some evidence is missing."""
    INTERRUPTION = auto()
    """The cluster is so small that it needs every member. A refusal would make any restart impossible."""
    UNSAFE = auto()


@dataclass(frozen=True)
class Verdict:
    """The judgment of one action."""

    risk: Risk = Risk.NONE
    reason: str = ""
    """The reason for refusing an unsafe action. For a lesser risk, it is a warning in complete sentences."""
    remedy: str = ""

    @property
    def is_unsafe(self) -> bool:
        """Return whether the action must be refused."""
        return self.risk == Risk.UNSAFE

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.reason, self.remedy)))


def judge_stop(assessment: Assessment, members: Collection[AssessedMember]) -> Verdict:
    """Judge whether these members may be stopped at the same time, as a restart does."""
    voters = assessment.voters
    links = assessment.report.links
    stopping = [member for member in members if member.may_vote]
    if not stopping or assessment.quorum == Quorum.LOST:
        return Verdict()
    if len(voters) < MIN_FAULT_TOLERANT_VOTERS:
        warning = "Clients cannot write meanwhile, because a cluster of this size needs all its members."
        return Verdict(Risk.INTERRUPTION, warning)

    others = [voter for voter in voters if voter not in stopping]
    if not assessment.report.has_quorum:
        return _judge_stop_without_sight(assessment, stopping, others)
    if verdict := _prove_quorum(assessment, others, len(voters)):
        return verdict

    # If several members are too slow to serve, the first restart has to rely on the votes of the others.
    responding = [voter for voter in others if voter.is_responding]
    stops_one_unhealthy_member = len(stopping) == 1 and not stopping[0].is_serving
    if stops_one_unhealthy_member and can_form_quorum(responding, len(voters), links):
        return Verdict(
            Risk.UNVERIFIED, "Other members are not healthy, so clients may be unable to write meanwhile."
        )

    reason = f"without {join_names(stopping)}, the cluster has no quorum"
    return Verdict(Risk.UNSAFE, reason, _suggest_remedies(assessment, stopping))


def _judge_stop_without_sight(
    assessment: Assessment, stopping: Sequence[AssessedMember], others: Sequence[AssessedMember]
) -> Verdict:
    """Judge a stop while no member serves the functions, although the cluster may be serving its clients."""
    possible = [voter for voter in others if voter.may_vote and not voter.reported.reachable]
    if len(stopping) == 1 and can_form_quorum(possible, len(assessment.voters), assessment.report.links):
        return Verdict(
            Risk.UNVERIFIED,
            "The stack's functions cannot see etcd, but clients may still be using it. So the members restart one at"
            " a time, without a check that the others keep the quorum.",
        )

    return Verdict(
        Risk.UNSAFE,
        f"clients may still be using the cluster, and its quorum would then depend on {join_names(stopping)}",
        f"if clients cannot write, run {REPAIR_COMMAND}. Otherwise, {ACCESS_REMEDY}",
    )


def is_majority_switched_off(assessment: Assessment, starting: Collection[str]) -> bool:
    """Return whether EC2 shows too many voters as stopped or terminated for a quorum, even if the named ones start."""
    switched_off = [
        voter
        for voter in assessment.voters
        if voter.instance and (voter.instance.is_stopped or voter.instance.is_terminated)
    ]
    remaining = len(assessment.voters) - sum(voter.name not in starting for voter in switched_off)
    return assessment.quorum == Quorum.LOST and remaining < compute_quorum_size(assessment.min_voter_count)


def judge_removal(assessment: Assessment, members: Sequence[AssessedMember]) -> Verdict:
    """Judge whether these members may be removed from the cluster one after the other."""
    voters = assessment.voters
    verdict = Verdict()
    for member in members:
        if member.role == Role.LEARNER and assessment.report.has_quorum:
            continue
        voters = [voter for voter in voters if voter != member]
        change = f"without {member.name} ({member.id})"
        verdict = _judge_membership(assessment, voters, change)
        if verdict.is_unsafe:
            break
    return verdict


def judge_promotion(assessment: Assessment, learners: Sequence[AssessedMember]) -> Verdict:
    """Judge whether these learners may become voters, which can enlarge the quorum."""
    voters = [member for member in assessment.members if member.role == Role.VOTER or member in learners]
    return _judge_membership(assessment, voters, f"with {join_names(learners)} as a voter")


def _judge_membership(assessment: Assessment, voters: Sequence[AssessedMember], change: str) -> Verdict:
    """Judge a change after which the cluster has these voters. ``change`` begins the reason for a refusal."""
    if verdict := _prove_quorum(assessment, voters, len(voters)):
        return verdict
    reason = f"{change} the cluster would have no quorum"
    needed = compute_quorum_size(len(voters))
    down = [voter for voter in voters if not voter.is_serving]
    count = len(voters) - len(down)
    if count >= needed:
        return Verdict(Risk.UNSAFE, reason, _suggest_remedies(assessment, ()))
    labels = ", ".join(f"{voter.name} ({voter.id})" for voter in down)
    reason += f": {count} of {len(voters)} voting members would answer, and {needed} must; start {labels}"
    return Verdict(Risk.UNSAFE, reason, CHECK_STATUS_REMEDY)


def _prove_quorum(assessment: Assessment, available: Collection[AssessedMember], size: int) -> Verdict | None:
    """Return a verdict if those of the available voters that serve are a quorum of ``size`` voters, or else None."""
    serving = [voter for voter in available if voter.is_serving]
    links = assessment.report.links
    if assessment.leader in serving and len(serving) >= compute_quorum_size(size):
        return Verdict()  # A member can serve only through the leader, which proves the link between them.
    if not can_form_quorum(serving, size, links):
        return None
    unchecked = [voter for voter in serving if not links or voter.id in {*links.unmeasured, *links.unwatched}]
    warning = (
        f"The connections of {join_names(unchecked)} could not be fully checked. If they are broken, clients may be"
        " unable to write meanwhile."
    )
    return Verdict(Risk.UNVERIFIED, warning) if unchecked else Verdict()


def _suggest_remedies(assessment: Assessment, stopping: Collection[AssessedMember]) -> str:
    """Say what would give the cluster a vote to spare."""
    links = assessment.report.links
    remedies = []
    if any(voter not in stopping for voter in assessment.unhealthy_voters):
        remedies.append("first restart the members that are down")
    if any(member.condition == Condition.UNSEEN and not member.has_known_cause for member in stopping):
        remedies.append(ACCESS_REMEDY)
    if links and links.broken:
        remedies.append(f"{links.describe_broken_links()}: {NETWORK_REMEDY}")
    return ". Also, ".join(remedies) or CHECK_STATUS_REMEDY


def choose_successor(
    assessment: Assessment, candidates: Collection[AssessedMember], leaving: Sequence[AssessedMember] = ()
) -> AssessedMember | None:
    """Choose the candidate that should take over the leadership, or return None if none of them safely can.

    The successor must reach a majority now, and after each removal of a member in ``leaving``. The best one reaches
    the most other followers, and has applied the most entries. A corrupt member is never chosen, because a leader
    sends its data to any member that falls behind.
    """
    links = assessment.report.links
    leader = assessment.leader
    if links and leader:  # A member that serves reaches the leader, even if only one of the two can connect.
        proved = [{leader.id, voter.id} for voter in assessment.voters if voter.is_serving]
        links = replace(links, broken=tuple(link for link in links.broken if set(link) not in proved))
    memberships = [
        [voter for voter in assessment.voters if voter not in leaving[:count]]
        for count in range(len(leaving) + 1)
    ]
    followers = [voter for voter in memberships[-1] if voter != leader and voter.is_responding]

    def can_lead(candidate: AssessedMember, voters: Sequence[AssessedMember]) -> bool:
        responding = [voter for voter in voters if voter.is_responding]
        return count_votes(candidate, responding, links) >= compute_quorum_size(len(voters))

    def is_eligible(follower: AssessedMember) -> bool:
        if follower.id in assessment.report.list_affected_members("corrupt"):
            return False
        reaches_leader = leader is None or count_votes(follower, [leader], links)
        return bool(reaches_leader) and all(can_lead(follower, voters) for voters in memberships)

    return min(
        (follower for follower in followers if follower in candidates and is_eligible(follower)),
        key=lambda follower: (
            -count_votes(follower, followers, links),
            -follower.reported.applied,
            follower.id,
        ),
        default=None,
    )
