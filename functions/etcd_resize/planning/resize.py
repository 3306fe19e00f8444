"""How members join and leave until they are those of the stack's list, or stop for a recovery. PURE."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile

from etcd_resize.etcd import releases
from etcd_resize.model.membership import (
    NO_SPACE,
    ClusterView,
    DesiredMember,
    Identity,
    Member,
    hex_id,
    quorum,
)
from etcd_resize.model.plan import (
    AddLearner,
    Hold,
    MoveLeader,
    Order,
    Plan,
    Promote,
    Protect,
    Refuse,
    Remove,
    Snapshot,
    StartEtcd,
    Step,
    Unprotect,
    Wait,
)
from etcd_resize.model.specs import FAILED, READY, SILENT, UNFIT, UNRESTORED, InstanceStatus
from etcd_resize.planning import v2_api
from etcd_resize.planning.rules import (
    HEALTH_PATIENCE,
    Progress,
    can_elect,
    corrupt,
    disarming,
    labels,
    misdirected,
    next_leader,
    no_quorum,
    outgrown,
    pending_learner,
    snapshot_source,
    unhealthy,
)

DEATH_SECONDS = 10.0
"""If a member that shall leave is unhealthy for so many seconds, it is removed before the others join.

This is longer than a restart of etcd. If it comes back later, nothing is lost: the others have a quorum without it.
"""
_OPTIONS = "check the options of etcd in BaseUserData, and VolumeSize"
_PLAIN_NAME = re.compile(r"[A-Za-z0-9_.-]+")
UNSTARTED_SECONDS = 5.0
"""How long a learner may take to start. Its etcd tries once a second. After that, it is removed, gets its order again,
and is added again."""
TRIES = 3
"""How often a member is added whose etcd does not start."""
ENDS = 3
"""How often the etcd of a new member may stop before it votes. systemd starts it again each time."""


@dataclass(frozen=True)
class Desired:
    """The goal of one event. Members that are neither in ``listed`` nor in ``own_members`` are never changed."""

    listed: tuple[DesiredMember, ...]
    """The members that the stack wants, in the order in which they join."""
    own_members: tuple[DesiredMember, ...] = ()
    """The members that this function has added, including those that must leave."""
    before: int = 0
    """Length of the previous list of members."""
    patience: float = float("inf")
    """Seconds that new instances may still take to become ready."""
    stabilization: float = 0.0
    """Seconds for which all members must stay healthy after a join or a removal, before another member leaves."""
    protect: bool = False
    """EC2 must refuse to stop or terminate the instances of voters."""
    protected: frozenset[str] = frozenset()
    """IDs of the instances that EC2 protects already."""
    quota: float = float("inf")
    """Maximum database size of a new member, in bytes."""
    quotas: Mapping[str, int] = field(default_factory=dict)
    """Maximum database size of each member added so far, in bytes, by the member's address."""
    rollback: bool = False

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses of the stack's members. All other members belong to somebody else."""
        return frozenset(entry.identity.address for entry in (*self.listed, *self.own_members))

    @property
    def goal(self) -> str:
        """In a few words, for the log."""
        names = ", ".join(desired.name for desired in self.listed)
        return f"{self.before} → {len(self.listed)} members ({names or 'none'})"


@dataclass(frozen=True)
class Observed:
    """The cluster and the new instances, at one moment."""

    view: ClusterView | None
    """None until the cluster has started."""
    instances: Mapping[Identity, InstanceStatus]
    """Status of the instances whose members have not joined, or are not healthy yet."""

    def status(self, desired: DesiredMember) -> InstanceStatus:
        """The status of the instance; silent if it was not asked."""
        return self.instances.get(desired.identity, InstanceStatus())


# --- reaching the list ----------------------------------------------------------------------------


