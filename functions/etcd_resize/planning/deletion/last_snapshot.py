"""Decide whether a deletion may terminate the members, and which data it saves first.

The provider function follows the plan in a Delete event. The command asks for the same plan before it deletes anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_resize.errors import REPAIR_COMMAND, RETRY_LATER_REMEDY, Problem
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.planning.health.assessment import AssessedMember, Assessment, Condition, Quorum, join_names
from etcd_resize.planning.recovery.data_loss import find_blocking_sources
from etcd_resize.planning.recovery.plans import rank_recovery_sources, select_candidate_snapshots
from etcd_resize.planning.recovery.snapshot_lineage import Lineage, classify_snapshot

UNFINISHED_RECOVERY = Problem(
    "refused",
    "a repair or restore has not finished, so the data of the cluster is only on its instances",
    f"run {REPAIR_COMMAND}, then delete it",
    REPAIR_COMMAND,
)
_STATUS_COMMAND = "etcd-resize status"
_RESTORE_QUORUM_REMEDY = "make sure that the functions reach a quorum, and delete the stack again"


@dataclass(frozen=True)
class DeletionEvidence:
    """What is known about a cluster that is about to be deleted, and about the copies of its data."""

    assessment: Assessment
    ec2_problem: str = ""
    """Why the states of the instances are unknown, or empty if the assessment has them."""
    observation_problem: str = ""
    """Why the assessment may lack members that answer, or that have diverged."""
    seen_revisions: Mapping[str, int] = field(default_factory=dict)
    """The revision that each member has last reported during this deletion, by address."""
    snapshots: tuple[RecoverySource, ...] = ()
    """The snapshots that ``list_snapshot_candidates`` has named, newest first."""
    failures: tuple[RecoverySource, ...] = ()
    """The members and the snapshots that could not be saved or read, each with its problem."""
    saved: tuple[RecoverySource, ...] = ()
    """The data that this deletion has already saved without a quorum, in the order of the revisions."""
    saves_without_quorum: bool = True
    """Whether the stack's function saves anything without a quorum. Otherwise, only the snapshots count."""
    destroys_user_data: bool = True
    """Whether the deletion destroys users' data. It does not in a failed creation, or in a cluster of another owner."""


@dataclass(frozen=True)
class DeletionPlan:
    """The steps of a deletion, in the order of the fields."""

    waits_for_quorum: bool = False
    takes_final_snapshot: bool = False
    """Whether a quorum provides a snapshot, which then has all writes up to that moment."""
    source: RecoverySource | None = None
    """The newest data within reach, which is saved instead. It may lack acknowledged writes."""
    repeats_failed_calls: bool = False
    """Whether only a failed call keeps newer data from being saved, so that the deletion tries again while it can."""
    refusal: Problem | None = None
    """Why the members must not be terminated, even if the steps above succeed. The suggested command works only while
    the Lambda functions exist."""

    def __str__(self) -> str:
        steps = (
            self.waits_for_quorum and "wait for a quorum",
            self.takes_final_snapshot and "take the last snapshot",
            self.source and f"save {self.source.label}",
            self.refusal and f"refuse: {self.refusal}",
        )
        return "delete the cluster: " + ("; ".join(step for step in steps if step) or "done")


def plan_deletion(evidence: DeletionEvidence) -> DeletionPlan:
    """Plan what a deletion saves, and decide whether it may then terminate the members."""
    assessment, report = evidence.assessment, evidence.assessment.report
    if report.recovering:
        return DeletionPlan(refusal=UNFINISHED_RECOVERY)
    if assessment.quorum == Quorum.PRESENT:
        if denial := next(_find_access_problems(assessment), None):
            return DeletionPlan(refusal=denial)
        refusal = find_threat_to_foreign_voters(assessment) if evidence.destroys_user_data else None
        return DeletionPlan(takes_final_snapshot=True, refusal=refusal)
    source = _choose_newest_source(evidence)
    is_data_at_stake = evidence.destroys_user_data and bool(
        evidence.ec2_problem or _list_own_survivors(assessment)
    )
    refusals = [*_find_access_problems(assessment), *_find_stopped_instance_problems(assessment)]
    kept = source or next(reversed(evidence.saved), None)
    if is_data_at_stake:
        refusals += _find_unsaved_data_problems(evidence, kept)
    if blocking := find_blocking_sources(kept, evidence.failures if evidence.destroys_user_data else ()):
        text = f"the newest data may not be saved ({blocking[0].problem})"
        refusals.append(Problem("snapshot", text, blocking[0].remedy or RETRY_LATER_REMEDY))
    return DeletionPlan(
        is_data_at_stake,
        source=source,
        refusal=next(iter(refusals), None),
        repeats_failed_calls=bool(blocking),
    )


def find_threat_to_foreign_voters(assessment: Assessment) -> Problem | None:
    """Return a problem if healthy voters outside this stack could lose their quorum with the stack's instances."""
    foreign_voters = [voter for voter in assessment.voters if voter.is_serving and not voter.is_own]
    if not (
        foreign_voters and any(member in assessment.voters for member in _list_own_survivors(assessment))
    ):
        return None
    text = f"{join_names(foreign_voters)} would lose the quorum"
    return Problem("foreign", text, "delete the stack of these members")


