"""Assess the state of a cluster, for all commands and all automatic actions.

etcd, the stored state, the stack and EC2 can each know other members. The assessment joins them into one list, and
concludes only what the evidence proves. In particular, a member that does not answer the functions may still vote and
serve clients.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto

from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.report import (
    HealthReport,
    MemberFigures,
    ReportedMember,
    StoredMember,
    build_reported_member,
)
from etcd_resize.model.instance_status import NO_PEER_ERROR, NOT_ADDED_ERROR, REMOVED_ERROR
from etcd_resize.model.membership import (
    ClusterView,
    Member,
    ProbeFailure,
    compute_quorum_size,
    format_hex_id,
)
from etcd_resize.model.probes.peer_links import PeerLinks

SILENCE_TIMEOUT_SECONDS = 10.0
"""How long a repair or restore looks again after a missing answer or a missing quorum, before it goes on or refuses."""
_KINDS_THAT_STOP_ETCD = frozenset({"crash", "disk", "port", "stopped"})


class Quorum(StrEnum):
    """What is known about the cluster's ability to commit writes."""

    PRESENT = auto()
    LOST = auto()
    UNKNOWN = auto()


class Condition(StrEnum):
    """What is known about a member's etcd."""

    SERVING = auto()
    RESPONDING = auto()
    """It answers, but does not serve in time. It may be slow, cut off, or waiting for a quorum."""
    UNSEEN = auto()
    """It does not answer, and nothing proves that it is down."""
    DOWN = auto()
    """EC2, its agent or etcd's list of members shows that it does not run, or its etcd serves another cluster."""
    LOST = auto()
    """Its instance or its data no longer exists."""


class Role(StrEnum):
    """The part that a member plays in etcd."""

    VOTER = auto()
    LEARNER = auto()
    ABSENT = auto()
    """The stack or the stored state has the member, but the cluster does not."""


@dataclass(frozen=True)
class AssessedMember:
    """Everything that is known about one member."""

    name: str
    """The member's name, or its peer URL if no source knows a name."""
    id: str
    """The member's ID in hexadecimal. If that is unknown, its name stands in for it."""
    address: str
    role: Role
    condition: Condition
    is_own: bool
    """Whether this stack has added the member, or is meant to."""
    is_wanted: bool
    """Whether the stack's template has the member. A failed update can leave own members that it does not have."""
    is_abandoned: bool
    """Whether a recovery has left the member behind, so that its start could bring the old cluster back."""
    reported: ReportedMember
    figures: MemberFigures
    cause: Problem | None
    instance: MemberInstance | None
    divergence: Divergence | None = None
    """The evidence that the member may have writes which the cluster lacks."""

    @property
    def is_serving(self) -> bool:
        """Return whether the member serves clients."""
        return self.condition == Condition.SERVING

    @property
    def is_responding(self) -> bool:
        """Return whether the member answers the functions, with or without a quorum."""
        return self.condition in {Condition.SERVING, Condition.RESPONDING}

    @property
    def has_known_cause(self) -> bool:
        """Return whether there is evidence of why the member does not serve."""
        return self.cause is not None and self.cause.kind != "unknown"

    @property
    def would_lose_data_in_restart(self) -> bool:
        """Return whether the member's files were deleted, so that its data exists only as long as its etcd runs.

        A silent agent's last report counts, too, unless the instance has stopped, and the data is lost already.
        """
        may_be_running = not (self.instance and (self.instance.is_stopped or self.instance.is_terminated))
        return bool(self.figures.deleted_files) or (self.figures.had_deleted_files and may_be_running)

    @property
    def is_outside_cluster(self) -> bool:
        """Return whether the member's etcd exits because it has never joined the cluster, or has been removed from it.

        The functions report no crash if the error dates from before the member has joined.
        """
        has_crashed = self.cause is not None and self.cause.kind == "crash"
        error = self.figures.fatal_error or ""
        return has_crashed and any(text in error for text in (NO_PEER_ERROR, NOT_ADDED_ERROR, REMOVED_ERROR))

    @property
    def may_vote(self) -> bool:
        """Return whether the quorum could be relying on this member."""
        return self.role == Role.VOTER and self.condition not in {Condition.DOWN, Condition.LOST}


