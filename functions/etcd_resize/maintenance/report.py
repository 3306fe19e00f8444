"""Build the health report from the cluster view and the stored state, and format it as text, data or metrics.

This module does no I/O.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.cloudformation import response
from etcd_resize.errors import REPAIR_COMMAND, REPLACE_ALL_COMMAND, Problem, ProblemKind
from etcd_resize.etcd.tuning import is_quota_larger_than_memory
from etcd_resize.model.client_registry import ClientRegistry
from etcd_resize.model.health_history import HealthHistory
from etcd_resize.model.member_metrics import MemberMetrics
from etcd_resize.model.membership import (
    CORRUPT_ALARM,
    TIMEOUT_PROBLEM,
    ClusterView,
    DesiredMember,
    Identity,
    Member,
    VoterCheck,
    compute_quorum_size,
    format_hex_id,
    parse_alarm_member_id,
)
from etcd_resize.model.plan import Step, Wait
from etcd_resize.model.records import ManagedMember, SnapshotCheckResult, SnapshotCopyRecord, State
from etcd_resize.model.serialization import to_dict
from etcd_resize.model.specs import AGENT_VERSION, ETCD_DEFAULTS, InstanceStatus
from etcd_resize.planning import clients, trends
from etcd_resize.planning.causes import find_causes, find_partition
from etcd_resize.planning.evidence import MemberEvidence, find_early_warnings, serialize_evidence
from etcd_resize.planning.fencing import list_instances_to_fence
from etcd_resize.planning.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.links import PeerLinks
from etcd_resize.planning.replacement import is_newer_image
from etcd_resize.planning.rules import (
    DOWNGRADE_CANCEL_COMMAND,
    format_member_labels,
    refuse_if_downgrade_enabled,
)

HEALTHY, DEGRADED, UNAVAILABLE = "healthy", "degraded", "unavailable"
DAY_SECONDS = 86400.0
CERTIFICATE_WARNING_DAYS = 30.0
"""The report warns about a certificate that expires in fewer days than this. The alarm in watch.yaml uses the same
number."""
SNAPSHOT_COMMAND = "etcd-resize snapshot"


@dataclass(frozen=True)
class Observations:
    """The input of the health report. Times are in seconds, sizes in bytes."""

    cluster: str
    now: float
    state: State
    """The stored state of the stack."""
    view: ClusterView | None = None
    """None if no member of the cluster responds, or if etcd rejects the functions' user."""
    problem: Problem | None = None
    """Why no member responds, or why etcd does not let the functions take snapshots or change members."""
    locked_out: bool = False
    """Whether etcd rejects the functions' user. The cluster then has a quorum, although there is no ``view``."""
    voter_tests: Mapping[int, VoterCheck] = field(default_factory=dict)
    """The test results of the voters that respond, by member ID."""
    no_member_responds: bool = False
    """Whether there is no ``view`` because no member has reported its status."""
    instance_statuses: Mapping[Identity, InstanceStatus] = field(default_factory=dict)
    """What the agent of each of the stack's members reports."""
    metrics: Mapping[str, MemberMetrics] = field(default_factory=dict)
    """The metrics of the members that serve them, by address."""
    history: HealthHistory = field(default_factory=HealthHistory)
    """What this check and the ones before it have found."""
    links: PeerLinks | None = None
    """The connections between the members, or None if they are unknown."""
    snapshot_at: float | None = None
    """When the newest snapshot was stored; None without a snapshot."""
    snapshot: str = ""
    """URI of the newest snapshot; empty without one."""
    max_snapshot_age: float | None = None
    """The maximum age of the newest snapshot, or None for no limit."""
    copy_status: SnapshotCopyRecord | None = None
    """The status of the newest snapshot copy, or None if the stack makes no copies."""
    last_check: SnapshotCheckResult | None = None
    """The result of the last snapshot check, or None if there was none."""
    max_check_age: float | None = None
    """The maximum age of the last snapshot check, or None for no limit."""
    check_memory_mb: int = 0
    """The current memory size of the function that checks snapshots; 0 if it is unknown."""
    certificate_expiry: float = 0.0
    """The expiry of the certificate that this function presents to the members, or 0 without one."""
    clients: ClientRegistry | Problem = field(default_factory=ClientRegistry)
    """The client certificates, or why they are not known."""
    authorities: tuple[int, ...] = (1,)
    """The value of the parameter TlsAuthorities."""
    newest_image: str = ""
    """The image that new members get."""
    image_creation_times: Mapping[str, float | None] = field(default_factory=dict)
    """The creation time of ``newest_image`` and of each member's image. It is None for a deregistered image."""
    newer_etcd: str = ""
    """The newest patch release of etcd, if a member has an older one."""
    quota: int = 0
    """Maximum database size of a new member."""
    image_lookup_problem: Problem | None = None
    """Why AWS did not return all data about the images."""
    size: int = 0
    """The value of ClusterSize. It is 0 during an update or if it is unknown, and then the last reconciled list of
    members counts."""

    def get_age(self, since: float | None) -> float | None:
        """Return the seconds that have passed since a time, or None if ``since`` is None."""
        return None if since is None else max(0.0, self.now - since)

    @property
    def members_without_data(self) -> frozenset[Identity]:
        """Return the members whose data directory has lost its data, so that their etcd does not start."""
        return frozenset(
            identity
            for identity, status in self.instance_statuses.items()
            if status.data_lost and not self._get_evidence(identity).is_responding
        )

    @property
    def evidence(self) -> list[MemberEvidence]:
        """Return what is known about each of the stack's members, except those that the cluster does not list."""
        return [
            self._get_evidence(managed.identity)
            for managed in self.state.members
            if not self.view or self.view.find_member_by_url(managed.identity.peer_url)
        ]

    def _get_evidence(self, identity: Identity) -> MemberEvidence:
        member = self.view.find_member_by_url(identity.peer_url) if self.view else None
        metrics = self.metrics.get(identity.address)
        member_id = format_hex_id(member.id) if member else metrics.member_id if metrics else ""
        return MemberEvidence(
            identity.name,
            member_id,
            health=member.health if member else None,
            status=self.instance_statuses.get(identity, InstanceStatus()),
            metrics=metrics,
            history=self.history.members.get(member_id),
        )

    @property
    def causes(self) -> list[Problem]:
        """Return why the stack's members are not healthy."""
        members = self.evidence
        if not (self.view or self.no_member_responds):
            # Something answers, but is of no use. Only an agent can tell that its own etcd is down.
            members = [
                member for member in members if member.status.fatal_error or member.status.port_conflict
            ]
        return [*find_causes(members, self.links)]

    @property
    def copy_age(self) -> float | None:
        """Return the age of the newest copy in another region or account, or None if there is no copy."""
        return (
            self.get_age(self.copy_status.taken_at)
            if self.copy_status and self.copy_status.taken_at
            else None
        )


