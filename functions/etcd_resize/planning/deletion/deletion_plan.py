"""Plan which data a deletion saves, and ask the data gate whether it may then terminate the members.

The provider function follows the plan in a Delete event. The command asks for the same plan before it deletes anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from etcd_resize.errors import FAILED_DELETION_PAGE, REPAIR_COMMAND, RETRY_LATER_REMEDY, Problem
from etcd_resize.model.data_verdict import DataVerdict
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.planning.data_gate import Consent, DataCopy, DataJudgement, KeptData, judge_data
from etcd_resize.planning.deletion.stakes import (
    DeletionEvidence,
    describe_failed_snapshot,
    describe_member,
    find_disk_reading,
    get_instance_id,
    is_named_corrupt,
    is_replaying,
    may_have_diverged,
)
from etcd_resize.planning.health.assessment import AssessedMember, Assessment, Quorum, join_names
from etcd_resize.planning.recovery.plans import rank_recovery_sources, select_candidate_snapshots
from etcd_resize.planning.recovery.snapshot_lineage import Lineage, classify_snapshot

UNFINISHED_RECOVERY = Problem(
    "refused",
    "a repair or restore has not finished, so the data of the cluster is only on its instances",
    f"run {REPAIR_COMMAND}, then delete it",
    REPAIR_COMMAND,
)
_STATUS_COMMAND = "etcd-resize status"
_RESTORE_QUORUM_REMEDY = (
    f"make sure that the functions reach a quorum, and delete the stack again, or see {FAILED_DELETION_PAGE}"
)


@dataclass(frozen=True)
class Upload:
    """The step in which an agent saves the database file of a member that etcd provides no snapshot of."""

    member: str
    instance: str
    revision: int
    """The revision in the file, or 0 if the agent must read it first. The upload may then prove unnecessary."""
    is_split: bool
    """Whether the file must never pass for the cluster's newest data, because it has diverged or is corrupt."""


@dataclass(frozen=True)
class DeletionPlan:
    """The steps of a deletion, in the order of the fields."""

    waits_for_quorum: bool = False
    source: RecoverySource | None = None
    """Without a quorum, the newest data that a member's etcd or a snapshot has. It may lack acknowledged writes."""
    uploads: tuple[Upload, ...] = ()
    takes_final_snapshot: bool = False
    """Whether a quorum provides a snapshot, which then has all writes up to that moment."""
    refusal: Problem | None = None
    """Why the members must not be terminated, even if the steps above succeed. The suggested command works only while
    the Lambda functions exist."""
    verdict: DataVerdict = field(default_factory=DataVerdict, compare=False)
    """The instances whose data may be discarded once the steps above have succeeded."""

    def __str__(self) -> str:
        steps = (
            self.waits_for_quorum and "wait for a quorum",
            self.source and f"save {self.source.label}",
            *(f"save the disk of {upload.member}" for upload in self.uploads),
            self.takes_final_snapshot and "take the last snapshot",
            self.refusal and f"refuse: {self.refusal}",
        )
        return "delete the cluster: " + ("; ".join(step for step in steps if step) or "done")


def plan_deletion(evidence: DeletionEvidence) -> DeletionPlan:
    """Plan what a deletion saves, and decide whether it may then terminate the members."""
    assessment = evidence.assessment
    has_quorum = assessment.quorum == Quorum.PRESENT
    if assessment.report.recovering:
        return DeletionPlan(refusal=UNFINISHED_RECOVERY)

    refusals = list(_find_access_problems(assessment))
    if has_quorum and refusals:
        return DeletionPlan(refusal=refusals[0])
    if has_quorum and evidence.destroys_user_data and (threat := find_threat_to_foreign_voters(assessment)):
        refusals.append(threat)

    source = None if has_quorum else _choose_newest_source(evidence)
    unsaved = _judge_deletion(evidence, source, ()).blocking
    uploads = _plan_uploads(evidence, unsaved)
    judgement = _judge_deletion(evidence, source, uploads)

    has_instances = bool(evidence.ec2_problem or _list_own_survivors(assessment))
    waits_for_quorum = not has_quorum and has_instances and evidence.destroys_user_data
    blocked = _list_blocked_members(assessment, judgement.blocking)
    refusals += _find_stopped_instance_problems(blocked)
    if waits_for_quorum:
        refusals += _find_doubts(evidence, blocked)
    refusals += _explain_unsaved_data(evidence, judgement.blocking, has_saved=bool(source or evidence.saved))

    return DeletionPlan(
        waits_for_quorum=waits_for_quorum,
        source=source,
        uploads=uploads,
        takes_final_snapshot=has_quorum,
        refusal=next(iter(refusals), None),
        verdict=judgement.verdict,
    )


def _judge_deletion(
    evidence: DeletionEvidence, source: RecoverySource | None, uploads: Sequence[Upload]
) -> DataJudgement:
    """Ask the gate about all data that the deletion destroys, as it will be once these steps have succeeded."""
    assessment = evidence.assessment
    members = [member for member in assessment.members if member.is_own]
    copies = [describe_member(evidence, member) for member in members]
    kept = KeptData(
        _compute_kept_revision(evidence, source),
        is_from_quorum=assessment.quorum == Quorum.PRESENT,
        is_permanent=True,
    )

    uploading = {upload.instance for upload in uploads}
    copies = [replace(copy, is_saved=True) if copy.key in uploading else copy for copy in copies]
    copies += [
        describe_failed_snapshot(evidence, failure) for failure in evidence.failures if not failure.member
    ]

    return judge_data(copies, kept, Consent())


