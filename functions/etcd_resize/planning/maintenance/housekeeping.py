"""Plan the maintenance between resizes: snapshots, defragmentation and CA rotation."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.etcd import releases
from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    Defragment,
    Drain,
    Plan,
    Refuse,
    RenewMemberCertificate,
    RestartMember,
    Step,
    TakeSnapshot,
    Wait,
    WaitUntilStable,
)
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.snapshots import KeyspaceSummary
from etcd_resize.planning.rules import (
    HEALTH_TIMEOUT_SECONDS,
    Progress,
    choose_snapshot_source,
    format_member_labels,
    has_quota_headroom,
    judge_restart,
    plan_disarm_nospace_alarm,
    plan_leadership_transfer,
    plan_refusal_if_corrupt,
    plan_wait_if_learner_pending,
    plan_wait_if_no_quorum,
    plan_wait_if_unhealthy,
    plan_wait_if_unsafe,
)
from etcd_resize.planning.safety import (
    Risk,
)


@dataclass(frozen=True)
class MemberTrust:
    """The certificate status of a member, as reported by its instance."""

    signed_by_current_ca: bool
    """Whether the member's certificate was signed by the current signing CA."""
    trusts_current_authorities: bool
    """Whether the member trusts exactly the current set of CAs."""
    has_deleted_files: bool = False
    """Whether the restart with which the member loads other CAs would lose its data."""


def plan_ca_rotation(
    view: ClusterView, trust_by_id: Mapping[int, MemberTrust], stabilization: float, progress: Progress
) -> Plan:
    """Plan a CA rotation: renew all member certificates, then restart the members one by one, the leader last.

    ``trust_by_id`` maps member IDs to their certificate status, and omits members whose instances do not respond.
    ``stabilization`` is the number of seconds for which all members must be healthy after each restart.

    This order ensures that a member stops trusting a CA only when no member uses its certificates any more. All
    members have trusted the current signing CA since the previous stage of the rotation.
    """
    goal = "change the certificate authority"
    if (
        blocker := plan_wait_if_no_quorum(view)
        or plan_refusal_if_corrupt(view)
        or plan_wait_if_learner_pending(view)
        or plan_wait_if_unhealthy(view.voters)
    ):
        return Plan(goal, (blocker,))
    if unreachable := [member for member in view.voters if member.id not in trust_by_id]:
        reason = (
            f"{format_member_labels(unreachable)} reports no certificate on port 2378, so it cannot switch to"
            " another certificate authority: replace each member that does not respond"
        )
        return Plan(goal, (Wait("silent", reason, HEALTH_TIMEOUT_SECONDS),))

    remaining = [member for member in view.voters if not trust_by_id[member.id].trusts_current_authorities]
    if endangered := [member for member in remaining if trust_by_id[member.id].has_deleted_files]:
        reason = f"the files of {format_member_labels(endangered)} were deleted, so a restart would lose data"
        return Plan(goal, (Refuse(reason, CHECK_STATUS_REMEDY),))

    steps: list[Step] = [
        RenewMemberCertificate(member)
        for member in view.voters
        if not trust_by_id[member.id].signed_by_current_ca
    ]
    if progress.joined and progress.healthy_for < stabilization:
        steps.append(WaitUntilStable(stabilization))

    for member in sorted(remaining, key=lambda member: (member == view.leader, member.name)):
        steps += [*_prepare_restart(view, member, progress), RestartMember(member)]

    return Plan(
        goal,
        tuple(steps),
        "the certificate authorities that {member} reports are still not the requested ones",
    )


def has_restart_begun(status: InstanceStatus, seconds_since_command: float, *, is_responding: bool) -> bool:
    """Return whether the evidence shows that a member has acted on a command to restart, whose response is missing.

    ``is_responding`` describes its etcd. If systemd reports no state, silence counts, but only while the agent
    answers, because the network may be down.
    """
    if status.unit_state is None:
        return status.is_known and not is_responding
    uptime = status.etcd_uptime_seconds
    return status.unit_state != "active" or (uptime is not None and uptime <= seconds_since_command)


_DEFRAGMENTATION_SYMPTOM = "{member} is still not defragmented"
MIN_FREE_BYTES = 100 * 10**6
"""A member is defragmented automatically only if its database has at least this much free space."""
MIN_FREE_FRACTION = 0.5
"""The fraction of a database that must be free for an automatic defragmentation."""
URGENT_MIN_FREE_FRACTION = 0.2
"""The fraction that must be free for an automatic defragmentation if the database is nearly full."""
LARGE_DATABASE_BYTES = 500 * 10**6
"""Above this amount of data, pausing a member makes requests time out. A member is then defragmented automatically
only if it is nearly full."""
DRAIN_THRESHOLD_BYTES = 100 * 10**6
"""Above this amount of data, a member's clients are drained before its defragmentation, during which it renews no
leases. A slow disk needs four seconds for this much data, and a ten-second lease tolerates a pause of six."""
NEGLIGIBLE_FREE_FRACTION = 0.02
"""A large database with less than this fraction of free space is skipped, even if a user asks for a defragmentation."""
NEARLY_FULL_FRACTION = 0.8
"""The fraction of its quota above which a database is nearly full. etcd counts the free space inside the database
towards the quota."""