@dataclass(frozen=True)
class MemberReport:
    """The health of one member."""

    member: Member
    is_leader: bool
    healthy: bool
    lag: int
    """The number of Raft entries by which the member is behind the most advanced member."""
    quota_used: float
    """Database size divided by the quota."""
    write_seconds: float | None = None
    """Duration of the test write; None if there was none or it failed."""
    certificate_days: float | None = None
    """The days until the member's certificate expires. It is None without TLS or without a response."""
    problem: str = ""
    """Why the member is not healthy."""
    image: str = ""
    """The image of the member's instance; empty if unknown."""
    image_days: float | None = None
    """Age of the image in days; None if unknown."""
    newer_image: str = ""
    """The image that a new member would get; empty if it is not newer."""
    serves_v2: bool = False
    data_gone: bool = False

    @property
    def url(self) -> str:
        """Return the member's client URL, or its peer URL if it has no client URL yet."""
        return next(iter((*self.member.client_urls, *self.member.peer_urls)))


@dataclass(frozen=True)
class AutomationStatus:
    """The current status of healing, which replaces dead members, or of refreshing, which replaces old images."""

    step: Step | Problem | None = None
    """The current step, or the problem that prevents one. It is None if there is nothing to do."""
    warnings: tuple[Problem, ...] = ()
    """Problems that are worth knowing in advance, such as an instance that AWS will stop."""
    alarm: bool = False
    """Whether healing would be unable to replace a member now, or the last refresh has left old members."""

    @property
    def step_text(self) -> str:
        """Return the current step as text, or an empty string if there is none."""
        return str(self.step or "")


