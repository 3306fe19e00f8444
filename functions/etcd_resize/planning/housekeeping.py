"""Plans for a cluster between two resizes: snapshots, defragmentation, a new certificate authority. PURE."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from etcd_resize.etcd import releases
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.plan import (
    Certify,
    Defragment,
    Drain,
    Hold,
    MoveLeader,
    Plan,
    Refuse,
    Restart,
    Snapshot,
    Step,
    Wait,
)
from etcd_resize.model.records import Contents
from etcd_resize.model.specs import UNTUNED
from etcd_resize.planning.rules import (
    HEALTH_PATIENCE,
    Progress,
    corrupt,
    disarming,
    labels,
    may_restart,
    next_leader,
    no_quorum,
    pending_learner,
    snapshot_source,
    unhealthy,
)


@dataclass(frozen=True)
class MemberTrust:
    """The certificate status of a member, as its instance reports it."""

    certified: bool
    """The current signing authority has signed the member's certificate."""
    trusts: bool
    """The member trusts exactly the current certificate authorities."""


def plan_authorities(
    view: ClusterView, trusts: Mapping[int, MemberTrust], stabilization: float, progress: Progress
) -> Plan:
    """First, all members get new certificates. Then they restart one after the other, the leader last.

    ``trusts``: by the ID of the member. A member is missing in it if its instance does not answer. ``stabilization``:
    seconds for which all must be healthy after each restart.

    A member drops an authority only when no member uses its certificates any more. All members already trust the
    authority that signs now, since the change before this one.
    """
    goal = "change the certificate authority"
    if obstacle := no_quorum(view) or corrupt(view) or pending_learner(view) or unhealthy(view.voters):
        return Plan(goal, (obstacle,))
    if silent := [member for member in view.voters if member.id not in trusts]:
        reason = (
            f"{labels(silent)} reports no certificate on port 2378, and so cannot take another certificate"
            " authority: replace each member that stays silent"
        )
        return Plan(goal, (Wait("silent", reason, HEALTH_PATIENCE),))
    steps: list[Step] = [Certify(member) for member in view.voters if not trusts[member.id].certified]
    if progress.joined and progress.healthy_for < stabilization:
        steps.append(Hold(stabilization))
    remaining = [member for member in view.voters if not trusts[member.id].trusts]
    for member in sorted(remaining, key=lambda member: (member == view.leader, member.name)):
        steps += [*_handing_over(view, member), Restart(member)]
    return Plan(goal, tuple(steps))


LEAST_FREE_BYTES = 100 * 10**6
"""A member with less free space in its database is not defragmented automatically."""
MUCH_FREE, SOME_FREE = 0.5, 0.2
"""The part of its database that must be free for that. The second one counts if the database is NEARLY_FULL."""
CALM_BYTES = 500 * 10**6
"""With more data, a pause lets requests time out. So a leader does not read its whole database for a comparison, and a
member is defragmented automatically only if it is NEARLY_FULL."""
BRIEF_BYTES = 100 * 10**6
"""With more data, a member sends its clients away before its defragmentation, during which it renews no lease. A slow
disk needs four seconds for so much, and a lease of ten seconds allows six."""
RESTART_PATIENCE = 300.0
"""Seconds in which such a member must be healthy again. It may need the whole database of the leader."""
NEARLY_FULL = 0.8
"""Part of its quota. For etcd, free space in the database counts, too."""


def plan_snapshot(view: ClusterView, progress: Progress) -> Plan:
    """A snapshot between two resizes, not under the alarm CORRUPT."""
    goal = "take a snapshot"
    if progress.snapshot_taken:
        return Plan(goal)
    return Plan(goal, (no_quorum(view) or corrupt(view) or Snapshot(snapshot_source(view)),))


def plan_defragmentation(
    view: ClusterView, progress: Progress, *, quotas: Mapping[str, int], draining: Collection[int]
) -> Plan:
    """One member after the other, the leader last, because a member does not answer while it is defragmented.

    ``quotas``: bytes that a database may have, by the member's address. If all have room then, etcd takes writes again.
    ``draining``: IDs of the members whose instances can send their clients away.
    """
    goal = "defragment the cluster"
    remaining = [member for member in view.voters if member.id not in progress.defragmented]
    obstacle = _restarting(view, progress) or (
        _obstacle(view, quotas)
        if remaining
        else no_quorum(view) or corrupt(view) or unhealthy(view.voters, quotas)
    )
    if obstacle:
        return Plan(goal, (obstacle,))
    return Plan(goal, _defragmenting(view, remaining, progress, quotas, draining))