@dataclass(frozen=True)
class Assessment:
    """The state of a cluster at one moment."""

    report: HealthReport
    members: tuple[AssessedMember, ...]
    """All members that any source knows, sorted by name. A member and its replacement have the same name."""
    quorum: Quorum

    @property
    def voters(self) -> list[AssessedMember]:
        """Return the voters. If etcd has not listed its members, all those of the stored state count."""
        return [member for member in self.members if member.role == Role.VOTER]

    @property
    def min_voter_count(self) -> int:
        """Return the smallest number of voters that the cluster can be expected to have."""
        return _count_certain_voters(self.report, self.voters)

    @property
    def leader(self) -> AssessedMember | None:
        """Return the leader, even if it is too slow to serve reads."""
        return next(
            (voter for voter in self.voters if voter.reported.leader or voter.id == self.report.elected), None
        )

    @property
    def unhealthy_voters(self) -> list[AssessedMember]:
        """Return the voters that etcd lists, and that do not serve."""
        return [voter for voter in self.voters if self.report.members and not voter.is_serving]

    @property
    def unsaved_members(self) -> list[AssessedMember]:
        """Return the diverged members whose databases have not been saved."""
        return [member for member in self.members if member.divergence and not member.divergence.snapshot]

    @property
    def has_split_majority(self) -> bool:
        """Return whether so many voters have split off that the others can never form a quorum again."""
        others = [
            voter for voter in self.voters if not (voter.divergence and voter.divergence.kind == "split")
        ]
        return len(others) < min(len(self.voters), compute_quorum_size(len(self.voters)))

    @property
    def needs_choice_of_data(self) -> bool:
        """Return whether members have diverged, and no majority settles whose data is right."""
        divergences = self.report.divergences or ()
        return self.has_split_majority or any(divergence.is_contested for divergence in divergences)

    def find_member(self, name: str) -> AssessedMember | None:
        """Return the member that a user means by this name.

        A failed replacement leaves two members of one name. The one in the cluster goes first, and among two such
        members, the one that needs help.
        """
        return min(
            (member for member in self.members if member.name == name),
            key=lambda member: (
                member.role == Role.ABSENT,
                member.condition == Condition.LOST,
                member.is_serving,
                not member.is_wanted,
            ),
            default=None,
        )

    def select(self, *members: Member) -> list[AssessedMember]:
        """Return the entries for these members of a cluster view, in their order, except for those that have left."""
        ids = [format_hex_id(member.id) for member in members]
        return [member for member_id in ids for member in self.members if member.id == member_id]


def may_be_passing_silence(assessment: Assessment) -> bool:
    """Return whether a voter or the quorum is missing without evidence of a cause, as after one missed probe."""
    if assessment.quorum == Quorum.PRESENT:
        return any(voter.may_vote and not voter.is_serving for voter in assessment.voters)
    return assessment.quorum == Quorum.UNKNOWN


def assess_cluster(
    report: HealthReport, instances: Collection[MemberInstance] = (), stack_members: Collection[str] = ()
) -> Assessment:
    """Assess a cluster from its health report, its EC2 instances, and the names of the members in its stack.

    ``instances`` and ``stack_members`` are empty if they are unknown.
    """
    # Without a stored state in the report, the tags of the instances name the members.
    stored = report.managed or [StoredMember(entry.member, entry.address, entry.id) for entry in instances]
    unlisted = {entry.address: entry for entry in stored}
    pairs = [(member, unlisted.pop(member.address, None)) for member in report.members]
    pairs += [
        (ReportedMember(), entry) for entry in unlisted.values() if report.managed or not report.members
    ]

    if report.has_quorum:
        known = {entry.name if entry else member.name for member, entry in pairs}
        missing = {*stack_members, *report.list_affected_members("stray")} - known
        pairs += [(ReportedMember(), StoredMember(name, "", "")) for name in missing]

    members = sorted(
        (_assess_member(report, member, entry, instances, stack_members) for member, entry in pairs),
        key=lambda member: member.name,
    )
    voters = [member for member in members if member.role == Role.VOTER]
    return Assessment(report, tuple(members), _assess_quorum(report, voters))


def assess_view(view: ClusterView) -> Assessment:
    """Assess a cluster of which only etcd's own answers are known."""
    members = tuple(build_reported_member(member, view) for member in view.members)
    return assess_cluster(HealthReport(has_quorum=view.has_quorum, members=members, links=view.links))