@dataclass(frozen=True)
class HealthReport:
    """The health of a cluster at one moment.

    During a resize, ``unexpected_members`` and ``missing_members`` can contain the member that is joining or
    leaving.
    """

    observed: Observations
    state: str
    """``healthy`` (all desired members are present and healthy), ``degraded`` (a quorum is serving) or
    ``unavailable``."""
    size: int
    """Number of members that the stack wants."""
    own_member_count: int
    """The number of ``members`` that belong to this stack, according to the stored state."""
    members: tuple[MemberReport, ...]
    unexpected_members: tuple[Member, ...]
    """The members of this stack that are in the cluster, but are not among the desired members."""
    missing_members: tuple[DesiredMember, ...]
    """Members that are in the stored state, but not in the cluster."""
    snapshot_age_ratio: float | None
    """The age of the newest snapshot divided by its maximum age, or None without a maximum. If there is no
    snapshot, the age of the cluster is used."""
    problems: tuple[Problem, ...]
    """The current problems, with the most severe one first."""
    warnings: tuple[Problem, ...]
    """The problems that will arise unless something is done."""
    healing: AutomationStatus | None = None
    refreshing: AutomationStatus | None = None
    """The status of healing and of refreshing. Each is None if that feature is turned off."""

    @property
    def view(self) -> ClusterView | None:
        """Return the view of the cluster, or None if no member responds."""
        return self.observed.view


_UNIT_SECONDS = {"minute": 60.0, "hour": 3600.0, "day": DAY_SECONDS}
MAX_CHECK_AGE_HOURS = 30
"""The maximum age of the last snapshot check, which runs every day."""
OVERDUE_AGE_RATIO = 2.0
"""A ratio of age to maximum age that fires the alarm, as any value above 1 does."""
MAX_SNAPSHOT_AGE_INTERVALS = 2
"""The default maximum age of the newest snapshot, in intervals of the schedule."""


def compute_max_snapshot_age(rate: str, hours: int) -> float | None:
    """Return how many seconds old the newest snapshot may be before it counts as overdue.

    The limit is ``hours``. If that is 0, the limit is two intervals of ``rate``, which is an EventBridge schedule
    such as ``rate(1 hour)``. If ``hours`` is 0 and the schedule is ``off`` or a ``cron`` expression, there is no
    limit, and the result is None.
    """
    if hours:
        return hours * 3600.0
    match = re.fullmatch(r"rate\(([0-9]+) (minute|hour|day)s?\)", rate)
    return MAX_SNAPSHOT_AGE_INTERVALS * int(match[1]) * _UNIT_SECONDS[match[2]] if match else None


def _compute_snapshot_age_ratio(observed: Observations) -> float | None:
    """Return the age of the newest snapshot divided by its maximum age, or None if there is no maximum."""
    since = observed.snapshot_at
    if since is None:
        since = observed.state.lock.started_at  # A new cluster has no snapshot yet.
    return (observed.now - since) / observed.max_snapshot_age if observed.max_snapshot_age else None


def _compute_offsite_copy_age_ratio(observed: Observations) -> float | None:
    """Return the age of the newest offsite snapshot copy divided by the maximum age of a snapshot.

    The result is None if the stack makes no copies. If there is no maximum age, a failed copy counts as overdue,
    and the result is otherwise None.
    """
    if not observed.copy_status:
        return None
    if not observed.max_snapshot_age:
        return OVERDUE_AGE_RATIO if observed.copy_status.problem else None
    return (
        observed.now - (observed.copy_status.taken_at or observed.state.lock.started_at)
    ) / observed.max_snapshot_age


def _find_snapshot_warnings(observed: Observations) -> Iterable[Problem]:
    """Yield warnings if the newest snapshot is too old, or if its offsite copy has failed or is too old."""
    copy_status, hours = observed.copy_status, (observed.max_snapshot_age or 0) / 3600
    if (_compute_snapshot_age_ratio(observed) or 0) > 1:
        summary = "there is no snapshot" if observed.snapshot_at is None else "the newest snapshot is too old"
        yield Problem(
            "snapshot", f"{summary}; there should be one from the last {hours:g} hours", "", SNAPSHOT_COMMAND
        )
    if copy_status and copy_status.problem:
        yield Problem("snapshot", f"the newest snapshot was not copied: {copy_status.problem}")
    elif copy_status and (_compute_offsite_copy_age_ratio(observed) or 0) > 1:
        yield Problem(
            "snapshot", f"{copy_status.bucket} has no copy of the last {hours:g} hours", "", SNAPSHOT_COMMAND
        )


def _find_snapshot_check_problem(observed: Observations) -> str:
    """Return a message if the daily test restore of a snapshot has failed or is overdue, or an empty string."""
    last_check, max_age = observed.last_check, observed.max_check_age
    if max_age is None:
        return ""
    if last_check and last_check.problem:
        return f"the check of {last_check.snapshot} failed: {last_check.problem}"
    if observed.now - (last_check.finished_at if last_check else observed.state.lock.started_at) > max_age:
        return f"no snapshot was checked in the last {max_age / 3600:g} hours"
    return ""


