"""The health report: made of the cluster's view and the stored state, and shown as text, data or metrics. PURE."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.cloudformation import response
from etcd_resize.errors import REPAIR, REPLACE_ALL, Kind, Problem
from etcd_resize.etcd.tuning import starts_slowly
from etcd_resize.model.issued import Clients
from etcd_resize.model.membership import (
    CORRUPT,
    LATE,
    ClusterView,
    DesiredMember,
    Identity,
    Member,
    Tried,
    alarmed,
    hex_id,
    quorum,
)
from etcd_resize.model.plan import Step, Wait
from etcd_resize.model.records import Checked, Copied, ManagedMember, State
from etcd_resize.model.serialization import to_dict
from etcd_resize.model.specs import PROGRAMS, UNTUNED
from etcd_resize.planning import clients
from etcd_resize.planning.housekeeping import NEARLY_FULL
from etcd_resize.planning.replacing import is_newer
from etcd_resize.planning.rules import labels

HEALTHY, DEGRADED, UNAVAILABLE = "healthy", "degraded", "unavailable"
DAY_SECONDS = 86400.0
WARNING_DAYS = 30.0
"""The report warns of a certificate that expires in fewer days. The alarm of watch.yaml has the same number."""
SNAPSHOT = "etcd-resize snapshot"


@dataclass(frozen=True)
class Observations:
    """The input of the health report. Times are in seconds, sizes in bytes."""

    cluster: str
    now: float
    state: State
    """The stored state of the stack."""
    view: ClusterView | None = None
    """None if no member of the cluster answers, or if etcd does not accept the functions' user."""
    problem: Problem | None = None
    """Why no member answers, or why etcd does not let the functions take snapshots or change members."""
    locked_out: bool = False
    """Whether the cluster has a quorum, although there is no ``view``."""
    tried: Mapping[int, Tried] = field(default_factory=dict)
    """Test results of the voters that answer, by member ID."""
    snapshot_at: float | None = None
    """When the newest snapshot was stored; None without a snapshot."""
    snapshot: str = ""
    """URI of the newest snapshot; empty without one."""
    snapshot_limit: float | None = None
    """Maximum age of the newest snapshot; None for any age."""
    copied: Copied | None = None
    """The newest copy of a snapshot; None if the stack makes none."""
    checked: Checked | None = None
    """The last snapshot check; None without one."""
    check_limit: float | None = None
    """Maximum age of the last snapshot check; None for any age."""
    check_memory_mb: int = 0
    """The current memory size of the function that checks snapshots; 0 if it is unknown."""
    shown_until: float = 0.0
    """Expiry of the certificate that this function presents to the members; 0 without one."""
    clients: Clients | Problem = field(default_factory=Clients)
    """The client certificates, or why they are not known."""
    authorities: tuple[int, ...] = (1,)
    """TlsAuthorities."""
    gone: frozenset[Identity] = frozenset()
    """Members whose data directory has lost its data, so that their etcd does not start."""
    newest_image: str = ""
    """The image that new members get."""
    images: Mapping[str, float | None] = field(default_factory=dict)
    """Creation time of ``newest_image`` and of each member's image; None if the image was withdrawn."""
    newer_etcd: str = ""
    """The newest patch release of etcd, if a member has an older one."""
    quota: int = 0
    """Maximum database size of a new member."""
    images_unknown: Problem | None = None
    """Why AWS did not return all data about the images."""
    size: int = 0
    """ClusterSize; 0 during an update, or if it is not known. Then the last list of members counts."""

    def age(self, since: float | None) -> float | None:
        """Seconds since that time; None for what has never happened."""
        return None if since is None else max(0.0, self.now - since)

    @property
    def copy_age(self) -> float | None:
        """Age of the newest copy in another region or account; None without one."""
        return self.age(self.copied.at) if self.copied and self.copied.at else None


@dataclass(frozen=True)
class MemberReport:
    """The health of one member."""

    member: Member
    leads: bool
    healthy: bool
    lag: int
    """Raft entries that the member is behind the member that has applied the most."""
    quota_used: float
    """Database size divided by the quota."""
    write_seconds: float | None = None
    """Duration of the test write; None if there was none or it failed."""
    certificate_days: float | None = None
    """Days until the member's certificate expires; None without TLS or without an answer."""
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
        """Where it was asked, or where its peers would find it."""
        return next(iter((*self.member.client_urls, *self.member.peer_urls)))


