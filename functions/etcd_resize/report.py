"""The health report: made of the cluster's view and the stored state, and shown as text, data or metrics. PURE."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from etcd_resize.cloudformation import response
from etcd_resize.model.cluster import ClusterView, Identity, Member, Tried, hex_id, quorum
from etcd_resize.model.instance import PROGRAMS, UNTUNED
from etcd_resize.model.records import Checked, Copied, ManagedMember, State
from etcd_resize.planning.maintenance import NEARLY_FULL
from etcd_resize.planning.replacing import is_newer
from etcd_resize.planning.rules import labels, starts_slowly

OFF = "off"
"""What the report says of healing or refreshing if it is turned off."""
HEALTHY, DEGRADED, UNAVAILABLE = "healthy", "degraded", "unavailable"
DAY_SECONDS = 86400.0
WARNING_DAYS = 30.0
"""The report warns of a certificate that expires in fewer days. The alarm of watch.yaml has the same number."""
WHY = "see the log of Provider"
"""``Provider`` renews certificates two years before they expire."""


@dataclass(frozen=True)
class Observations:
    """The input of the health report. Times are in seconds, sizes in bytes."""

    cluster: str
    now: float
    state: State
    """The stored state of the stack."""
    view: ClusterView | None = None
    """None if no member of the cluster answers, or if etcd does not accept the functions' user."""
    problem: str = ""
    """Why no member answers."""
    forbidden: str = ""
    """Why etcd does not let the functions take snapshots or change members; empty if it does."""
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
    shown_until: float = 0.0
    """Expiry of the certificate that this function presents to the members; 0 without one."""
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
    images_unknown: str = ""
    """Why AWS did not return all data about the images; empty if it did."""
    size: int = 0
    """ClusterSize; 0 during an update, or if it is not known. Then the last list of members counts."""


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

    @property
    def url(self) -> str:
        """Where it was asked, or where its peers would find it."""
        return next(iter((*self.member.client_urls, *self.member.peer_urls)))


@dataclass(frozen=True)
class Report:
    """The health of a cluster, at one moment.

    During a resize, ``ghosts`` and ``strays`` can contain the member that joins or leaves.
    """

    cluster: str
    state: str
    """``healthy`` (all wanted members are there and healthy), ``degraded`` (a quorum serves) or ``unavailable``."""
    size: int
    """Number of members that the stack wants."""
    own_members: int = 0
    """Number of ``members`` that belong to this stack, by the stored state."""
    members: tuple[MemberReport, ...] = ()
    view: ClusterView | None = None
    """None if no member answers."""
    alarms: tuple[str, ...] = ()
    ghosts: tuple[str, ...] = ()
    """Members of this stack that are in the cluster, but not in the last list of members."""
    strays: tuple[str, ...] = ()
    """Members that are in the stored state, but not in the cluster."""
    snapshot_age: float | None = None
    """Age of the newest snapshot in seconds; None without one."""
    snapshot_used: float | None = None
    """Age of the newest snapshot, or else of the cluster, divided by the maximum age; None without a maximum."""
    copy_age: float | None = None
    """Age of the newest copy in another region or account in seconds; None without one."""
    copy_used: float | None = None
    """The same of the newest copy. Without a maximum, a failed copy counts as too old."""
    checked: Checked | None = None
    """The last snapshot check; None without one."""
    unchecked: str = ""
    """Why no snapshot check counts; empty if one does, or none is wanted."""
    certificate_days: float | None = None
    """Days until the function's own certificate expires; None without one."""
    problems: tuple[str, ...] = ()
    """Sentences, the most severe problem first."""
    warnings: tuple[str, ...] = ()
    """Sentences about problems that are still to come."""
    newer_etcd: str = ""
    """The newest patch release of etcd, if a member has an older one."""
    healing: str = OFF
    """What healing does for a dead member, or why it waits; empty if there is nothing to heal."""
    healing_off: bool = False
    """Healing is turned on, but the stack could not replace a member now."""
    refreshing: str = OFF
    """What the replacement of old images does, or why it waits; empty if no image is old."""
    refresh_failed: bool = False
    """The last replacement of old images has left old members."""
    stored: State = field(default_factory=State)
    """The stored state that the report was made of. Healing and refreshing use the same one."""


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


def _uncopied(observed: Observations) -> Iterable[str]:
    """Why the newest snapshot has no copy, or no copy is new enough."""
    copied, limit, used = observed.copied, observed.snapshot_limit, _copy_used(observed)
    if copied and copied.problem:
        yield f"the newest snapshot was not copied: {copied.problem}"
    elif copied and limit and used and used > 1:
        yield f"{copied.bucket} has no copy of the last {limit / 3600:g} hours"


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


def _lost(observed: Observations) -> Iterable[str]:
    """What to do if so many members have lost their data that the others cannot have a quorum."""
    size = len(observed.state.members)
    if size - len(observed.gone) < quorum(size):
        names = ", ".join(sorted(identity.name for identity in observed.gone))
        advice = f", or create a new stack with RestoreFrom={observed.snapshot}" if observed.snapshot else ""
        yield f"the data of {names} is gone, so etcd does not start: mount the volume again{advice}"