def _suggest_command_to_fix_snapshot_check(observed: Observations) -> str:
    """Return the shell command that an operator should run after the test restore of a snapshot has failed.

    If the test hit a limit that is still in place, the command increases that limit. Otherwise, the command repeats
    the test.
    """
    last = observed.last_check
    if last and last.command and observed.check_memory_mb <= last.memory_mb:
        return last.command
    return f"{SNAPSHOT_COMMAND} --check"


def _find_majority_data_loss(observed: Observations) -> Iterable[Problem]:
    """Yield a problem if so many members have lost their data that the others cannot form a quorum."""
    size = len(observed.state.members)
    if size - len(observed.members_without_data) < compute_quorum_size(size):
        names = ", ".join(sorted(identity.name for identity in observed.members_without_data))
        advice = f", or create a new stack with RestoreFrom={observed.snapshot}" if observed.snapshot else ""
        text = f"the data of {names} is gone, so etcd does not start"
        yield Problem("instance", text, f"mount the volume again{advice}")


def build_report(observed: Observations) -> HealthReport:
    """Build the health report from the observations of a cluster."""
    view, state = observed.view, observed.state
    size = observed.size or len(state.reconciled_member_lists[0])
    members = tuple(_build_member_report(member, observed, view) for member in view.members) if view else ()
    own = [
        (member_report.member, managed)
        for member_report in members
        if (managed := _find_managed_member(state, member_report.member))
    ]
    unexpected = tuple(
        member for member, managed in own if str(managed.desired) not in state.reconciled_member_lists[0]
    )
    recorded_members = (managed.desired for managed in state.members)
    missing_members = tuple(
        desired
        for desired in recorded_members
        if view and view.has_quorum and not view.find_member_by_url(desired.identity.peer_url)
    )
    problems = [*_find_majority_data_loss(observed), *_find_cluster_problems(observed, members)]
    for leftover in unexpected:
        text = f"{leftover.label} is in the cluster, and no stack knows it"
        problems.append(Problem("ghost", text, member=format_hex_id(leftover.id)))
    for missing in missing_members:
        text = f"{_format_member_name_address_and_instance(missing)} should be in the cluster, and is not"
        problems.append(Problem("stray", text, member=missing.name))
    problems += filter(None, [find_partition(observed.links), observed.problem])
    if not problems and len(own) != size:
        problems = [Problem("size", f"{size} members are wanted, and {len(own)} are there")]
    is_serving = view.has_quorum if view else observed.locked_out
    verdict = UNAVAILABLE if not is_serving else DEGRADED if problems else HEALTHY
    snapshot_age_ratio = _compute_snapshot_age_ratio(observed)
    warnings = tuple(_find_warnings(members, observed))
    return HealthReport(
        observed,
        verdict,
        size,
        len(own),
        members,
        unexpected,
        missing_members,
        snapshot_age_ratio,
        (*problems,),
        warnings,
    )


def _get_days_until_function_certificate_expires(observed: Observations) -> float | None:
    """Return the days until the Lambda function's etcd client certificate expires, or None without TLS."""
    return (observed.certificate_expiry - observed.now) / DAY_SECONDS if observed.certificate_expiry else None


def _build_member_report(member: Member, observed: Observations, view: ClusterView) -> MemberReport:
    health = member.health
    managed = _find_managed_member(observed.state, member)
    voter_test = observed.voter_tests.get(member.id, VoterCheck(member.id))
    problem = health.problem or voter_test.problem
    if data_gone := bool(managed and managed.identity in observed.members_without_data):
        problem = "its data is gone, so etcd does not start: mount the volume again, or replace the member"
    highest_applied = max(member.health.raft_index - member.health.pending_entries for member in view.members)
    image = managed.image if managed else ""
    created, newest = observed.image_creation_times.get(image), observed.newest_image
    return MemberReport(
        member=member,
        is_leader=member == view.leader,
        healthy=health.serving and not problem,
        lag=highest_applied - (health.raft_index - health.pending_entries) if health.reachable else 0,
        quota_used=health.db_size / (managed.quota if managed else int(ETCD_DEFAULTS["QuotaBackendBytes"])),
        write_seconds=voter_test.write_seconds,
        certificate_days=None
        if voter_test.certificate_expiry is None
        else (voter_test.certificate_expiry - observed.now) / DAY_SECONDS,
        problem=problem,
        image=image,
        image_days=None if created is None else round((observed.now - created) / DAY_SECONDS, 1),
        newer_image=newest if image and is_newer_image(newest, image, observed.image_creation_times) else "",
        serves_v2=voter_test.serves_v2,
        data_gone=data_gone,
    )