def plan_snapshot(view: ClusterView, progress: Progress) -> Plan:
    """Plan a snapshot of a healthy voter.

    The plan waits while the cluster has no quorum, and refuses while etcd's CORRUPT alarm is active.
    """
    goal = "take a snapshot"
    if progress.snapshot_taken:
        return Plan(goal)
    return Plan(
        goal,
        (
            plan_wait_if_no_quorum(view)
            or plan_refusal_if_corrupt(view)
            or TakeSnapshot(choose_snapshot_source(view)),
        ),
    )


def plan_wait_for_defragmentation(view: ClusterView, own_hosts: Collection[str]) -> Plan:
    """Plan to wait until the members can be defragmented. Without that, a compaction would discard history in vain."""
    blocker = _find_defragmentation_blocker(view, own_hosts)
    return Plan("compact the history", (blocker,) if blocker else ())


def plan_defragmentation(
    view: ClusterView,
    progress: Progress,
    *,
    quotas: Mapping[str, int],
    draining: Collection[int],
    without_file: Collection[int] = (),
) -> Plan:
    """Plan to defragment the voters one at a time, ending with the leader.

    Large members with almost no free space are skipped, so a second run continues where the first has ended. The
    members with the IDs in ``without_file`` are never skipped, because this writes their deleted database file again.

    A member does not respond during its defragmentation. If all members have enough space afterwards, the plan
    disarms the NOSPACE alarm, so that etcd accepts writes again.

    ``quotas`` maps each member's address to its quota in bytes. ``draining`` contains the IDs of the members whose
    instances support draining.
    """
    goal = "defragment the cluster"
    remaining = [
        member
        for member in view.voters
        if member.id not in progress.defragmented
        and (member.id in without_file or not _can_skip_defragmentation(member, quotas))
    ]

    blocker = (
        _find_defragmentation_blocker(view, quotas)
        if remaining
        else plan_wait_if_no_quorum(view)
        or plan_refusal_if_corrupt(view)
        or plan_wait_if_unhealthy(view.voters, quotas)
    )
    if blocker:
        return Plan(goal, (blocker,))

    return Plan(
        goal,
        _build_defragmentation_steps(view, remaining, progress, quotas, draining),
        _DEFRAGMENTATION_SYMPTOM,
    )


def plan_auto_defragmentation(
    view: ClusterView,
    progress: Progress,
    *,
    quotas: Mapping[str, int],
    draining: Collection[int],
    resizing: bool,
) -> Plan:
    """Plan to defragment the stack's own voters whose databases contain enough unused space.

    The plan is empty while a resize is in progress (``resizing``), or while the cluster is unhealthy. It skips a
    member on which the quorum depends. Members that are skipped are considered again in the next run.

    However, if a member is unhealthy after the defragmentation has begun, the plan waits for that member, and
    eventually fails with its name.
    """
    goal = "defragment the members for which it is worth it"
    has_begun = progress.defragmented or progress.drained
    if has_begun and (wait_step := plan_wait_if_unhealthy(view.voters, quotas)):
        return Plan(goal, (wait_step,))
    if resizing or _find_defragmentation_blocker(view, quotas):
        return Plan(goal)

    quota = min(quotas.values(), default=int(ETCD_DEFAULTS["QuotaBackendBytes"]))
    remaining = [
        member
        for member in view.voters
        if member.id not in progress.defragmented
        and member.hosts & quotas.keys()
        and is_worth_defragmenting(member.health, quota)
        and not judge_restart(view, member).is_unsafe
    ]

    return Plan(
        goal,
        _build_defragmentation_steps(view, remaining, progress, quotas, draining),
        _DEFRAGMENTATION_SYMPTOM,
    )


def _can_skip_defragmentation(member: Member, quotas: Mapping[str, int]) -> bool:
    """Return whether a member is large, and has almost no free space. Even a little counts if it could end NOSPACE."""
    size = member.health.db_size
    in_use = member.health.db_in_use
    would_gain_headroom = any(
        has_quota_headroom(in_use, quotas[host]) and not has_quota_headroom(size, quotas[host])
        for host in member.hosts & quotas.keys()
    )
    return (
        in_use > LARGE_DATABASE_BYTES
        and size - in_use < NEGLIGIBLE_FREE_FRACTION * size
        and not would_gain_headroom
    )