@dataclass(frozen=True)
class Activity:
    """What healing does for a dead member, or refreshing for old images."""

    step: Step | Problem | None = None
    """The current step, or why there is none; None if there is nothing to do."""
    warnings: tuple[Problem, ...] = ()
    """Problems to know in advance, such as an instance that AWS will stop."""
    alarm: bool = False
    """Healing could not replace a member now, or the last refresh has left old members."""

    @property
    def now(self) -> str:
        """The step as text."""
        return str(self.step or "")


@dataclass(frozen=True)
class Report:
    """The health of a cluster, at one moment.

    During a resize, ``unlisted`` and ``absent`` can contain the member that joins or leaves.
    """

    observed: Observations
    state: str
    """``healthy`` (all wanted members are there and healthy), ``degraded`` (a quorum serves) or ``unavailable``."""
    size: int
    """Number of members that the stack wants."""
    own_members: int
    """Number of ``members`` that belong to this stack, by the stored state."""
    members: tuple[MemberReport, ...]
    unlisted: tuple[Member, ...]
    """Members of this stack that are in the cluster, but not in the last list of members."""
    absent: tuple[DesiredMember, ...]
    """Members that are in the stored state, but not in the cluster."""
    snapshot_used: float | None
    """Age of the newest snapshot, or else of the cluster, divided by the maximum age; None without a maximum."""
    problems: tuple[Problem, ...]
    """The most severe problem first."""
    warnings: tuple[Problem, ...]
    """Problems that are still to come."""
    healing: Activity | None = None
    refreshing: Activity | None = None
    """Each is None if it is turned off."""

    @property
    def view(self) -> ClusterView | None:
        """None if no member answers."""
        return self.observed.view


_UNIT_SECONDS = {"minute": 60.0, "hour": 3600.0, "day": DAY_SECONDS}
CHECK_HOURS = 30
"""Maximum age of the last snapshot check, in hours. It runs every day."""
TOO_OLD = 2.0
"""An age divided by the maximum age: any value above 1 raises the alarm."""
INTERVALS = 2
"""The newest snapshot may be as old as so many intervals of the schedule."""


def snapshot_limit(rate: str, hours: int) -> float | None:
    """How old, in seconds, the newest snapshot may be: so many ``hours``, or for 0 twice the interval of the schedule.

    ``rate`` is one of EventBridge's, like ``rate(1 hour)``. None for ``off``, and for a ``cron`` without hours.
    """
    if hours:
        return hours * 3600.0
    form = re.fullmatch(r"rate\(([0-9]+) (minute|hour|day)s?\)", rate)
    return INTERVALS * int(form[1]) * _UNIT_SECONDS[form[2]] if form else None


def _snapshot_used(observed: Observations) -> float | None:
    since = observed.snapshot_at
    if since is None:
        since = observed.state.turn.since  # a new cluster has no snapshot yet
    return (observed.now - since) / observed.snapshot_limit if observed.snapshot_limit else None


def _copy_used(observed: Observations) -> float | None:
    """Age of the newest copy divided by the maximum age of a snapshot. Without one, a failed copy is too old."""
    if not observed.copied:
        return None
    if not observed.snapshot_limit:
        return TOO_OLD if observed.copied.problem else None
    return (observed.now - (observed.copied.at or observed.state.turn.since)) / observed.snapshot_limit


def _of_snapshots(observed: Observations) -> Iterable[Problem]:
    """Why no snapshot is new enough, or has a copy."""
    copied, hours = observed.copied, (observed.snapshot_limit or 0) / 3600
    if (_snapshot_used(observed) or 0) > 1:
        is_what = "there is no snapshot" if observed.snapshot_at is None else "the newest snapshot is too old"
        yield Problem("snapshot", f"{is_what}, and one of the last {hours:g} hours is wanted", "", SNAPSHOT)
    if copied and copied.problem:
        yield Problem("snapshot", f"the newest snapshot was not copied: {copied.problem}")
    elif copied and (_copy_used(observed) or 0) > 1:
        yield Problem("snapshot", f"{copied.bucket} has no copy of the last {hours:g} hours", "", SNAPSHOT)