def plan_list(target: Desired, observed: Observed, progress: Progress) -> Plan:
    """The steps to the list: all new instances are ready, they join, and then the others leave.

    Nothing changes in the cluster before all instances are ready, and no member leaves before all have joined.
    CloudFormation deletes instances only after this event. So if something fails here, the update is rolled back, and
    every instance still exists.
    """
    view = observed.view
    new_members = [desired for desired in target.listed if view is None or _of(view, desired) is None]
    if view is None:
        steps = (
            _broken(observed, new_members, ())
            or _unready(target, observed, new_members)
            or _start(target, observed, progress)
        )
    else:
        steps = (
            _occupied(target, view)
            # when all full members have left, and before the first one joins: a restored snapshot may have the alarm
            or disarming(view, target.quotas, disarmed=progress.disarmed)
            or (new_members and _join_obstacle(target, view))
            or _broken(observed, new_members, [member.health.version for member in view.voters])
            or _ordered_early(target, view, observed, progress, new_members)
            or _unready(target, observed, new_members)
            or _join(target, view, observed, progress, new_members)
            or plan_protection(target, progress)
            or _settle(target, view, progress)
            or (*_leave(target, view, progress), *_release(target, view, progress))
        )
        if steps and isinstance(steps[0], Remove) and (blocked := no_quorum(view)):
            steps = (blocked,)  # etcd would not answer, and a rollback would wait for it
    return Plan(target.goal, tuple(steps))


def _of(view: ClusterView, listed: DesiredMember) -> Member | None:
    return view.at(listed.identity.peer_url)


def _find(entries: Iterable[DesiredMember], member: Member) -> DesiredMember | None:
    """The entry whose address the member has."""
    return next((entry for entry in entries if entry.identity.address in member.hosts), None)


def _leaves(target: Desired, member: Member) -> bool:
    """Whether this function has added the member, and the list does not have it."""
    return _find(target.listed, member) is None and _find(target.own_members, member) is not None


def _occupied(target: Desired, view: ClusterView) -> tuple[Step, ...]:
    """Refuse if a member of somebody else has an address or a name of the list."""
    for member in view.members:
        desired, managed = _find(target.listed, member), _find(target.own_members, member)
        if desired and managed and managed.instance not in {"", desired.instance}:
            return (Remove(member),)  # of an earlier instance, whose address the new one was given
        if desired and not managed:
            reason = f"{member.label} already has the address {member.peer_urls[0]}, and is not of this stack"
            return (Refuse(reason, "remove that member first"),)
        if not managed and member.name in {listed.name for listed in target.listed}:
            reason = f"{member.label} at {member.peer_urls[0]} already has the name {member.name}"
            return (Refuse(reason, "choose another ClusterName, or remove that member"),)
    return ()


def _join_obstacle(target: Desired, view: ClusterView) -> tuple[Step, ...]:
    """Why no member can join now, whatever the new instances say. A dead member that shall leave is not a reason.

    A database that is full is not one either: a restored snapshot can contain the alarm NOSPACE, and a rollback brings
    members back. ``Settings`` refuses all other changes then.
    """
    staying = [member for member in view.voters if member.health.serving or not _leaves(target, member)]
    obstacle = (
        no_quorum(view)
        or corrupt(view)
        or misdirected(staying, target.addresses)
        or unhealthy(staying, target.addresses)
        or (None if view.raised(NO_SPACE) else outgrown(view, target.quota))
    )
    return (obstacle,) if obstacle else ()


def _broken(
    observed: Observed, new_members: Sequence[DesiredMember], voters: Sequence[str]
) -> tuple[Step, ...]:
    """Refuse if a new instance has failed. Nothing has been changed yet."""
    statuses = [(desired.name, observed.status(desired)) for desired in new_members]
    failed: dict[str, list[str]] = {}
    for name, status in statuses:
        if status.state == FAILED:
            failed.setdefault(status.words, []).append(name)
    problems = [
        f"{', '.join(names)} {'' if words.startswith(UNFIT) else 'could not install etcd: '}{words}"
        for words, names in failed.items()
    ]
    remedies = ["correct BaseUserData, the image, EtcdVersion or EtcdRelease"] if failed else []
    for name, status in statuses:
        if obstacle := releases.obstacle(status.version, voters) or v2_api.death(status.words):
            problems.append(f"{name} cannot join: {obstacle.problem.text}")
            remedies.append(obstacle.problem.remedy)
    return (Refuse("; ".join(problems), "; ".join(dict.fromkeys(remedies))),) if problems else ()


def _unready(target: Desired, observed: Observed, new_members: Sequence[DesiredMember]) -> tuple[Step, ...]:
    """Wait until all new instances are ready."""
    statuses = [(desired.name, observed.status(desired)) for desired in new_members]
    waiting = [f"{name} {status.waits}" for name, status in statuses if status.state != READY]
    remedy = "increase TimeoutSeconds. A program of BaseUserData that keeps running must be a systemd unit"
    if any(status.state == SILENT for _, status in statuses):
        remedy = "check that the image boots and fits Dialect, and that no network ACL blocks port 2378"
    return (Wait("instances", "; ".join(waiting), target.patience, remedy=remedy),) if waiting else ()