def list_snapshot_candidates(uris: Sequence[str], last_recovery: RecoveryRecord) -> list[str]:
    """Return the snapshots that a repair would consider, and those that were saved for an earlier attempt to delete.

    Without the latter, the copy of an older snapshot could become the bucket's newest object.
    """
    saved_earlier = [
        uri
        for uri in reversed(uris)
        if snapshot_names.is_permanent(uri)
        and not snapshot_names.parse_name(uri)
        and classify_snapshot(uri, last_recovery) == Lineage.CURRENT
    ]
    return [*saved_earlier, *select_candidate_snapshots(uris, last_recovery)]


def _list_own_survivors(assessment: Assessment) -> list[AssessedMember]:
    """Return the stack's members, except those whose instances EC2 reports as terminated."""
    return [
        member
        for member in assessment.members
        if member.is_own and not (member.instance and member.instance.is_terminated)
    ]


def list_comparable_members(assessment: Assessment) -> list[AssessedMember]:
    """Return the members whose revisions belong to the history of the current cluster."""
    return [member for member in assessment.members if not (member.divergence or member.is_abandoned)]


def _choose_newest_source(evidence: DeletionEvidence) -> RecoverySource | None:
    """Return the intact member or the snapshot with the highest revision, unless that revision is already saved.

    Each source is tried only once, because a member that follows an unseen leader would always be ahead.
    """
    corrupt_ids = evidence.assessment.report.list_affected_members("corrupt")
    members = [
        RecoverySource(member.name, member.reported.endpoint, member.reported.revision or 0)
        for member in list_comparable_members(evidence.assessment)
        if evidence.saves_without_quorum and member.reported.has_answered and member.id not in corrupt_ids
    ]
    tried_uris = {source.uri for source in (*evidence.failures, *evidence.saved)}
    saved_revision = max((source.revision for source in evidence.saved), default=-1)
    sources = rank_recovery_sources(members, evidence.snapshots)
    return next(
        (source for source in sources if source.uri not in tried_uris and source.revision > saved_revision),
        None,
    )


def _find_access_problems(assessment: Assessment) -> Iterator[Problem]:
    """Yield the reasons why etcd turns the functions away. The cluster may then be healthy."""
    report = assessment.report
    yield from report.select_problems("login", "password")
    if not report.members:
        yield from (problem for problem in report.findings.problems if problem.kind == "certificate")


def _find_stopped_instance_problems(assessment: Assessment) -> Iterator[Problem]:
    """Yield a problem if instances are stopped, because they may have the newest data."""
    if stopped := [
        member.instance for member in assessment.members if member.instance and member.instance.is_stopped
    ]:
        yield Problem(
            "stopped",
            "stopped instances may have the newest data",
            f"if you need that data, start {', '.join(instance.id for instance in stopped)}",
            format_command("etcd-resize", "restart", *(instance.member for instance in stopped)),
        )


def _find_unsaved_data_problems(
    evidence: DeletionEvidence, saved: RecoverySource | None
) -> Iterator[Problem]:
    """Yield each reason why the instances may have data that must not be given up once ``saved`` is in the bucket."""
    assessment = evidence.assessment
    if evidence.ec2_problem:
        yield Problem("unknown", f"instances may be stopped: {evidence.ec2_problem}", RETRY_LATER_REMEDY)
    if evidence.observation_problem:
        yield Problem(
            "unknown", f"the members' data is unknown: {evidence.observation_problem}", RETRY_LATER_REMEDY
        )
    if diverged := assessment.unsaved_members:
        text = f"{join_names(diverged)} may have writes that the cluster lacks, and no snapshot has them"
        yield Problem("split", text, "save the data of these members", REPAIR_COMMAND)
    # A cluster that has elected a leader may only be too slow for the functions.
    if assessment.quorum == Quorum.UNKNOWN or assessment.report.elected:
        text = "the Lambda functions reach no quorum, but the members may be serving clients"
        yield Problem("quorum", text, _RESTORE_QUORUM_REMEDY, _STATUS_COMMAND)
    if saved:
        unsaved = [
            member for member in list_comparable_members(assessment) if _may_be_newer(member, saved, evidence)
        ]
        risk = "may have newer data than any snapshot"
    else:
        unsaved = [member for member in _list_own_survivors(assessment) if member.condition != Condition.LOST]
        risk = "may have the only copy of the data"
    if unsaved:
        cause = f" ({evidence.failures[0].problem})" if evidence.failures else ""
        text = f"there is no quorum, and {join_names(unsaved)} {risk}{cause}"
        yield Problem("snapshot", text, _RESTORE_QUORUM_REMEDY, _STATUS_COMMAND)


def _may_be_newer(member: AssessedMember, saved: RecoverySource, evidence: DeletionEvidence) -> bool:
    """Return whether a member answers, or has just answered, and may have writes that the saved data lacks."""
    if member.is_responding:
        return member.reported.revision is None or member.reported.revision > saved.revision
    return (
        member.condition != Condition.LOST and evidence.seen_revisions.get(member.address, 0) > saved.revision
    )