def _compute_kept_revision(evidence: DeletionEvidence, source: RecoverySource | None) -> int:
    """Return the highest revision that the bucket keeps forever, once ``source`` is saved.

    An agent uploads even a damaged file, so the file of an etcd that has failed stands only for its own member.
    """
    revisions = [saved.revision for saved in (*evidence.saved, source) if saved]
    for member in evidence.assessment.members:
        disk = find_disk_reading(evidence, member)
        if disk and disk.is_uploaded and not (member.figures.fatal_error or _is_split(evidence, member)):
            revisions.append(disk.revision)

    return max(revisions, default=0)


def _is_split(evidence: DeletionEvidence, member: AssessedMember) -> bool:
    return may_have_diverged(evidence, member) or is_named_corrupt(evidence.assessment, member)


def _plan_uploads(evidence: DeletionEvidence, unsaved: Sequence[DataCopy]) -> tuple[Upload, ...]:
    """Return an upload for each unsaved member whose agent can do one. Unknown revisions come first, then the highest.

    Each file is tried only once. The file of an etcd that may be serving or replaying its log is no snapshot.
    """
    uploads = []
    for member in _list_blocked_members(evidence.assessment, unsaved):
        disk = find_disk_reading(evidence, member)
        was_tried = disk is not None and (disk.is_uploaded or bool(disk.problem))
        is_at_rest = evidence.are_revisions_final or may_have_diverged(evidence, member)
        can_upload = member.figures.can_upload and not (member.instance and member.instance.is_stopped)
        if not can_upload or was_tried or not is_at_rest or is_replaying(evidence, member):
            continue

        instance_id = get_instance_id(evidence.assessment, member)
        revision = disk.revision if disk else 0
        uploads.append(Upload(member.name, instance_id, revision, _is_split(evidence, member)))

    return tuple(sorted(uploads, key=lambda upload: (bool(upload.revision), -upload.revision)))


def _list_blocked_members(assessment: Assessment, blocking: Sequence[DataCopy]) -> list[AssessedMember]:
    """Return the stack's members whose data is among these copies."""
    keys = {copy.key for copy in blocking}
    return [
        member
        for member in assessment.members
        if member.is_own and get_instance_id(assessment, member) in keys
    ]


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
    members = [
        RecoverySource(member.name, member.reported.endpoint, member.reported.revision or 0)
        for member in list_comparable_members(evidence.assessment)
        if evidence.saves_without_quorum
        and member.reported.reachable
        and not is_named_corrupt(evidence.assessment, member)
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


def _find_stopped_instance_problems(blocked: Sequence[AssessedMember]) -> Iterator[Problem]:
    """Yield a problem if the instances of unsaved members are stopped. A diverged member needs more than a start."""
    instances = [member.instance for member in blocked if member.instance and not member.divergence]
    if stopped := [instance for instance in instances if instance.is_stopped]:
        yield Problem(
            "stopped",
            "stopped instances may have the newest data",
            f"if you need that data, start {', '.join(instance.id for instance in stopped)}",
            format_command("etcd-resize", "restart", *(instance.member for instance in stopped)),
        )


def _find_doubts(evidence: DeletionEvidence, blocked: Sequence[AssessedMember]) -> Iterator[Problem]:
    """Yield each reason why the evidence about a cluster without a quorum may be incomplete."""
    if evidence.ec2_problem:
        yield Problem("unknown", f"instances may be stopped: {evidence.ec2_problem}", RETRY_LATER_REMEDY)
    if evidence.observation_problem:
        yield _describe_failed_observation(evidence)

    # A diverged member answers as a cluster of its own, which is the better explanation.
    if evidence.may_serve_unseen and not any(member.divergence for member in blocked):
        text = "the Lambda functions reach no quorum, but the members may be serving clients"
        yield Problem("quorum", text, _RESTORE_QUORUM_REMEDY, _STATUS_COMMAND)


def _describe_failed_observation(evidence: DeletionEvidence) -> Problem:
    text = f"the members' data is unknown: {evidence.observation_problem}"
    return Problem("unknown", text, RETRY_LATER_REMEDY)


def _explain_unsaved_data(
    evidence: DeletionEvidence, blocking: Sequence[DataCopy], *, has_saved: bool
) -> Iterator[Problem]:
    """Yield at least one problem if the gate keeps any data. The one that explains the most comes first."""
    blocked = _list_blocked_members(evidence.assessment, blocking)
    problems = [copy.problem for copy in blocking if copy.member and copy.problem]
    problems += [failure.problem for failure in evidence.failures]
    cause = f" ({problems[0]})" if problems else ""

    if diverged := [member for member in blocked if member.divergence]:
        text = (
            f"{join_names(diverged)} may have writes that the cluster lacks, and no snapshot has them{cause}"
        )
        yield Problem("split", text, "save the data of these members", REPAIR_COMMAND)
    if blocked and evidence.observation_problem:
        yield _describe_failed_observation(evidence)
    if replaying := [member for member in blocked if is_replaying(evidence, member)]:
        text = f"there is no quorum, and {join_names(replaying)} may still be reading the newest data from its log"
        yield Problem("starting", text, "wait some minutes, and delete the stack again")

    if blocked:
        risk = "may have newer data than any snapshot" if has_saved else "may have the only copy of the data"
        text = f"there is no quorum, and {join_names(blocked)} {risk}{cause}"
        yield Problem("snapshot", text, _RESTORE_QUORUM_REMEDY, _STATUS_COMMAND)
    for copy in blocking:
        text = f"the newest data may not be saved ({copy.problem})"
        yield Problem("snapshot", text, copy.remedy or RETRY_LATER_REMEDY)