def judge(observed: Observations) -> Report:
    """The health report of the ``observed`` cluster."""
    unseen = Report(
        observed.cluster,
        DEGRADED if observed.forbidden else UNAVAILABLE,
        observed.size or len(observed.state.accepted[0]),
        snapshot_age=None if observed.snapshot_at is None else max(0.0, observed.now - observed.snapshot_at),
        snapshot_used=_snapshot_used(observed),
        copy_age=observed.now - observed.copied.at if observed.copied and observed.copied.at else None,
        copy_used=_copy_used(observed),
        checked=observed.checked,
        unchecked=_unchecked(observed),
        certificate_days=_own_days(observed),
        problems=(*_lost(observed), observed.forbidden or observed.problem),
        stored=observed.state,
        warnings=tuple(_warnings((), observed)),
        newer_etcd=observed.newer_etcd,
    )
    return _judge_members(unseen, observed, observed.view) if observed.view else unseen


def _judge_members(unseen: Report, observed: Observations, view: ClusterView) -> Report:
    """The report of a cluster in which a member answers."""
    members = tuple(_member(member, observed, view) for member in view.members)
    own_members = [member for member in view.members if _managed_member(observed.state, member)]
    accepted = set(observed.state.accepted[0])
    ghosts = tuple(
        member.label
        for member in own_members
        if (managed := _managed_member(observed.state, member)) and str(managed.listed) not in accepted
    )
    strays = tuple(_strays(view, observed.state)) if view.has_quorum else ()
    forbidden = (observed.forbidden,) if observed.forbidden else ()
    problems = (*_lost(observed), *_problems(view, members, ghosts, strays), *forbidden)
    if not problems and len(own_members) != unseen.size:
        problems = (f"{unseen.size} members are wanted, and {len(own_members)} are there",)
    return replace(
        unseen,
        state=UNAVAILABLE if not view.has_quorum else DEGRADED if problems else HEALTHY,
        own_members=len(own_members),
        members=members,
        view=view,
        alarms=view.alarms,
        ghosts=ghosts,
        strays=strays,
        problems=problems,
        warnings=tuple(_warnings(members, observed)),
    )


def _own_days(observed: Observations) -> float | None:
    return (observed.shown_until - observed.now) / DAY_SECONDS if observed.shown_until else None


def _member(member: Member, observed: Observations, view: ClusterView) -> MemberReport:
    health = member.health
    managed, tried = _managed_member(observed.state, member), observed.tried.get(member.id, Tried(member.id))
    problem = health.problem or tried.problem
    if managed and managed.listed.identity in observed.gone:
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
    )


def _managed_member(state: State, member: Member) -> ManagedMember | None:
    """The member in the stored state; None if it is not of this stack."""
    return next(
        (managed for managed in state.members if managed.listed.identity.address in member.hosts), None
    )


def _strays(view: ClusterView, state: State) -> Iterable[str]:
    for managed in state.members:
        identity = managed.listed.identity
        if view.at(identity.peer_url) is None:
            yield f"{identity.name} at {identity.address} on {managed.listed.instance}"


def _warnings(members: Sequence[MemberReport], observed: Observations) -> Iterable[str]:
    used = _snapshot_used(observed)
    if used is not None and used > 1 and observed.snapshot_limit:
        is_what = "there is no snapshot" if observed.snapshot_at is None else "the newest snapshot is too old"
        yield f"{is_what}, and one of the last {observed.snapshot_limit / 3600:g} hours is wanted"
    yield from _uncopied(observed)
    if unchecked := _unchecked(observed):
        yield unchecked
    own = _own_days(observed)
    if own is not None and own < WARNING_DAYS:
        yield f"the function's certificate ends in {own:.0f} days, and was not renewed: {WHY}"
    full = [member for member in members if member.quota_used >= NEARLY_FULL and _has_less(member, observed)]
    if full:
        names = labels(member.member for member in full)
        yield f"the quota of {names} is smaller than QuotaBackendBytes: replace all members"
    yield from _slow_to_start(observed.state)
    if old := [managed for managed in observed.state.members if managed.made_with["Release"] != PROGRAMS]:
        names = ", ".join(managed.listed.identity.name for managed in old)
        yield f"an older release has made {names}, without later fixes: replace all members"
    if observed.images_unknown:
        yield observed.images_unknown
    if observed.newest_image and observed.images.get(observed.newest_image) is None:
        yield f"new members would get the image {observed.newest_image}, which no longer exists: change ImageId"
    for member in members:
        if member.certificate_days is not None and member.certificate_days < WARNING_DAYS:
            label, days = member.member.label, f"{member.certificate_days:.0f}"
            yield f"the certificate of {label} ends in {days} days, and was not renewed: {WHY}, or replace the member"


def _slow_to_start(state: State) -> Iterable[str]:
    slow = [
        managed
        for managed in state.members
        if starts_slowly(managed.made_with.get("InstanceType", ""), managed.quota)
    ]
    if slow:
        yield (
            f"the quota of {', '.join(managed.listed.identity.name for managed in slow)} is not smaller than the"
            " memory of the instance, so etcd would need minutes to start with a full database:"
            " replace all members, with an InstanceType that has twice the quota as memory"
        )