def _unchecked(observed: Observations) -> str:
    """Why no check of a snapshot can be relied on; empty if one can, or none is wanted."""
    last, limit = observed.checked, observed.check_limit
    if limit is None:
        return ""
    if last and last.problem:
        return f"the check of {last.snapshot} failed: {last.problem}"
    if observed.now - (last.at if last else observed.state.turn.since) > limit:
        return f"no snapshot was checked in the last {limit / 3600:g} hours"
    return ""


def _choose_check_command(observed: Observations) -> str:
    """Return the command that lifts the limit of the last check, or that repeats the check once it has more memory."""
    last = observed.checked
    if last and last.command and observed.check_memory_mb <= last.memory_mb:
        return last.command
    return f"{SNAPSHOT} --check"


def _lost(observed: Observations) -> Iterable[Problem]:
    """So many members have lost their data that the others cannot have a quorum."""
    size = len(observed.state.members)
    if size - len(observed.gone) < quorum(size):
        names = ", ".join(sorted(identity.name for identity in observed.gone))
        advice = f", or create a new stack with RestoreFrom={observed.snapshot}" if observed.snapshot else ""
        text = f"the data of {names} is gone, so etcd does not start"
        yield Problem("instance", text, f"mount the volume again{advice}")


def judge(observed: Observations) -> Report:
    """The health report of the ``observed`` cluster."""
    view, state = observed.view, observed.state
    size = observed.size or len(state.accepted[0])
    members = tuple(_member(member, observed, view) for member in view.members) if view else ()
    own = [(seen.member, managed) for seen in members if (managed := _managed_member(state, seen.member))]
    unlisted = tuple(member for member, managed in own if str(managed.listed) not in state.accepted[0])
    listed = (managed.listed for managed in state.members)
    absent = tuple(own for own in listed if view and view.has_quorum and not view.at(own.identity.peer_url))
    problems = [*_lost(observed), *_problems(observed, members)]
    for leftover in unlisted:
        text = f"{leftover.label} is in the cluster, and no stack knows it"
        problems.append(Problem("ghost", text, member=hex_id(leftover.id)))
    for missing in absent:
        text = f"{_place(missing)} should be in the cluster, and is not"
        problems.append(Problem("stray", text, member=missing.name))
    problems += filter(None, [observed.problem])
    if not problems and len(own) != size:
        problems = [Problem("size", f"{size} members are wanted, and {len(own)} are there")]
    serves = view.has_quorum if view else observed.locked_out
    verdict = UNAVAILABLE if not serves else DEGRADED if problems else HEALTHY
    used, warnings = _snapshot_used(observed), tuple(_warnings(members, observed))
    return Report(observed, verdict, size, len(own), members, unlisted, absent, used, (*problems,), warnings)


def _own_days(observed: Observations) -> float | None:
    return (observed.shown_until - observed.now) / DAY_SECONDS if observed.shown_until else None


def _member(member: Member, observed: Observations, view: ClusterView) -> MemberReport:
    health = member.health
    managed, tried = _managed_member(observed.state, member), observed.tried.get(member.id, Tried(member.id))
    problem = health.problem or tried.problem
    if data_gone := bool(managed and managed.identity in observed.gone):
        problem = "its data is gone, so etcd does not start: mount the volume again, or replace the member"
    furthest = max(member.health.applied - member.health.pending for member in view.members)
    image = managed.image if managed else ""
    created, newest = observed.images.get(image), observed.newest_image
    return MemberReport(
        member=member,
        leads=member == view.leader,
        healthy=health.serving and not problem,
        lag=furthest - (health.applied - health.pending) if health.reachable else 0,
        quota_used=health.db_size / (managed.quota if managed else int(UNTUNED["QuotaBackendBytes"])),
        write_seconds=tried.write_seconds,
        certificate_days=None if tried.ends is None else (tried.ends - observed.now) / DAY_SECONDS,
        problem=problem,
        image=image,
        image_days=None if created is None else round((observed.now - created) / DAY_SECONDS, 1),
        newer_image=newest if image and is_newer(newest, image, observed.images) else "",
        serves_v2=tried.serves_v2,
        data_gone=data_gone,
    )


def _managed_member(state: State, member: Member) -> ManagedMember | None:
    """The member in the stored state; None if it is not of this stack."""
    return next((managed for managed in state.members if managed.identity.address in member.hosts), None)