def _find_managed_member(state: State, member: Member) -> ManagedMember | None:
    """Return the member's entry in the stored state, or None if the member does not belong to this stack."""
    return next((managed for managed in state.members if managed.identity.address in member.hosts), None)


def _format_member_name_address_and_instance(member: DesiredMember) -> str:
    """Format a member as "<name> at <address> on <instance ID>"."""
    return f"{member.name} at {member.identity.address} on {member.instance}"


def _find_warnings(members: Sequence[MemberReport], observed: Observations) -> Iterable[Problem]:
    """Yield the warnings about the members' resources, snapshots, certificates, quotas, old releases and images."""
    if observed.view and (refusal := refuse_if_downgrade_enabled(observed.view)):
        yield Problem("downgrade", refusal.reason, refusal.remedy, DOWNGRADE_CANCEL_COMMAND)
    yield from find_early_warnings(observed.evidence, observed.now)
    yield from _find_snapshot_warnings(observed)
    if check_problem := _find_snapshot_check_problem(observed):
        yield Problem("snapshot", check_problem, command=_suggest_command_to_fix_snapshot_check(observed))
    lifetimes = {
        f"the certificate of {member_report.member.label}": member_report.certificate_days
        for member_report in members
    }
    for name, days in {
        "the function's certificate": _get_days_until_function_certificate_expires(observed),
        **lifetimes,
    }.items():
        # Provider renews certificates two years before they expire.
        if days is not None and days < CERTIFICATE_WARNING_DAYS:
            text = f"{name} ends in {days:.0f} days, and was not renewed"
            remedy = "see the log of Provider" + (", or replace the member" if name in lifetimes else "")
            yield Problem("certificate", text, remedy, REPAIR_COMMAND)
    yield from _find_client_certificate_warnings(members, observed)
    nearly_full = [
        member
        for member in members
        if member.quota_used >= NEARLY_FULL_FRACTION and _has_outdated_quota(member, observed)
    ]
    if nearly_full:
        labels = format_member_labels(member.member for member in nearly_full)
        text = f"the quota of {labels} is smaller than QuotaBackendBytes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL_COMMAND)
    managed_by_name = {managed.name: managed for managed in observed.state.members}
    if slow_members := [
        name
        for name, candidate in managed_by_name.items()
        if is_quota_larger_than_memory(candidate.launch_settings.get("InstanceType", ""), candidate.quota)
    ]:
        yield Problem(
            "memory",
            f"the quota of {', '.join(slow_members)} is not smaller than the memory of the instance, so etcd would need"
            " minutes to start with a full database",
            "replace all members, with an InstanceType that has twice the quota as memory",
        )
    if outdated_members := [
        name
        for name, managed in managed_by_name.items()
        if managed.launch_settings["Release"] != AGENT_VERSION
    ]:
        text = f"an older release has made {', '.join(outdated_members)}, without later fixes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL_COMMAND)
    if observed.image_lookup_problem:
        yield observed.image_lookup_problem
    if observed.newest_image and observed.image_creation_times.get(observed.newest_image) is None:
        text = f"new members would get the image {observed.newest_image}, which no longer exists"
        yield Problem("outdated", text, "change ImageId")


def _find_client_certificate_warnings(
    members: Iterable[MemberReport], observed: Observations
) -> Iterable[Problem]:
    if isinstance(observed.clients, Problem):
        yield observed.clients
        return
    names = {
        host: member_report.member.name or host
        for member_report in members
        for host in member_report.member.hosts
    }
    names |= {managed.identity.address: managed.name for managed in observed.state.members}
    copy_bucket = observed.copy_status.bucket if observed.copy_status else ""
    yield from clients.find_crl_delivery_problems(
        observed.clients, names, copy_bucket, observed.state.members
    )
    yield from clients.find_certificate_warnings(
        observed.clients, observed.authorities, observed.now, CERTIFICATE_WARNING_DAYS
    )


def _find_clients_with_rejected_certificates(observed: Observations) -> list[str] | None:
    """Return the names of the clients whose certificates etcd rejects, or None if the registry is unreadable."""
    if isinstance(observed.clients, Problem):
        return None
    return clients.find_clients_with_invalid_certificates(
        observed.clients, observed.authorities, observed.now
    )


def _has_outdated_quota(member: MemberReport, observed: Observations) -> bool:
    """Return whether the member has a smaller quota than a new member would get."""
    managed = _find_managed_member(observed.state, member.member)
    return managed is not None and managed.quota < observed.quota


