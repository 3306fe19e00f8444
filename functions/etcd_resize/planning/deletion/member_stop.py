"""Decide which members an accepted deletion stops, and whose database then has the last writes."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.planning.deletion.stakes import DeletionEvidence, get_instance_id, is_named_corrupt


def choose_instances_to_stop(evidence: DeletionEvidence) -> tuple[str, ...]:
    """Return the instances whose stop ends all writes of a working cluster, beginning with the leader's.

    The result is empty if the cluster may live on, or has no data of users. A follower that neither etcd nor its agent
    answers for is left out if it is not needed, because the leader has applied its writes, too.
    """
    assessment = evidence.assessment
    voters = assessment.voters
    if not evidence.destroys_user_data or any(voter.may_vote and not voter.is_own for voter in voters):
        return ()

    intact = [
        voter
        for voter in voters
        if voter.may_vote and not (voter.divergence or is_named_corrupt(assessment, voter))
    ]
    intact.sort(key=lambda voter: voter != assessment.leader)
    reachable = [
        voter
        for voter in intact
        if voter.is_responding or voter.figures.has_agent_answered or voter == assessment.leader
    ]

    for members in (reachable, intact):
        if len(voters) - len(members) < compute_quorum_size(len(voters)):
            return tuple(get_instance_id(assessment, member) for member in members)
    return ()


def select_newest_members(statuses: Mapping[DesiredMember, InstanceStatus]) -> list[DesiredMember]:
    """Return the stopped members that have the highest revision, in their order."""
    revisions = {member: status.revision for member, status in statuses.items() if status.stopped}
    highest = max(revisions.values(), default=0)
    return [member for member, revision in revisions.items() if revision == highest > 0]


def are_revisions_final(statuses: Mapping[DesiredMember, InstanceStatus]) -> bool:
    """Return whether all members have stopped, and none can have a write beyond the revision that it reports."""
    return all(
        status.stopped and status.revision and not status.is_revision_lower_bound
        for status in statuses.values()
    )
