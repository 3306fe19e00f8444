"""The decisions of a cluster that begins anew: how its members stop, and which data is the newest. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from etcd_resize.errors import Refused
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import ClusterView, DesiredMember, Identity, quorum
from etcd_resize.model.outlook import Source
from etcd_resize.model.plan import Plan, Refuse, Rest, Step, Wait
from etcd_resize.model.records import ManagedMember, Recovery
from etcd_resize.model.specs import READY, SILENT, InstanceStatus
from etcd_resize.planning.rules import HEALTH_PATIENCE

OFF = frozenset({"stopped", "shutting-down", "terminated"})
"""EC2's states of an instance whose etcd does not run."""
REST_SECONDS = 300.0
"""How long etcd may take to write its data to the disk and to end."""
RESTS_SINCE = (0, 5, 0)
"""The first release whose instances take the order to rest."""
MOST_SNAPSHOTS = 3
"""How many snapshots a repair tries, if the newest ones cannot be restored."""


@dataclass(frozen=True)
class Remains:
    """The old members at one moment."""

    members: tuple[ManagedMember, ...]
    statuses: Mapping[Identity, InstanceStatus]
    states: Mapping[str, str]
    """EC2's state of each instance that does not answer, by instance ID."""

    def status(self, managed: ManagedMember) -> InstanceStatus:
        """The status of the member's instance."""
        return self.statuses.get(managed.identity, InstanceStatus())

    def is_off(self, managed: ManagedMember) -> bool:
        """Whether its instance is stopped or terminated."""
        return self.states.get(managed.instance) in OFF

    @property
    def answering(self) -> list[ManagedMember]:
        """The members whose instances answer."""
        return [managed for managed in self.members if self.status(managed).state == READY]

    @property
    def older(self) -> tuple[str, ...]:
        """The names of those among them that can neither upload their data nor wake."""
        return tuple(managed.name for managed in self.answering if not self.status(managed).upload)


def keeps_quorum(view: ClusterView, remains: Remains) -> bool:
    """Whether the cluster has a quorum, also when the command has stopped the instances that do not answer."""
    hosts = {managed.identity.address for managed in remains.answering}
    staying = [member for member in view.voters if member.health.serving and member.hosts & hosts]
    return len(staying) >= quorum(len(view.voters))


def release_obstacle(members: Iterable[ManagedMember], *, has_quorum: bool) -> Refused | None:
    """Why these members cannot be stopped; None if they can."""
    old = [
        managed
        for managed in members
        if tuple(map(int, (managed.made_with["Release"] or "0").split("."))) < RESTS_SINCE
    ]
    if not old:
        return None
    remedy = (
        "run etcd-resize replace --all first"
        if has_quorum
        else "bring the cluster back as docs/lost-quorum.md says"
    )
    return Refused(f"{_names(old)} are of an older release", remedy)


def plan_rest(remains: Remains, rested: frozenset[str]) -> Plan:
    """Stop the etcd of each member. ``rested``: instances that have their order."""
    running = [
        managed
        for managed in remains.members
        if not remains.status(managed).resting and not remains.is_off(managed)
    ]
    goal = "stop all members"
    return Plan(goal, (*_obstacles(remains, running),) or (*_rest(running, rested),))


def _obstacles(remains: Remains, running: Iterable[ManagedMember]) -> Iterable[Step]:
    if obstacle := release_obstacle(running, has_quorum=False):
        yield Refuse(obstacle.problem.text, obstacle.problem.remedy)
    if silent := [managed for managed in running if remains.status(managed).state == SILENT]:
        instances = ", ".join(managed.instance for managed in silent)
        reason = f"{_names(silent)} may still run, and does not answer: stop the instance {instances}"
        yield Wait("silent", reason, HEALTH_PATIENCE)


def _rest(running: Iterable[ManagedMember], rested: frozenset[str]) -> Iterable[Step]:
    waits = [managed for managed in running if managed.instance in rested]
    yield from (Rest(managed.listed) for managed in running if managed not in waits)
    if waits:
        yield Wait("rest", f"{_names(waits)} has not stopped its etcd yet", REST_SECONDS)


def _names(members: Iterable[ManagedMember]) -> str:
    return ", ".join(managed.name for managed in members)


def newest_first(remains: Remains) -> tuple[DesiredMember, ...]:
    """The members that rest, the one with the newest data first."""
    resting = [managed for managed in remains.members if remains.status(managed).resting]
    resting.sort(key=lambda managed: -remains.status(managed).revision)
    return tuple(managed.listed for managed in resting)


def time_of(uri: str) -> float:
    """When a snapshot was taken, by its name, in seconds since the epoch; 0 if it has another name."""
    name = snapshot_names.parse(uri)
    return name.time.timestamp() if name else 0.0


def dated(last: Recovery, uris: Iterable[str], now: float) -> Recovery:
    """The last recovery with ``since`` and ``origin``, which release 0.5 did not store.

    It has ended before its last sign of life, and before the first snapshot with its revisions.
    """
    if last.since or not last.number:
        return last
    names = filter(None, map(snapshot_names.parse, uris))
    later = [name.time.timestamp() - 1 for name in names if name.revision >= last.revision]
    origin = last.restoration.uri if last.restoration else ""
    return replace(last, since=min([last.seen or now, *later]), origin=origin)


def competing(uris: Iterable[str], last: Recovery) -> list[str]:
    """The snapshots with which a repair may begin, the newest first.

    One from before the ``last`` restore or repair has data that was discarded then. Its revision does not show that,
    because etcd 3.4 uses revisions again.
    """
    newer = sorted((uri for uri in uris if time_of(uri) > last.since), key=time_of, reverse=True)
    return [*newer, *filter(None, [last.origin])][:MOST_SNAPSHOTS]


def ranked(members: Iterable[Source], snapshots: Iterable[Source]) -> list[Source]:
    """The newest first. At the same revision, a member wins: it can have more leases and users."""
    return sorted([*members, *snapshots], key=lambda source: -source.revision)