def _place(missing: DesiredMember) -> str:
    return f"{missing.name} at {missing.identity.address} on {missing.instance}"


def _warnings(members: Sequence[MemberReport], observed: Observations) -> Iterable[Problem]:
    yield from _of_snapshots(observed)
    if unchecked := _unchecked(observed):
        yield Problem("snapshot", unchecked, command=_choose_check_command(observed))
    lifetimes = {f"the certificate of {seen.member.label}": seen.certificate_days for seen in members}
    for name, days in {"the function's certificate": _own_days(observed), **lifetimes}.items():
        if days is not None and days < WARNING_DAYS:  # Provider renews them two years before
            text = f"{name} ends in {days:.0f} days, and was not renewed"
            remedy = "see the log of Provider" + (", or replace the member" if name in lifetimes else "")
            yield Problem("certificate", text, remedy, REPAIR)
    yield from _of_clients(members, observed)
    full = [member for member in members if member.quota_used >= NEARLY_FULL and _has_less(member, observed)]
    if full:
        text = f"the quota of {labels(member.member for member in full)} is smaller than QuotaBackendBytes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL)
    own = {managed.name: managed for managed in observed.state.members}
    if slow := [
        name for name, it in own.items() if starts_slowly(it.made_with.get("InstanceType", ""), it.quota)
    ]:
        yield Problem(
            "memory",
            f"the quota of {', '.join(slow)} is not smaller than the memory of the instance, so etcd would need"
            " minutes to start with a full database",
            "replace all members, with an InstanceType that has twice the quota as memory",
        )
    if old := [name for name, managed in own.items() if managed.made_with["Release"] != PROGRAMS]:
        text = f"an older release has made {', '.join(old)}, without later fixes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL)
    if observed.images_unknown:
        yield observed.images_unknown
    if observed.newest_image and observed.images.get(observed.newest_image) is None:
        text = f"new members would get the image {observed.newest_image}, which no longer exists"
        yield Problem("outdated", text, "change ImageId")


def _of_clients(members: Iterable[MemberReport], observed: Observations) -> Iterable[Problem]:
    if isinstance(observed.clients, Problem):
        yield observed.clients
        return
    names = {host: seen.member.name or host for seen in members for host in seen.member.hosts}
    names |= {managed.identity.address: managed.name for managed in observed.state.members}
    copy_bucket = observed.copied.bucket if observed.copied else ""
    yield from clients.unfinished(observed.clients, names, copy_bucket, observed.state.members)
    yield from clients.warnings(observed.clients, observed.authorities, observed.now, WARNING_DAYS)


def _find_rejected_clients(observed: Observations) -> list[str] | None:
    """Return the names of the applications that cannot connect, or None if the record of clients is unreadable."""
    if isinstance(observed.clients, Problem):
        return None
    return clients.find_rejected(observed.clients, observed.authorities, observed.now)


def _has_less(member: MemberReport, observed: Observations) -> bool:
    """Whether a new member in its place may have a larger database."""
    managed = _managed_member(observed.state, member.member)
    return managed is not None and managed.quota < observed.quota


def _problems(observed: Observations, members: Sequence[MemberReport]) -> Iterable[Problem]:
    if not (view := observed.view):
        return
    if not view.has_quorum:
        yield Problem("quorum", "no quorum: nothing can be written, and no member added or removed")
    for alarm in view.alarms:
        kind: Kind = "corrupt" if alarm in view.raised(CORRUPT) else "no-space"
        yield Problem(kind, f"alarm {alarm}", member=alarmed(alarm))
    for seen in members:
        if not seen.healthy:
            kind = "data-gone" if seen.data_gone else "slow" if seen.problem == LATE else "unhealthy"
            yield Problem(kind, f"{seen.member.label}: {seen.problem}", member=hex_id(seen.member.id))
    for learner in view.learners:
        yield Problem("learner", f"{learner.label} is a learner: it has no vote", member=hex_id(learner.id))


def _activities(report: Report) -> dict[str, Activity]:
    """Those that are turned on."""
    both = {"healing": report.healing, "refreshing": report.refreshing}
    return {name: activity for name, activity in both.items() if activity}


def _all_warnings(report: Report) -> list[Problem]:
    automatic = (warning for activity in _activities(report).values() for warning in activity.warnings)
    return [*dict.fromkeys((*report.warnings, *automatic))]