def plan_tidying(
    view: ClusterView,
    progress: Progress,
    *,
    quotas: Mapping[str, int],
    draining: Collection[int],
    resizing: bool,
) -> Plan:
    """The automatic defragmentation: only members for which it is worth it, and only if nothing is in the way.

    The others have their turn the next time. But if a member is not healthy after its defragmentation, the plan waits
    for it, and then refuses with its name. ``resizing``: a resize is under way.
    """
    goal = "defragment the members for which it is worth it"
    has_begun = progress.defragmented or progress.drained
    if has_begun and (missing := _restarting(view, progress) or unhealthy(view.voters, quotas)):
        return Plan(goal, (missing,))
    if resizing or _obstacle(view, quotas):
        return Plan(goal)
    quota = min(quotas.values(), default=int(UNTUNED["QuotaBackendBytes"]))
    remaining = [
        member
        for member in view.voters
        if member.id not in progress.defragmented and worth_it(member.health, quota)
    ]
    return Plan(goal, _defragmenting(view, remaining, progress, quotas, draining))


def pauses_long(member: Member) -> bool:
    """Whether the defragmentation of a member could outlast the short leases of its clients."""
    return member.health.db_in_use > BRIEF_BYTES


def worth_it(health: Health, quota: int) -> bool:
    """Whether a defragmentation gives back enough of a member's database, and its etcd does it safely."""
    free, size = health.db_size - health.db_in_use, health.db_size
    is_urgent = size > NEARLY_FULL * quota
    if health.db_in_use > CALM_BYTES and not is_urgent:
        return False
    part = SOME_FREE if is_urgent else MUCH_FREE
    return free >= max(LEAST_FREE_BYTES, part * size) and releases.defragments_safely(health.version)


def may_pause(member: Member) -> bool:
    """Whether the member may apply no writes while it reads its whole database, about half a second a gigabyte."""
    return member.health.leader != member.id or member.health.db_in_use <= CALM_BYTES


def difference(written: Contents, contents: Contents) -> str:
    """Why a restored snapshot is not what was copied; empty if it is.

    ``written``: what the member said when it was taken; ``contents``: the same of the restored one. If etcd compacted
    more history in between, which happens very rarely, the two hashes cannot be compared.
    """
    if contents.revision < written.revision:
        return f"it ends at revision {contents.revision}, and its member had reached {written.revision}"
    if contents.keys != written.keys:
        return (
            f"it has {contents.keys} keys at revision {contents.revision}, and its member had {written.keys}"
        )
    if contents.compacted == written.compacted and contents.hash != written.hash:
        return (
            f"its keys differ from those of its member at revision {contents.revision}: their hash is another"
        )
    return ""


def fuller(snapshots: Iterable[str]) -> str:
    """The one that ends at a higher revision than the last one; empty if there is none, as it should be.

    ``snapshots``: where they are, the oldest first. Their names tell the revision.
    """
    highest, fullest, latest = 0, "", 0
    for snapshot in snapshots:
        if name := snapshot_names.parse(snapshot):
            latest = name.revision
            if name.is_last:
                highest, fullest, latest = 0, "", 0
            elif latest >= highest:
                highest, fullest = latest, snapshot
    return fullest if latest < highest else ""


def _obstacle(view: ClusterView, own_hosts: Collection[str]) -> Wait | Refuse | None:
    """Every other member must be healthy, and none may join: else the quorum would need the defragmented one.

    ``NOSPACE`` is no obstacle, because a defragmentation helps against it
    (https://etcd.io/docs/v3.5/op-guide/maintenance/#defragmentation).
    """
    return no_quorum(view) or corrupt(view) or unhealthy(view.voters, own_hosts) or pending_learner(view)


def _restarting(view: ClusterView, progress: Progress) -> Wait | None:
    """The member that has sent its clients away, until it is healthy again."""
    waiting = unhealthy(
        [voter for voter in view.voters if voter.id in progress.drained - progress.defragmented]
    )
    return waiting and replace(waiting, cause="restart", patience=RESTART_PATIENCE)


def _handing_over(view: ClusterView, member: Member) -> list[Step]:
    """What comes before the restart of a member, so that there is no election."""
    successors = [voter for voter in view.voters if voter != member]
    return [MoveLeader(member, next_leader(successors))] if member == view.leader and successors else []


def _defragmenting(
    view: ClusterView,
    members: Iterable[Member],
    progress: Progress,
    quotas: Mapping[str, int],
    draining: Collection[int],
) -> tuple[Step, ...]:
    """The steps for these members, the leader last. One that has sent its clients away is next, before new ones come.

    A leader renews the leases of all clients, so one that would pause long hands the leadership over first. The member
    is defragmented after its restart, not while it is down: then it would often fall so far behind that it got the
    leader's database, with all its free space.
    """
    steps: list[Step] = []
    for member in sorted(
        members, key=lambda voter: (voter.id not in progress.drained, voter == view.leader, voter.name)
    ):
        if pauses_long(member) and member.id in draining and may_restart(view):
            steps += _handing_over(view, member)
            if member.id not in progress.drained:
                steps.append(Drain(member))
        steps.append(Defragment(member))
    return tuple(steps) or disarming(view, quotas, disarmed=progress.disarmed)
