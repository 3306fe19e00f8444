"""The rules that every plan shares: what keeps a cluster from being changed, and which member to ask. PURE."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR, Problem, Refused
from etcd_resize.model.membership import (
    CORRUPT,
    NO_SPACE,
    PEER_PORT,
    UNKNOWN,
    ClusterView,
    Member,
    hex_id,
    is_tls,
    peer_url,
    quorum,
)
from etcd_resize.model.plan import Disarm, Order, Plan, Refuse, StartEtcd, Wait
from etcd_resize.model.specs import Image
from etcd_resize.planning.advertised import misled


@dataclass(frozen=True)
class Progress:
    """The progress of one event. It is not stored, so the next event starts without it."""

    ordered: frozenset[Order] = frozenset()
    """Orders that instances have accepted."""
    started: frozenset[StartEtcd] = frozenset()
    """Orders to start etcd immediately."""
    joined: bool = False
    """A member has become a voter, or has restarted."""
    left: bool = False
    """A member was removed, and none has joined since."""
    snapshot_taken: bool = False
    protected: frozenset[str] = frozenset()
    """IDs of the instances that this event has protected."""
    released: frozenset[str] = frozenset()
    """IDs of the instances whose protection this event has removed."""
    unstarted: tuple[str, ...] = ()
    """Peer URL of each learner that was removed because it did not start, once per attempt."""
    drained: frozenset[int] = frozenset()
    """IDs of the members that have sent their clients away before a defragmentation."""
    defragmented: frozenset[int] = frozenset()
    """IDs of the defragmented members."""
    disarmed: bool = False
    """The alarm NOSPACE was disarmed, and no member has left since."""
    healthy_for: float = 0.0
    """Seconds for which all members have been healthy without interruption."""
    waited_for: str = ""
    """Cause of the current wait."""
    waited: float = 0.0
    """Seconds for which ``waited_for`` has been the only cause of waiting."""


HEALTH_PATIENCE = 30.0
"""Seconds to wait for members that are not healthy, for a quorum, or for a learner that somebody else has added.

An election takes one to two seconds, and a restart of a member a few more. If it takes longer, somebody must repair it.
"""


def labels(members: Iterable[Member]) -> str:
    """The members, as an error message lists them."""
    return ", ".join(member.label for member in members)


def no_quorum(view: ClusterView) -> Wait | None:
    """Nothing can be changed without a quorum. The error message names the members to start again."""
    if view.has_quorum:
        return None
    voters = view.voters
    down = [member for member in voters if not member.health.reachable]
    needed = quorum(len(voters))
    advice = f"start {labels(down)}" if down else "wait until they have elected a leader"
    reason = (
        f"the cluster has no quorum: {len(voters) - len(down)} of {len(voters)} voting members answer,"
        f" and {needed} must; {advice}"
    )
    return Wait("no quorum", reason, HEALTH_PATIENCE, remedy=f"run {REPAIR}")


def can_elect(view: ClusterView) -> bool:
    """Whether enough voters answer for a quorum, with a leader or without."""
    return sum(member.health.reachable for member in view.voters) >= quorum(len(view.voters))


def alarm(view: ClusterView, quota: float = 0) -> Refuse | None:
    """An alarm of etcd that keeps new members from joining.

    Under NOSPACE, etcd refuses writes, but still adds members. New members with a larger ``quota`` end the alarm.
    """
    raised = view.raised(NO_SPACE)
    if corrupt(view) or not raised or has_room(max(member.health.db_size for member in view.members), quota):
        return corrupt(view)
    advice = (
        "set a larger QuotaBackendBytes and replace all members in the same update, as the output ReplaceAll says, or"
        " defragment the cluster"
    )
    return Refuse(f"etcd has raised the alarm {', '.join(raised)}", advice)


def corrupt(view: ClusterView) -> Refuse | None:
    """The alarm CORRUPT, under which nobody may change the cluster."""
    if not (raised := view.raised(CORRUPT)):
        return None
    advice = "run etcd-resize repair, then replace this member"
    if any(label.endswith(UNKNOWN) for label in raised):
        advice = "etcdctl endpoint hashkv --cluster shows whose data differ. Remove that member, then disarm the alarm"
    return Refuse(f"etcd has raised the alarm {', '.join(raised)}, and refuses all writes", advice)


ROOM = 0.9
"""The alarm NOSPACE is turned off only if each member's database fills less than this part of its quota."""