def _find_cluster_problems(observed: Observations, members: Sequence[MemberReport]) -> Iterable[Problem]:
    """Yield the problems that the cluster view shows: a lost quorum, alarms, unhealthy members and learners."""
    if not (view := observed.view):
        return
    if not view.has_quorum:
        yield Problem("quorum", "no quorum: nothing can be written, and no member added or removed")
    for alarm in view.alarms:
        kind: ProblemKind = "corrupt" if alarm in view.find_alarms(CORRUPT_ALARM) else "no-space"
        yield Problem(kind, f"alarm {alarm}", member=parse_alarm_member_id(alarm))
    # A member that is cut off also responds late, but not because it is slow.
    cut_off = {cause.member for cause in observed.causes if cause.kind == "partition"}
    for member_report in members:
        if not member_report.healthy:
            kind = (
                "data-gone"
                if member_report.data_gone
                else "slow"
                if member_report.problem == TIMEOUT_PROBLEM and member_report.member.name not in cut_off
                else "unhealthy"
            )
            yield Problem(
                kind,
                f"{member_report.member.label}: {member_report.problem}",
                member=format_hex_id(member_report.member.id),
            )
    for learner in view.learners:
        yield Problem(
            "learner", f"{learner.label} is a learner: it has no vote", member=format_hex_id(learner.id)
        )


def _get_enabled_automations(report: HealthReport) -> dict[str, AutomationStatus]:
    """Return the status of each automatic replacement feature that is turned on, by the feature's name.

    The feature "healing" replaces dead members, and "refreshing" replaces members that have old images.
    """
    statuses = {"healing": report.healing, "refreshing": report.refreshing}
    return {name: status for name, status in statuses.items() if status}


def _collect_all_warnings(report: HealthReport) -> list[Problem]:
    automatic = (
        warning for status in _get_enabled_automations(report).values() for warning in status.warnings
    )
    return [*dict.fromkeys((*report.warnings, *automatic))]


def _describe_pending_automatic_actions(report: HealthReport) -> Iterator[Problem]:
    """Yield a notice for each automatic repair or replacement of members that is running or waiting.

    An action that AWS refused is among the warnings instead.
    """
    for name, status in _get_enabled_automations(report).items():
        if isinstance(step := status.step, Wait):
            yield Problem("automatic", f"{name}: {step.reason}", command=step.command)
        elif step and not isinstance(step, Problem):
            yield Problem("automatic", f"the stack does this automatically: {step}")


def format_report_lines(report: HealthReport) -> list[str]:
    """Format the report as lines of text.

    The first lines imitate ``etcdctl cluster-health`` and ``etcdctl member list`` of etcd 2. The problems and
    warnings follow.
    """
    view, newer = report.view, report.observed.newer_etcd
    member_list_lines = response.format_member_list(view).splitlines() if view else []
    automation_lines = [
        f"{name}: {status.step_text}"
        for name, status in _get_enabled_automations(report).items()
        if status.step
    ]
    version_lines = [f"etcd {newer} is a newer patch release"] if newer else []
    lines = (
        *_format_image_ages(report.members),
        *version_lines,
        *map(str, (*report.problems, *_collect_all_warnings(report))),
        *(f"{cause.member}: {cause}" for cause in report.observed.causes),
        *automation_lines,
    )
    return [
        *map(_format_member_health, report.members),
        f"cluster is {report.state}",
        *member_list_lines,
        *lines,
    ]


def _format_image_ages(members: Iterable[MemberReport]) -> Iterator[str]:
    """Yield a line about the age of each member's image, as far as it is known."""
    for member in members:
        if member.image_days is not None or member.newer_image:
            days = member.image_days
            age = "has been deregistered" if days is None else f"is {days:.0f} days old"
            newer = f", and {member.newer_image} is newer" if member.newer_image else ""
            yield f"{member.member.label} has the image {member.image}, which {age}{newer}"


def _format_member_health(member: MemberReport) -> str:
    label = f"member {format_hex_id(member.member.id)}"
    if member.healthy:
        return f"{label} is healthy: got healthy result from {member.url}"
    if member.member.health.reachable:
        return f"{label} is unhealthy: got unhealthy result from {member.url}: {member.problem}"
    return f"{label} is unreachable: no answer from {member.url}: {member.problem}"