def _has_less(member: MemberReport, observed: Observations) -> bool:
    """Whether a new member in its place may have a larger database."""
    managed = _managed_member(observed.state, member.member)
    return managed is not None and managed.quota < observed.quota


def _problems(
    view: ClusterView, members: Sequence[MemberReport], ghosts: Sequence[str], strays: Sequence[str]
) -> Iterable[str]:
    if not view.has_quorum:
        yield "no quorum: nothing can be written, and no member added or removed"
    for alarm in view.alarms:
        yield f"alarm {alarm}"
    for member in members:
        if not member.healthy:
            yield f"{member.member.label}: {member.problem}"
    for learner in view.learners:
        yield f"{learner.label} is a learner: it has no vote"
    for ghost in ghosts:
        yield f"{ghost} is in the cluster, and no stack knows it"
    for stray in strays:
        yield f"{stray} should be in the cluster, and is not"


def as_text(report: Report) -> list[str]:
    """Lines like those of ``etcdctl cluster-health`` and ``etcdctl member list`` of etcd 2, then what is wrong."""
    health = [_line(member) for member in report.members]
    listed = response.member_list(report.view).splitlines() if report.view else []
    activities = {"healing": report.healing, "refreshing": report.refreshing}
    doing = [f"{activity}: {now}" for activity, now in activities.items() if now not in {"", OFF}]
    etcd = [f"etcd {report.newer_etcd} is a newer patch release"] if report.newer_etcd else []
    lines = (*_images(report.members), *etcd, *report.problems, *report.warnings, *doing)
    return [*health, f"cluster is {report.state}", *listed, *lines]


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
    """The report for programs: plain JSON, times in seconds, sizes in bytes."""
    return {
        "cluster": report.cluster,
        "state": report.state,
        "cluster_id": hex_id(report.view.cluster_id) if report.view else None,
        "has_quorum": bool(report.view and report.view.has_quorum),
        "version": report.view.version if report.view else "",
        "newer_version": report.newer_etcd,
        "wanted": report.size,
        "present": report.own_members,
        "members": [_member_data(member) for member in report.members],
        "elected": _elected(report.view) if report.view else "",
        "managed": [_managed_data(managed) for managed in report.stored.members],
        "alarms": list(report.alarms),
        "ghosts": list(report.ghosts),
        "strays": list(report.strays),
        "snapshot_age": report.snapshot_age,
        "snapshot_used": report.snapshot_used,
        "copy_age": report.copy_age,
        "snapshot_checked": asdict(report.checked) if report.checked else None,
        "certificate_days": report.certificate_days,
        "healing": report.healing,
        "refreshing": report.refreshing,
        "recovering": report.stored.recovery.unfinished,
        "problems": list(report.problems),
        "warnings": list(report.warnings),
    }


def _elected(view: ClusterView) -> str:
    """The ID of the leader that a majority follows. ``ClusterView.leader`` is None if it works too slowly."""
    ((leader, followers),) = Counter(member.health.leader for member in view.voters).most_common(1)
    return hex_id(leader) if leader and followers >= quorum(len(view.voters)) else ""


def _managed_data(managed: ManagedMember) -> dict[str, Any]:
    """A member of the stack by its stored state. It is also known if no member answers."""
    identity = managed.listed.identity
    return {
        "name": identity.name,
        "address": identity.address,
        "instance": managed.listed.instance,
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
    members, view = report.members, report.view
    led = bool(view and view.has_quorum and view.leader)
    yield Metric("HasLeader", "Count", float(led))
    yield Metric("MembersHealthy", "Count", sum(member.healthy for member in members))
    # if no member answers, all count as unhealthy
    yield Metric(
        "MembersUnhealthy", "Count", sum(not member.healthy for member in members) if view else report.size
    )
    yield Metric("MembersOff", "Count", abs(report.size - report.own_members) if view else 0)
    yield Metric("Ghosts", "Count", len(report.ghosts))
    yield Metric("EtcdAlarms", "Count", len(report.alarms))
    if members:
        yield Metric("QuotaUsed", "Percent", max(member.quota_used for member in members) * 100)
        yield Metric("LagEntries", "Count", max(member.lag for member in members))
    days = [member.certificate_days for member in members if member.certificate_days is not None]
    days += [] if report.certificate_days is None else [report.certificate_days]
    if days:
        yield Metric("CertificateDays", "Count", min(days))
    if report.snapshot_age is not None:
        yield Metric("SnapshotAgeSeconds", "Seconds", report.snapshot_age)
    if used := [value for value in (report.snapshot_used, report.copy_used) if value is not None]:
        yield Metric("SnapshotAgeUsed", "Percent", max(used) * 100)
    if report.copy_age is not None:
        yield Metric("CopyAgeSeconds", "Seconds", report.copy_age)
    yield Metric("SnapshotUnchecked", "Count", float(bool(report.unchecked)))
    yield Metric("HealingOff", "Count", float(report.healing_off))
    yield Metric("RefreshFailed", "Count", float(report.refresh_failed))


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