def has_room(size: int, quota: float) -> bool:
    """Whether a database of ``size`` bytes is clearly below the ``quota`` of its member."""
    return size < ROOM * quota


def disarming(view: ClusterView, quotas: Mapping[str, int], *, disarmed: bool) -> tuple[Disarm, ...]:
    """The step that turns NOSPACE off if every member has room again. etcd never does it by itself.

    ``quotas``: bytes, by the member's address. Those of members that others have added are unknown.
    """
    if disarmed or not view.raised(NO_SPACE) or view.raised(CORRUPT):
        return ()
    have_room = all(
        member.health.reachable
        and any(has_room(member.health.db_size, quotas.get(host, 0)) for host in member.hosts)
        for member in view.members
    )
    return (Disarm(),) if have_room else ()


def misdirected(members: Iterable[Member], own_hosts: Collection[str]) -> Refuse | None:
    """One of these members whose registered peer URLs have a port at which no member of the stack serves its peers.

    A new member would fetch the list of members there, and fail. ``own_hosts``: the addresses of the stack's members.
    """
    for member in members:
        address = next(iter(member.hosts & {*own_hosts}), "")
        if address and all(urlsplit(url).port != PEER_PORT for url in member.peer_urls):
            url = member.peer_urls[0]
            expected = peer_url(address, tls=is_tls(url))
            return Refuse(
                f"{member.label} is registered with the peer URL {url}, at which no new member can reach it",
                f"run etcdctl member update {hex_id(member.id)} --peer-urls={expected}",
            )
    return None


def unhealthy(voters: Sequence[Member], own_hosts: Collection[str] | None = None) -> Wait | None:
    """Those of ``voters`` that are not healthy.

    ``own_hosts``: the addresses of the stack's members, None if all are. No stack can replace another one.
    """
    bad = [member for member in voters if not member.health.serving]
    if not bad:
        return None
    for member in bad:
        if own_hosts is not None and not member.hosts & {*own_hosts}:
            reason = (
                f"{member.label} is not healthy, and is not of this stack: start it again, or if it is lost, run"
                f" etcdctl member remove {hex_id(member.id)}, then deploy again"
            )
            return Wait("unhealthy", reason, HEALTH_PATIENCE)
    reasons = ", ".join(
        f"{member.label} {'is not healthy' if member.started else 'has not started'}" for member in bad
    )
    pronoun = "it" if len(bad) == 1 else "them"
    return Wait(
        "unhealthy",
        f"{reasons}: start {pronoun} again or replace {pronoun}, then deploy again",
        HEALTH_PATIENCE,
    )


def pending_learner(view: ClusterView) -> Wait | None:
    """A learner that somebody else has added. etcd takes one at a time."""
    if not view.learners:
        return None
    reason = (
        f"{labels(view.learners)} is still a learner, and etcd takes one at a time:"
        " promote or remove it, then deploy again"
    )
    # one that receives its data will be promoted by the one who has added it
    waited_for = all(learner.started for learner in view.learners)
    return Wait("learner", reason, float("inf") if waited_for else HEALTH_PATIENCE)


def quota_obstacle(quota: float, size: int) -> Refused | None:
    """Why a member with this quota must not get a database of ``size`` bytes; None if it may.

    At the first write that such a member applies, even as a learner, etcd raises NOSPACE and refuses all writes (seen
    with 3.5.36, 3.6.17 and 3.7.4).
    """
    if size < quota:
        return None
    return Refused(
        f"the database has {size} bytes and QuotaBackendBytes is {quota}, so etcd would stop all writes",
        "increase it for all members, or defragment the cluster",
    )


def outgrown(view: ClusterView, quota: float) -> Refuse | None:
    """A database that is too large for new members with this ``quota``."""
    size = max((member.health.db_size for member in view.voters), default=0)
    refusal = quota_obstacle(quota, size)
    return Refuse(refusal.problem.text, refusal.problem.remedy) if refusal else None