def needs_drain_before_defragmentation(member: Member) -> bool:
    """Return whether a member has so much data that its clients should move away before it is defragmented.

    A member renews no leases during its defragmentation, so a long pause would let short leases expire.
    """
    return member.health.db_in_use > DRAIN_THRESHOLD_BYTES


def is_worth_defragmenting(health: Health, quota: int) -> bool:
    """Return whether a member should be defragmented automatically.

    The defragmentation must free enough space, and must be safe in the member's etcd version. A large database is
    defragmented only if it is close to its ``quota``.
    """
    free = health.db_size - health.db_in_use
    size = health.db_size
    is_urgent = size > NEARLY_FULL_FRACTION * quota
    if health.db_in_use > LARGE_DATABASE_BYTES and not is_urgent:
        return False
    min_free_fraction = URGENT_MIN_FREE_FRACTION if is_urgent else MIN_FREE_FRACTION
    frees_enough = free >= max(MIN_FREE_BYTES, min_free_fraction * size)
    return frees_enough and releases.can_defragment_safely(health.version)


def describe_snapshot_mismatch(expected: KeyspaceSummary, actual: KeyspaceSummary) -> str:
    """Describe how a snapshot differs from its source. Return an empty string if they match.

    ``expected`` is what the member reported when the snapshot was taken, and ``actual`` is what the snapshot contains.
    """
    if actual.revision < expected.revision:
        return f"it ends at revision {actual.revision}, and its member had reached {expected.revision}"
    if actual.keys != expected.keys:
        return f"it has {actual.keys} keys at revision {actual.revision}, and its member had {expected.keys}"
    return ""


def find_revision_regression(snapshots: Iterable[str]) -> str:
    """Find an older snapshot that has a higher revision than the newest snapshot.

    Return its URI, or an empty string in the normal case that there is none. ``snapshots`` contains the URIs,
    oldest first. The revisions are parsed from the snapshots' names.
    """
    highest_revision = 0
    highest_snapshot = ""
    latest_revision = 0

    for snapshot in snapshots:
        if name := snapshot_names.parse_name(snapshot):
            latest_revision = name.revision
            if name.is_final:
                highest_revision = 0
                highest_snapshot = ""
                latest_revision = 0
            elif latest_revision >= highest_revision:
                highest_revision = latest_revision
                highest_snapshot = snapshot

    return highest_snapshot if latest_revision < highest_revision else ""


def _find_defragmentation_blocker(view: ClusterView, own_hosts: Collection[str]) -> Wait | Refuse | None:
    """Return the step that blocks a defragmentation, or None.

    All members must be healthy and no member may be joining, because the quorum could otherwise depend on the
    member that is being defragmented. The NOSPACE alarm is not a blocker, because defragmentation is its remedy
    (https://etcd.io/docs/v3.5/op-guide/maintenance/#defragmentation).
    """
    return (
        plan_wait_if_no_quorum(view)
        or plan_refusal_if_corrupt(view)
        or plan_wait_if_unhealthy(view.voters, own_hosts)
        or plan_wait_if_learner_pending(view)
    )


def _prepare_restart(view: ClusterView, member: Member, progress: Progress) -> list[Step]:
    """Plan what must precede a restart: a wait while it is unsafe, or a transfer that spares the leader's election."""
    if blocker := plan_wait_if_unsafe(judge_restart(view, member)):
        return [blocker]
    if member == view.leader and len(view.voters) > 1:
        return [plan_leadership_transfer(view, member, attempts=progress.transfers)]
    return []


def _build_defragmentation_steps(
    view: ClusterView,
    members: Iterable[Member],
    progress: Progress,
    quotas: Mapping[str, int],
    draining: Collection[int],
) -> tuple[Step, ...]:
    """Build the steps that defragment the given members, ending with the leader.

    If no member remains to be defragmented, return the step that disarms the NOSPACE alarm, provided that the alarm
    is active and all members have enough space.

    A member that has already been drained goes first, before new clients connect to it.

    The leader renews the leases of all clients, so it transfers the leadership first if its pause would be long. A
    drained member is defragmented after its restart, and not while it is down. Otherwise, it would often fall so
    far behind that it received the leader's database, including all its free space.
    """
    steps: list[Step] = []
    for member in sorted(
        members, key=lambda voter: (voter.id not in progress.drained, voter == view.leader, voter.name)
    ):
        is_redundant = judge_restart(view, member).risk != Risk.INTERRUPTION
        if needs_drain_before_defragmentation(member) and member.id in draining and is_redundant:
            steps += _prepare_restart(view, member, progress)
            if member.id not in progress.drained:
                steps.append(Drain(member))
        steps.append(Defragment(member))

    return tuple(steps) or plan_disarm_nospace_alarm(view, quotas, disarmed=progress.disarmed)