def serialize_report(report: HealthReport) -> dict[str, Any]:
    """Convert the report into JSON data for programs, with times in seconds and sizes in bytes.

    The key "findings" has the problems as structured values. The command of release 0.5 reads the sentences under
    "problems" and "warnings" instead.
    """
    observed, view, warnings = report.observed, report.view, _collect_all_warnings(report)
    return {
        "cluster": observed.cluster,
        "state": report.state,
        "cluster_id": format_hex_id(view.cluster_id) if view else None,
        "has_quorum": bool(view and view.has_quorum),
        "version": view.version if view else "",
        "newer_version": observed.newer_etcd,
        "wanted": report.size,
        "present": report.own_member_count,
        "members": [_serialize_member_report(member) for member in report.members],
        "elected": _find_elected_leader_id(view) if view else "",
        "managed": [_serialize_managed_member(managed) for managed in observed.state.members],
        "links": to_dict(observed.links) if observed.links else None,
        "causes": [*map(to_dict, observed.causes)],
        "evidence": {member.name: serialize_evidence(member) for member in observed.evidence},
        "downgrade_target": view.downgrade_target if view else "",
        "alarms": list(view.alarms if view else ()),
        "ghosts": [leftover.label for leftover in report.unexpected_members],
        "strays": [*map(_format_member_name_address_and_instance, report.missing_members)],
        "snapshot_age": observed.get_age(observed.snapshot_at),
        "snapshot_used": report.snapshot_age_ratio,
        "copy_age": observed.copy_age,
        "snapshot_checked": to_dict(observed.last_check) if observed.last_check else None,
        "certificate_days": _get_days_until_function_certificate_expires(observed),
        "rejected_clients": _find_clients_with_rejected_certificates(observed),
        "healing": report.healing.step_text if report.healing else "off",
        "refreshing": report.refreshing.step_text if report.refreshing else "off",
        "recovering": observed.state.recovery.unfinished,
        "unstopped": list_instances_to_fence(observed.state),
        "abandoned": [
            managed.name
            for managed in observed.state.members
            if managed.identity.address in observed.state.recovery.abandoned_addresses
        ],
        "problems": [*map(str, report.problems)],
        "warnings": [*map(str, warnings)],
        "findings": {
            "problems": [*map(to_dict, report.problems)],
            "warnings": [*map(to_dict, (*warnings, *_describe_pending_automatic_actions(report)))],
        },
    }


def _find_elected_leader_id(view: ClusterView) -> str:
    """Return the hexadecimal ID of the leader that a majority follows, or an empty string.

    This differs from ``ClusterView.leader``, which is None if the cluster is too slow to serve reads.
    """
    ((leader, followers),) = Counter(member.health.leader for member in view.voters).most_common(1)
    return format_hex_id(leader) if leader and followers >= compute_quorum_size(len(view.voters)) else ""


def _serialize_managed_member(managed: ManagedMember) -> dict[str, Any]:
    """Return the name, address, instance ID and quota of one of the stack's members as JSON data.

    These values come from the stored state, so they are available even if no member responds.
    """
    identity = managed.identity
    return {
        "name": identity.name,
        "address": identity.address,
        "instance": managed.instance,
        "quota": managed.quota,
    }


def _serialize_member_report(member: MemberReport) -> dict[str, Any]:
    health = member.member.health
    return {
        "id": format_hex_id(member.member.id),
        "name": member.member.name,
        "endpoint": member.url,
        "healthy": member.healthy,
        "problem": member.problem,
        "leader": member.is_leader,
        "learner": member.member.is_learner,
        "version": health.version,
        "term": health.term,
        "applied": health.raft_index - health.pending_entries,
        "lag": member.lag,
        "db_size": health.db_size,
        "db_in_use": health.db_in_use,
        "quota_used": member.quota_used,
        "read_seconds": health.read_seconds or None,
        "write_seconds": member.write_seconds,
        "certificate_days": member.certificate_days,
        "image": member.image,
        "image_days": member.image_days,
        "newer_image": member.newer_image,
        "serves_v2": member.serves_v2,
    }


@dataclass(frozen=True)
class Metric:
    """One value for CloudWatch."""

    name: str
    unit: str
    """One of CloudWatch's own unit names."""
    value: float
    member: str = ""
    """Name of the member; empty for a metric of the cluster."""


ALWAYS_SENT_METRIC = "HasLeader"
"""The metric that is sent with every report. Its absence fires an alarm, too."""
UPPER_ALARM_THRESHOLDS = {
    "MembersUnhealthy": 0,
    "MembersUnstable": 0,
    "DisksLow": 0,
    "MembersOff": 0,
    "EtcdAlarms": 0,
    "QuotaUsed": 80,
    "SnapshotAgeUsed": 100,
    "SnapshotUnchecked": 0,
    "HealingOff": 0,
    "RefreshFailed": 0,
}
LOWER_ALARM_THRESHOLDS = {"CertificateDays": CERTIFICATE_WARNING_DAYS}
"""A cluster metric can fire its alarm in watch.yaml when it is above its upper threshold, or below its lower one."""