def _ordered_early(
    target: Desired,
    view: ClusterView,
    observed: Observed,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """While other instances still install etcd, the first ones get their orders, to reach the members in time.

    Not if a dead member must leave first, because the order would be wrong after that.
    """
    if view.learners or any(_leaves(target, member) and not member.health.serving for member in view.voters):
        return ()
    ready = [*takewhile(lambda desired: observed.status(desired).state == READY, new_members)]
    if len(ready) == len(new_members):
        return ()
    orders = (
        Order(desired, _initial_cluster(target, view, desired), meanwhile=True) for desired in ready[:2]
    )
    return tuple(order for order in orders if order not in progress.ordered)


def _start(target: Desired, observed: Observed, progress: Progress) -> tuple[Step, ...]:
    """The first member of the list starts the cluster. Its instance refuses if it already has data."""
    first = target.listed[0]
    order = Order(first, f"{first.identity.name}={first.identity.peer_url}", "new")
    if order in progress.ordered:
        status = observed.status(first)
        if status.words.startswith(UNRESTORED):
            return (Refuse(f"{first.identity.name} {status.words}", "check VolumeSize and the snapshot"),)
        reason = f"{first.identity.name} has not started etcd yet: {status.words or 'it has logged nothing'}"
        return (Wait("start", reason, target.patience, remedy=_OPTIONS),)
    return (order,)


def _join(
    target: Desired,
    view: ClusterView,
    observed: Observed,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """One after the other: etcd takes one learner at a time.

    A new member is always a learner first. A voter that does not start would take the quorum from a cluster of one
    (https://etcd.io/docs/v3.5/learning/design-learner/).
    """
    for learner in view.learners:
        if _find(target.listed, learner):
            return _promote(target, view, observed, progress, learner)
        if _leaves(target, learner):
            return (Remove(learner),)
    if not new_members:
        return ()
    if pending := pending_learner(view):
        return (pending,)
    if dead := [member for member in view.voters if _leaves(target, member) and not member.health.serving]:
        return _dead_out(view, progress, dead[0])
    return _invite(target, view, observed, progress, new_members)


def _invite(
    target: Desired,
    view: ClusterView,
    observed: Observed,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """The instance gets its order first, and is added only when it has reached the other members.

    The next instance gets its order while this one's etcd looks for them, and EC2 protects the instance while that etcd
    receives the data. So neither costs time.
    """
    desired = new_members[0]
    name, status = desired.name, observed.status(desired)
    if progress.unstarted.count(desired.identity.peer_url) >= TRIES:
        words = status.words or "it has logged nothing"
        return (Refuse(f"{name} was added {TRIES} times, and its etcd did not start: {words}", _OPTIONS),)
    order, *later = (
        Order(new_member, _initial_cluster(target, view, new_member)) for new_member in new_members[:2]
    )
    untold = [other_desired for other_desired in later if other_desired not in progress.ordered]
    protection = (Protect(desired.instance),) if _unprotected(target, progress, desired) else ()
    let_in = (AddLearner(desired.identity), StartEtcd(desired), *protection)
    if order not in progress.ordered:
        return (order, *untold, *let_in)
    if status.waits_to_be_added:
        return (*let_in, *untold)
    if status.joined and progress.waited_for == "unreachable" and progress.waited >= UNSTARTED_SECONDS:
        return (order,)  # somebody has removed its member, and it still has the data
    reason = f"{name} cannot reach the other members: {status.words or 'its etcd has logged nothing'}"
    remedy = f"if its connections fail, open port 2380 between all members. Otherwise, {_OPTIONS}"
    return (Wait("unreachable", reason, HEALTH_PATIENCE, soon=True, remedy=remedy),)


def _promote(
    target: Desired, view: ClusterView, observed: Observed, progress: Progress, learner: Member
) -> tuple[Step, ...]:
    """The steps until the learner is a voter.

    Its instance is protected first, so that CloudFormation can never terminate a voter. This costs no time while the
    learner still receives its data.
    """
    if blocked := no_quorum(view):  # the data would never arrive
        return (blocked,)
    desired = _find(target.listed, learner)
    assert desired  # noqa: S101 - for mypy
    status = observed.status(desired)
    protection = (Protect(desired.instance),) if _unprotected(target, progress, desired) else ()
    if obstacle := _arriving(learner, desired, status, progress):
        has_joined = isinstance(obstacle, Wait) and obstacle.cause in {"data", "not serving"}
        return (*protection, obstacle) if has_joined else (obstacle,)
    return (*protection, _probation(view, learner, progress) or Promote(learner))


def _probation(view: ClusterView, learner: Member, progress: Progress) -> Wait | None:
    """The v2 API can end the etcd of a learner that has answered already, and etcd would promote it all the same."""
    cause = f"probation {learner.id}"
    passed = progress.waited_for == cause and progress.waited >= v2_api.PROBATION_SECONDS
    if passed or not v2_api.is_lost(view.version, learner.health.version):
        return None
    return Wait(cause, f"{learner.label} must be healthy before it votes")


def _arriving(
    learner: Member, desired: DesiredMember, status: InstanceStatus, progress: Progress
) -> Step | None:
    """The next step until the learner answers."""
    name = desired.name
    if not learner.health.serving and v2_api.death(status.words):
        return Remove(learner)  # then ``_broken`` refuses
    if status.ends >= ENDS:
        return Refuse(
            f"{name} has joined, but its etcd stopped {status.ends} times: {status.words}", _OPTIONS
        )
    if not learner.started:
        return _starting(learner, desired, status, progress)
    if learner.health.serving:
        return None
    problem = learner.health.problem or "no answer"
    # a large database takes long to arrive, and the instance answers meanwhile
    patience = HEALTH_PATIENCE if status.state == SILENT else float("inf")
    return Wait("not serving", f"{learner.label} is not healthy yet: {problem}", patience, soon=True)


def _starting(learner: Member, desired: DesiredMember, status: InstanceStatus, progress: Progress) -> Step:
    """The next step until etcd has started."""
    if status.joined:
        reason = f"{desired.name} has joined, and is receiving its data"
        return Wait("data", reason, soon=True, remedy="defragment the cluster, or use a faster InstanceType")
    if StartEtcd(desired) not in progress.started:
        return StartEtcd(desired)
    if progress.waited_for == "unstarted" and progress.waited >= UNSTARTED_SECONDS:
        return Remove(learner)
    return Wait(
        "unstarted",
        f"{desired.name} was added, but has not started etcd yet",
        soon=True,
        remedy=_OPTIONS,
    )


def _dead_out(view: ClusterView, progress: Progress, dead: Member) -> tuple[Step, ...]:
    """A dead member that shall leave is removed before the others join.

    etcd adds a member only if so many voters are connected that they would be a quorum of one voter more. With three
    voters, that is all three.
    """
    if progress.waited_for != "dead" or progress.waited < DEATH_SECONDS:
        reason = f"{dead.label} is not healthy: if it stays so, it is removed before the others join"
        return (Wait("dead", reason),)
    snapshot = () if progress.snapshot_taken else (Snapshot(snapshot_source(view, avoid=[dead])),)
    return (*snapshot, Remove(dead))


def _initial_cluster(target: Desired, view: ClusterView, new_member: DesiredMember) -> str:
    """The members at the time when the new one joins, as etcd wants them: ``name=url,name=url``.

    It is the same text, however many of the members before it have joined. Each name must be there once. If two members
    share a name during a replacement, the older one gets its ID appended. If a name has characters that an instance
    does not accept, its ID takes its place. etcd compares this list with its own only by peer URLs
    (``ValidateClusterAndAssignIDs``).
    """
    before = target.listed[: target.listed.index(new_member) + 1]
    present = [desired for desired in target.listed if desired in before or _of(view, desired)]
    foreign = [member for member in view.members if _find(present, member) is None]
    names = [*(desired.name for desired in present), *(member.name for member in foreign)]
    members = [
        (name if names.count(member.name) == 1 else f"{name}-{hex_id(member.id)}", url)
        for member in foreign
        for name in [member.name if _PLAIN_NAME.fullmatch(member.name) else hex_id(member.id)]
        for url in member.peer_urls
    ]
    entries = [
        (desired.name, url)
        for desired in present
        for member in [_of(view, desired)]
        for url in (member.peer_urls if member else [desired.identity.peer_url])
    ]
    return ",".join(f"{name}={url}" for name, url in (*members, *entries))


def _unprotected(target: Desired, progress: Progress, desired: DesiredMember) -> bool:
    return target.protect and desired.instance not in target.protected | progress.protected


def plan_protection(target: Desired, progress: Progress) -> tuple[Step, ...]:
    """When all members of the list vote, EC2 protects all their instances, or none."""
    if target.protect:
        return tuple(
            Protect(desired.instance) for desired in target.listed if _unprotected(target, progress, desired)
        )
    protected = (target.protected | progress.protected) - progress.released
    return tuple(Unprotect(desired.instance) for desired in target.listed if desired.instance in protected)


def _settle(target: Desired, view: ClusterView, progress: Progress) -> tuple[Step, ...]:
    """After a join or a removal, all members must stay healthy for a while before another member leaves.

    The clients of a removed member connect to the others at the same time. If these left as well, hundreds of clients
    could not do that in time.
    """
    leaves = any(_leaves(target, member) for member in view.voters)
    if not progress.joined and not (progress.left and leaves):
        return ()
    if blocked := no_quorum(view) or _down(
        target, [member for member in view.voters if not _leaves(target, member)]
    ):
        return (blocked,)
    settled = progress.healthy_for >= target.stabilization or (progress.left and not leaves)
    return () if settled else (Hold(target.stabilization),)


def _down(target: Desired, staying: Sequence[Member]) -> Wait | None:
    """Wait for members that stay and are not healthy.

    A rollback does not wait for them, because one of them may be its cause.
    """
    return None if target.rollback else unhealthy(staying, target.addresses)


def _leave(target: Desired, view: ClusterView, progress: Progress) -> tuple[Step, ...]:
    """A snapshot, then the leadership goes to a member that stays, then the removals, the dead members first.

    All removals are checked before the first one: after each, the healthy voters must be a quorum.
    """
    going = sorted(
        (member for member in view.voters if _leaves(target, member)),
        key=lambda member: (member.health.serving, member == view.leader),
    )
    if not going:
        return ()
    staying = [member for member in view.voters if member not in going]
    if not staying:
        return (
            Refuse(
                "no voting member would be left, and the last one is never removed",
                "delete the stack instead",
            ),
        )
    if blocked := no_quorum(view) or corrupt(view) or _down(target, staying) or _walk(view.voters, going):
        return (blocked,)
    steps: list[Step] = []
    if not progress.snapshot_taken:
        steps.append(Snapshot(snapshot_source(view, avoid=going)))
    if view.leader in going:
        steps.append(
            MoveLeader(going[-1], next_leader([member for member in staying if member.health.serving]))
        )
    return (*steps, *map(Remove, going))


def _walk(voters: Sequence[Member], going: Sequence[Member]) -> Wait | None:
    rest = list(voters)
    for member in going:
        rest.remove(member)
        down = [member for member in rest if not member.health.serving]
        if len(rest) - len(down) < quorum(len(rest)):
            reason = (
                f"without {member.label} the cluster would have no quorum: {len(rest) - len(down)} of {len(rest)}"
                f" voting members would answer, and {quorum(len(rest))} must; start {labels(down)}"
            )
            return Wait("weak", reason, HEALTH_PATIENCE)
    return None


def _release(target: Desired, view: ClusterView, progress: Progress) -> tuple[Step, ...]:
    """Let CloudFormation terminate the instances of removed members.

    Without a quorum, the list may be old, so none counts as removed. The stored state may lack a protection, if a
    function ended before it wrote that down. So if instances are protected, all are released.
    """
    if not view.has_quorum:
        return ()
    present = {managed for member in view.members if (managed := _find(target.own_members, member))}
    listed = {desired.instance for desired in target.listed}
    free = (
        {desired.instance for desired in target.own_members if desired not in present}
        - listed
        - progress.released
        - {""}
    )
    return tuple(
        Unprotect(desired) for desired in sorted(free) if target.protect or desired in target.protected
    )


def plan_last_snapshot(view: ClusterView, progress: Progress) -> Plan:
    """The snapshot before the whole cluster is deleted. It waits for an election, however long that takes."""
    goal = "take the last snapshot"
    if progress.snapshot_taken:
        return Plan(goal)
    blocked = no_quorum(view)
    if blocked and can_elect(view):
        blocked = replace(blocked, patience=float("inf"))
    return Plan(goal, (blocked or Snapshot(snapshot_source(view), last=True),))