def _doing(report: Report) -> Iterator[Problem]:
    """The steps of healing and refreshing. One that AWS has refused is among the warnings."""
    for name, activity in _activities(report).items():
        if isinstance(step := activity.step, Wait):
            yield Problem("automatic", f"{name}: {step.reason}", command=step.command)
        elif step and not isinstance(step, Problem):
            yield Problem("automatic", f"the stack does this automatically: {step}")


def as_text(report: Report) -> list[str]:
    """Lines like those of ``etcdctl cluster-health`` and ``etcdctl member list`` of etcd 2, then what is wrong."""
    view, newer = report.view, report.observed.newer_etcd
    listed = response.member_list(view).splitlines() if view else []
    doing = [f"{name}: {activity.now}" for name, activity in _activities(report).items() if activity.step]
    etcd = [f"etcd {newer} is a newer patch release"] if newer else []
    lines = (*_images(report.members), *etcd, *map(str, (*report.problems, *_all_warnings(report))), *doing)
    return [*map(_line, report.members), f"cluster is {report.state}", *listed, *lines]


def _images(members: Iterable[MemberReport]) -> Iterator[str]:
    """How old the members' images are, if that is known."""
    for member in members:
        if member.image_days is not None or member.newer_image:
            days = member.image_days
            age = "its owner has withdrawn" if days is None else f"is {days:.0f} days old"
            newer = f", and {member.newer_image} is newer" if member.newer_image else ""
            yield f"{member.member.label} has the image {member.image}, which {age}{newer}"


def _line(member: MemberReport) -> str:
    label = f"member {hex_id(member.member.id)}"
    if member.healthy:
        return f"{label} is healthy: got healthy result from {member.url}"
    if member.member.health.reachable:
        return f"{label} is unhealthy: got unhealthy result from {member.url}: {member.problem}"
    return f"{label} is unreachable: no answer from {member.url}: {member.problem}"


def as_data(report: Report) -> dict[str, Any]:
    """The report for programs: plain JSON, times in seconds, sizes in bytes.

    ``findings`` has the values. The command of release 0.5 reads the sentences in ``problems`` and ``warnings``.
    """
    observed, view, warnings = report.observed, report.view, _all_warnings(report)
    return {
        "cluster": observed.cluster,
        "state": report.state,
        "cluster_id": hex_id(view.cluster_id) if view else None,
        "has_quorum": bool(view and view.has_quorum),
        "version": view.version if view else "",
        "newer_version": observed.newer_etcd,
        "wanted": report.size,
        "present": report.own_members,
        "members": [_member_data(member) for member in report.members],
        "elected": _elected(view) if view else "",
        "managed": [_managed_data(managed) for managed in observed.state.members],
        "alarms": list(view.alarms if view else ()),
        "ghosts": [leftover.label for leftover in report.unlisted],
        "strays": [*map(_place, report.absent)],
        "snapshot_age": observed.age(observed.snapshot_at),
        "snapshot_used": report.snapshot_used,
        "copy_age": observed.copy_age,
        "snapshot_checked": to_dict(observed.checked) if observed.checked else None,
        "certificate_days": _own_days(observed),
        "rejected_clients": _find_rejected_clients(observed),
        "healing": report.healing.now if report.healing else "off",
        "refreshing": report.refreshing.now if report.refreshing else "off",
        "recovering": observed.state.recovery.unfinished,
        "problems": [*map(str, report.problems)],
        "warnings": [*map(str, warnings)],
        "findings": {
            "problems": [*map(to_dict, report.problems)],
            "warnings": [*map(to_dict, (*warnings, *_doing(report)))],
        },
    }


def _elected(view: ClusterView) -> str:
    """The ID of the leader that a majority follows. ``ClusterView.leader`` is None if it works too slowly."""
    ((leader, followers),) = Counter(member.health.leader for member in view.voters).most_common(1)
    return hex_id(leader) if leader and followers >= quorum(len(view.voters)) else ""


def _managed_data(managed: ManagedMember) -> dict[str, Any]:
    """A member of the stack by its stored state. It is also known if no member answers."""
    identity = managed.identity
    return {
        "name": identity.name,
        "address": identity.address,
        "instance": managed.instance,
        "quota": managed.quota,
    }