def _assess_member(
    report: HealthReport,
    reported: ReportedMember,
    stored: StoredMember | None,
    instances: Collection[MemberInstance],
    stack_members: Collection[str],
) -> AssessedMember:
    """Assess one member. ``reported`` is blank if etcd does not list it."""
    name, address = (
        (stored.name, stored.address) if stored else (reported.name or reported.endpoint, reported.address)
    )
    is_own = bool(stored) or not report.managed
    is_abandoned = not reported.id and name in report.abandoned

    role = Role.LEARNER if reported.learner else Role.VOTER
    if is_abandoned or (report.members and not reported.id):
        role = Role.ABSENT

    # The report files its evidence by name, so it cannot be attributed if two members share a name.
    has_evidence = is_own and sum(entry.name == name for entry in report.members or report.managed) <= 1
    figures = report.evidence.get(name, MemberFigures()) if has_evidence else MemberFigures()
    cause = next((cause for cause in report.causes if has_evidence and cause.member == name), None)
    instance = next((instance for instance in instances if address and instance.address == address), None)
    ids_by_name = {label: key for key, label in report.links.names.items()} if report.links else {}

    return AssessedMember(
        name=name,
        id=reported.id or (ids_by_name.get(name, name) if role == Role.VOTER else name),
        address=address,
        role=role,
        condition=_assess_condition(report, reported, figures, cause, instance),
        is_own=is_own,
        is_wanted=is_own
        and (name in stack_members or not stack_members)
        and reported.id not in report.list_affected_members("ghost"),
        is_abandoned=is_abandoned,
        reported=reported,
        figures=figures,
        cause=cause,
        instance=instance,
        divergence=next(
            (entry for entry in report.divergences or () if stored and entry.instance == stored.instance),
            None,
        ),
    )


def _assess_condition(
    report: HealthReport,
    reported: ReportedMember,
    figures: MemberFigures,
    cause: Problem | None,
    instance: MemberInstance | None,
) -> Condition:
    """Return the condition of a member. One whose instance is stopping counts as down, even if it still answers."""
    if instance and (instance.is_stopped or instance.is_terminated):
        return Condition.LOST if instance.is_terminated else Condition.DOWN
    if reported.healthy:
        return Condition.SERVING
    if reported.failure is ProbeFailure.SPLIT:
        return Condition.DOWN
    # The figures are newer than the status, and a slow member may serve its metrics only.
    if reported.reachable if figures.responding is None else figures.responding:
        return Condition.RESPONDING
    if figures.data_lost or reported.id in report.list_affected_members("data-gone"):
        return Condition.LOST

    has_never_started = reported.id and not reported.name
    has_fatal_cause = cause and cause.kind in _KINDS_THAT_STOP_ETCD and not figures.running
    is_down = has_never_started or has_fatal_cause or figures.fatal_error or figures.running is False
    return Condition.DOWN if is_down else Condition.UNSEEN


def _assess_quorum(report: HealthReport, voters: Sequence[AssessedMember]) -> Quorum:
    """Return LOST only if the voters that could be working out of the functions' sight are too few for a quorum."""
    if report.has_quorum or report.is_login_rejected:
        return Quorum.PRESENT
    silent = {voter.id for voter in voters if voter.may_vote and not voter.reported.reachable}
    possible = [voter for voter in voters if voter.may_vote and {voter.id, voter.reported.follows} & silent]
    size = _count_certain_voters(report, voters)
    return Quorum.UNKNOWN if not voters or can_form_quorum(possible, size, report.links) else Quorum.LOST


def _count_certain_voters(report: HealthReport, voters: Sequence[AssessedMember]) -> int:
    """Count the voters.

    Without etcd's list, the stored state may have members that were removed by hand, or that a failed growth never
    promoted.
    """
    if report.members:
        return len(voters)

    count = sum(not voter.is_outside_cluster for voter in voters)
    return min(count, report.wanted or count)


def count_votes(
    candidate: AssessedMember, available: Collection[AssessedMember], links: PeerLinks | None
) -> int:
    """Return how many of the available voters a candidate could lead. If the links are unknown, all of them count."""
    return links.count_votes(candidate.id, [voter.id for voter in available]) if links else len(available)


def can_form_quorum(available: Collection[AssessedMember], size: int, links: PeerLinks | None) -> bool:
    """Return whether one of the available voters could lead a majority of a cluster with ``size`` voters."""
    return any(count_votes(voter, available, links) >= compute_quorum_size(size) for voter in available)


def join_names(members: Collection[AssessedMember]) -> str:
    """Join the names of members with commas, for use in a message."""
    return ", ".join(member.name for member in members)