SYSTEM_GIB, COPIES = 4, 3
"""What a root volume needs for the system and etcd's write-ahead log, and how often the data can be on it at the same
time: the database, a snapshot that the member receives, and the copy that a defragmentation makes. The log stays small
(0.5 GiB with values of 512 KiB at full speed), because etcd snapshots after ``tuning.SNAPSHOTS`` entries."""


def volume_obstacle(volume: int, quota: int) -> Refused | None:
    """Why a root volume of so many GiB is too small for a database of ``quota`` bytes; None if it is not."""
    least = SYSTEM_GIB + math.ceil(COPIES * quota / 1024**3)
    if volume >= least:
        return None
    return Refused(
        f"VolumeSize {volume} is too small for QuotaBackendBytes {quota}, because a member can need room for {COPIES}"
        f" copies of its data",
        f"set VolumeSize to {least} or more",
    )


def larger_volume(volume: int, image: Image) -> Problem | None:
    """The warning that new members get more than ``volume`` GiB, because EC2 starts the image on no less.

    A refusal would stop every replacement, also an automatic one, on the day when a larger image is published.
    """
    if image.size <= volume:
        return None
    text = f"the image needs {image.size} GiB, so new members get a volume of that size"
    return Problem("instance", text, f"set VolumeSize={image.size}, or another ImageId")


def next_leader(candidates: Iterable[Member]) -> Member:
    """The member that has applied most entries.

    Each move of the leadership can lose writes in etcd, so there is only one.
    """
    return max(candidates, key=lambda member: (member.health.applied, -member.id))


def may_restart(view: ClusterView) -> bool:
    """Whether a voter may restart: all are healthy, and the others are a quorum."""
    voters = view.voters
    return all(voter.health.serving for voter in voters) and len(voters) > quorum(len(voters))


def may_drain(view: ClusterView, member: Member) -> bool:
    """Whether the etcd of a member may shut down to send its clients away. It restarts unless the member is removed."""
    follows = any(voter.id == member.id and voter != view.leader for voter in view.voters)
    return follows and may_restart(view)


def snapshot_source(view: ClusterView, *, avoid: Collection[Member] = ()) -> Member:
    """A healthy voter, if possible neither the leader, which has most work, nor one of ``avoid``."""
    serving = [member for member in view.voters if member.health.serving]
    return min(serving, key=lambda member: (member == view.leader, member in avoid, member.name))


EMPTY = "off"
"""With this ``RestoreFrom``, a cluster starts empty, although the last stack of that name was to restore a snapshot."""


@dataclass(frozen=True)
class Change:
    """The cluster that a deploy asks for."""

    size: int
    """Number of members of the stack."""
    quota: int
    """Maximum database size of each member of the stack, in bytes."""
    own_members: frozenset[str]
    """Addresses of the stack's current members."""
    alone: bool = False
    """From this deploy on, the cluster is deleted with the stack."""


def plan_look(view: ClusterView, change: Change, unknown: Collection[str]) -> Plan:
    """A plan that only says what is in the way. ``unknown``: those of the ``dns_names`` that are not in DNS.

    The URLs of an existing cluster are checked only when a stack joins it. A stack that is in it already may stay.
    """
    foreign = [member for member in view.voters if not member.hosts & change.own_members]
    obstacle = no_quorum(view) or alarm(view, change.quota)
    if not change.own_members:
        obstacle = obstacle or misled(foreign, unknown)
    if change.alone and foreign:
        reason = f"without ExistingEndpoints, the cluster is deleted with this stack, and {labels(foreign)} with it"
        advice = "set ExistingEndpoints again, or first run etcdctl member remove for each of them"
        obstacle = obstacle or Refuse(reason, advice)
    if change.size > len(change.own_members):
        obstacle = (
            obstacle
            or outgrown(view, change.quota)
            or misdirected(view.voters, change.own_members)
            or unhealthy(foreign, change.own_members)
        )
    return Plan("look at the cluster before instances are made", (obstacle,) if obstacle else ())


def forgotten(failed: Iterable[Mapping[str, str]]) -> str:
    """The snapshot that the last of the ``failed`` stacks was to restore; empty if it was to start empty.

    ``failed``: the parameters of each, the newest first. One without ``RestoreFrom`` was refused because of an earlier
    one.
    """
    last = next(filter(None, (parameters.get("RestoreFrom", "") for parameters in failed)), EMPTY)
    return "" if last == EMPTY else last