def _member_data(member: MemberReport) -> dict[str, Any]:
    health = member.member.health
    return {
        "id": hex_id(member.member.id),
        "name": member.member.name,
        "endpoint": member.url,
        "healthy": member.healthy,
        "problem": member.problem,
        "leader": member.leads,
        "learner": member.member.is_learner,
        "version": health.version,
        "term": health.term,
        "applied": health.applied - health.pending,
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


ALWAYS = "HasLeader"
"""The metric that is sent with every report. If it is missing, that is an alarm, too."""
ABOVE = {
    "MembersUnhealthy": 0,
    "MembersOff": 0,
    "EtcdAlarms": 0,
    "QuotaUsed": 80,
    "SnapshotAgeUsed": 100,
    "SnapshotUnchecked": 0,
    "HealingOff": 0,
    "RefreshFailed": 0,
}
BELOW = {"CertificateDays": WARNING_DAYS}
"""Above or below these values, a metric of the cluster can raise its alarm in watch.yaml."""


def as_metrics(report: Report) -> list[Metric]:
    """The metrics for the alarms and the dashboard of watch.yaml. One that is not known is left out."""
    return [
        *_of_the_cluster(report),
        *(metric for member in report.members for metric in _of_a_member(member)),
    ]


def alarming(metrics: Iterable[Metric]) -> list[Metric]:
    """The metrics that an alarm needs now. CloudWatch charges for each metric that it gets, by the hour."""
    return [metric for metric in metrics if not metric.member and _alarms(metric)]


def _alarms(metric: Metric) -> bool:
    name, value = metric.name, metric.value
    return name == ALWAYS or value > ABOVE.get(name, value) or value < BELOW.get(name, value)


def _of_the_cluster(report: Report) -> Iterator[Metric]:
    members, observed, view = report.members, report.observed, report.view
    led = bool(view and view.has_quorum and view.leader)
    yield Metric("HasLeader", "Count", float(led))
    yield Metric("MembersHealthy", "Count", sum(member.healthy for member in members))
    # if no member answers, all count as unhealthy
    yield Metric(
        "MembersUnhealthy", "Count", sum(not member.healthy for member in members) if view else report.size
    )
    yield Metric("MembersOff", "Count", abs(report.size - report.own_members) if view else 0)
    yield Metric("Ghosts", "Count", len(report.unlisted))
    yield Metric("EtcdAlarms", "Count", len(view.alarms) if view else 0)
    if members:
        yield Metric("QuotaUsed", "Percent", max(member.quota_used for member in members) * 100)
        yield Metric("LagEntries", "Count", max(member.lag for member in members))
    lifetimes = [*(member.certificate_days for member in members), _own_days(observed)]
    if isinstance(observed.clients, Clients):
        lifetimes += clients.days_left(observed.clients, observed.authorities, observed.now).values()
    if days := [value for value in lifetimes if value is not None]:
        yield Metric("CertificateDays", "Count", min(days))
    if (age := observed.age(observed.snapshot_at)) is not None:
        yield Metric("SnapshotAgeSeconds", "Seconds", age)
    if used := [value for value in (report.snapshot_used, _copy_used(observed)) if value is not None]:
        yield Metric("SnapshotAgeUsed", "Percent", max(used) * 100)
    if observed.copy_age is not None:
        yield Metric("CopyAgeSeconds", "Seconds", observed.copy_age)
    yield Metric("SnapshotUnchecked", "Count", float(bool(_unchecked(observed))))
    yield Metric("HealingOff", "Count", float(bool(report.healing and report.healing.alarm)))
    yield Metric("RefreshFailed", "Count", float(bool(report.refreshing and report.refreshing.alarm)))


def _of_a_member(member: MemberReport) -> Iterator[Metric]:
    health, name = member.member.health, member.member.name or hex_id(member.member.id)
    yield Metric("Healthy", "Count", float(member.healthy), name)
    if health.reachable:
        yield Metric("Leads", "Count", float(member.leads), name)
        yield Metric("DbSize", "Bytes", health.db_size, name)
        yield Metric("Lag", "Count", member.lag, name)
    if health.read_seconds:
        yield Metric("ReadTime", "Milliseconds", health.read_seconds * 1000, name)
    if member.write_seconds is not None:
        yield Metric("WriteTime", "Milliseconds", member.write_seconds * 1000, name)