def build_metrics(report: HealthReport) -> list[Metric]:
    """Return the metrics for the alarms and the dashboard in watch.yaml. Unknown values are omitted."""
    return [
        *_build_cluster_metrics(report),
        *(metric for member in report.members for metric in _build_member_metrics(member)),
    ]


def select_metrics_needed_by_alarms(metrics: Iterable[Metric]) -> list[Metric]:
    """Return the cluster metrics that are beyond an alarm threshold, and the metric that is always sent.

    The other metrics are dropped, because CloudWatch charges by the hour for each metric.
    """
    return [metric for metric in metrics if not metric.member and _is_needed_by_alarm(metric)]


def _is_needed_by_alarm(metric: Metric) -> bool:
    """Return whether the metric is beyond its alarm's threshold, or must be sent with every report."""
    name, value = metric.name, metric.value
    return (
        name == ALWAYS_SENT_METRIC
        or value > UPPER_ALARM_THRESHOLDS.get(name, value)
        or value < LOWER_ALARM_THRESHOLDS.get(name, value)
    )


def _build_cluster_metrics(report: HealthReport) -> Iterator[Metric]:
    members, observed, view = report.members, report.observed, report.view
    has_leader = bool(view and view.has_quorum and view.leader)
    yield Metric("HasLeader", "Count", float(has_leader))
    yield Metric("MembersHealthy", "Count", sum(member.healthy for member in members))
    # If no member responds, all members count as unhealthy.
    yield Metric(
        "MembersUnhealthy", "Count", sum(not member.healthy for member in members) if view else report.size
    )
    yield Metric("MembersOff", "Count", abs(report.size - report.own_member_count) if view else 0)
    yield Metric(
        "MembersUnstable",
        "Count",
        trends.count_unstable_members(observed.history, observed.links, observed.now),
    )
    yield Metric("DisksLow", "Count", sum(bool(member.describe_low_disk()) for member in observed.evidence))
    yield Metric("Ghosts", "Count", len(report.unexpected_members))
    yield Metric("EtcdAlarms", "Count", len(view.alarms) if view else 0)
    if members:
        yield Metric("QuotaUsed", "Percent", max(member.quota_used for member in members) * 100)
        yield Metric("LagEntries", "Count", max(member.lag for member in members))
    lifetimes = [
        *(member.certificate_days for member in members),
        _get_days_until_function_certificate_expires(observed),
    ]
    if isinstance(observed.clients, ClientRegistry):
        lifetimes += clients.compute_days_until_expiry(
            observed.clients, observed.authorities, observed.now
        ).values()
    if days := [value for value in lifetimes if value is not None]:
        yield Metric("CertificateDays", "Count", min(days))
    if (age := observed.get_age(observed.snapshot_at)) is not None:
        yield Metric("SnapshotAgeSeconds", "Seconds", age)
    if age_ratios := [
        value
        for value in (report.snapshot_age_ratio, _compute_offsite_copy_age_ratio(observed))
        if value is not None
    ]:
        yield Metric("SnapshotAgeUsed", "Percent", max(age_ratios) * 100)
    if observed.copy_age is not None:
        yield Metric("CopyAgeSeconds", "Seconds", observed.copy_age)
    yield Metric("SnapshotUnchecked", "Count", float(bool(_find_snapshot_check_problem(observed))))
    yield Metric("HealingOff", "Count", float(bool(report.healing and report.healing.alarm)))
    yield Metric("RefreshFailed", "Count", float(bool(report.refreshing and report.refreshing.alarm)))


def _build_member_metrics(member: MemberReport) -> Iterator[Metric]:
    health, name = member.member.health, member.member.name or format_hex_id(member.member.id)
    yield Metric("Healthy", "Count", float(member.healthy), name)
    if health.reachable:
        yield Metric("Leads", "Count", float(member.is_leader), name)
        yield Metric("DbSize", "Bytes", health.db_size, name)
        yield Metric("Lag", "Count", member.lag, name)
    if health.read_seconds:
        yield Metric("ReadTime", "Milliseconds", health.read_seconds * 1000, name)
    if member.write_seconds is not None:
        yield Metric("WriteTime", "Milliseconds", member.write_seconds * 1000, name)
