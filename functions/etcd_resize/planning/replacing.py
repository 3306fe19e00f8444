"""When the stack replaces members by itself, and which members an update replaces. PURE.

The nested stack of each member has a replacement marker, ``blue`` or ``green``, and replaces the member when the marker
changes. People ask for that by a change of ``Members`` or ``Replace1`` to ``Replace7``, and the stack itself by a new
``AutomaticReplacement``. Because these are different parameters, a deploy with the values that people have in a file
does not take back what the stack has done.

A dead member's instance is started, or restarted once, because it still has the data. If that does not help in time,
the stack updates itself and replaces the member, with all checks and the rollback of any update. All this needs a
quorum without that member.

An update that replaces all members changes nothing but their markers. CloudFormation reads the SSM parameter of the
image again, although the stack keeps that parameter
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/systems-manager-parameter-types.html).
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.errors import REPLACE_ALL, Problem
from etcd_resize.etcd import releases
from etcd_resize.model.membership import ClusterView, DesiredMember, quorum
from etcd_resize.model.plan import Plan, Reboot, Replace, ReplaceAll, Start, Step, Wait
from etcd_resize.model.records import (
    AUTOMATIC,
    MEMBERS,
    AutomaticReplacement,
    Deployed,
    ManagedMember,
    Markers,
    Outage,
    Outages,
    Refresh,
)
from etcd_resize.model.specs import TERMINATED, Condition
from etcd_resize.planning.rules import alarm, labels, no_quorum, pending_learner

OTHER = {"blue": "green", "green": "blue"}


def next_markers(before: Markers, parameters: tuple[str, ...], automatic: AutomaticReplacement) -> Markers:
    """The markers after an update: the other one for each member for which something new is asked.

    An ``automatic`` replacement is new only if its number is higher than that of all earlier ones.
    """
    replaced = {number for number in MEMBERS if parameters[number - 1] != before.asked[number - 1]}
    if automatic.number > before.automatic:
        replaced |= {*(automatic.members or MEMBERS)}
    current = tuple(
        OTHER[marker] if number in replaced else marker for number, marker in enumerate(before.current, 1)
    )
    return Markers(current, parameters, max(before.automatic, automatic.number))


def next_replacement(
    parameters: Mapping[str, str], markers: Markers, members: Iterable[int] = ()
) -> dict[str, str]:
    """The changed parameter that replaces the members with these numbers, or all members if there are none.

    ``parameters`` and ``markers`` of the stack. After a deploy with old parameters, or a rollback, the markers have the
    higher number.
    """
    last = AutomaticReplacement.parse(parameters.get(AUTOMATIC, "")).number
    return {AUTOMATIC: str(AutomaticReplacement(max(last, markers.automatic) + 1, tuple(members)))}


def first_markers(
    parameters: tuple[str, ...], automatic: AutomaticReplacement, existing: Mapping[int, str]
) -> Markers:
    """The markers of a stack that has none in the bucket. They replace nobody.

    ``existing``: the markers of the members that exist, by number. The others get what releases before 0.5 made of the
    parameters.
    """
    current = tuple(
        existing.get(number, "blue" if len({*values.split()}) == 1 else "green")
        for number, values in enumerate(parameters, 1)
    )
    return Markers(current, parameters, automatic.number)


def restored_markers(last: Markers, before: Markers) -> Markers:
    """The markers ``before`` an update that is rolled back. Its ``automatic`` replacement is not new again."""
    return Markers(before.current, before.asked, max(last.automatic, before.automatic))


def one_by_one(parameters: tuple[str, ...], size: int) -> str:
    """The parameter values that replace each member, for the output ``ReplaceOne``."""
    flipped = (OTHER[values.split()[1]] for values in parameters[:size])
    return " ".join(f"Replace{number}={marker}" for number, marker in enumerate(flipped, 1))


def all_at_once(parameters: tuple[str, ...], size: int) -> str:
    """The parameter value that replaces all members, for the output ``ReplaceAll``."""
    flipped = [OTHER[values.split()[0]] for values in parameters]
    return "Members=" + (flipped[0] if len({*flipped[:size]}) == 1 else ",".join(flipped))


GRACE = 120.0
"""How long a member must be unhealthy before anything is done: longer than an election or a restart of etcd takes."""
GAP = 300.0
"""If nobody looked for so many seconds, earlier outages are forgotten: the member may have recovered since."""
IDLE = ("CREATE_COMPLETE", "UPDATE_COMPLETE", "IMPORT_COMPLETE")
"""States of a stack whose last operation went well."""


@dataclass(frozen=True)
class HealingState:
    """The input of ``plan_healing``, at one moment."""

    now: float
    view: ClusterView
    own_members: tuple[DesiredMember, ...]
    """The members of this stack."""
    instances: Mapping[str, Condition]
    """EC2's status of each instance, by instance ID."""
    outages: Mapping[str, Outage]
    """The outage of each member that is down, by instance ID."""
    stack: Deployed
    snapshot_used: float | None = None
    """Age of the newest snapshot divided by the maximum age: above 1 is too old. None without a maximum."""


def outages(now: float, view: ClusterView, members: Iterable[DesiredMember], before: Outages) -> Outages:
    """The members that are not healthy now. One that is healthy again is forgotten.

    As long as nobody can tell which members are down, the earlier outages stay.
    """
    if _unclear(view):
        return before
    earlier = {outage.instance: outage for outage in before.members} if now - before.seen < GAP else {}
    down = [
        desired.instance
        for desired in members
        if (member := view.at(desired.identity.peer_url)) and not member.health.serving
    ]
    return (
        Outages(tuple(earlier.get(instance, Outage(instance, now)) for instance in down), now)
        if down
        else Outages()
    )


def plan_healing(healing: HealingState, patience: float) -> Plan:
    """What must be done now; nothing if all members are healthy, and AWS will stop no instance.

    ``patience``: seconds after which a member that is down is replaced.
    """
    goal = "heal the cluster"
    unclear = _unclear(healing.view)
    members = [managed for managed in healing.own_members if healing.view.at(managed.identity.peer_url)]
    down = [member for member in members if member.instance in healing.outages]
    sick = down or [member for member in members if healing.instances[member.instance].ends]
    if not (sick or unclear):
        return Plan(goal)
    if healing.stack.status.endswith("_IN_PROGRESS"):
        return Plan(goal, (Wait("busy", f"the stack is being changed ({healing.stack.status})"),))
    if unclear:
        return Plan(goal, (unclear,))
    revivals = tuple(step for desired in down if (step := _revival(healing, desired)))
    return Plan(goal, revivals or (_replacement(healing, sick[0], patience),))


HEALING_MINUTES = (5, 10, 15, 20, 30, 45, 60, 120, 240, 480, 1440)
"""The values that the template accepts for HealAfterMinutes, beside 0."""
MOST_REFRESH_DAYS = 365


def incapable(stack: Deployed, wish: str = "HealAfterMinutes") -> Problem | None:
    """Why this stack cannot replace a member by itself, whatever happens. ``wish``: the parameter that asks for it.

    An update must change something. The next value of ``wish`` touches no member.
    """
    value = int(stack.parameters.get(wish, "0"))
    values = range(1, MOST_REFRESH_DAYS + 1) if wish == WISH else HEALING_MINUTES
    update = f"etcd-resize deploy {wish}={next((more for more in values if more > value), values[-2])}"
    so = "so no member is replaced automatically"
    if stack.parent:
        return Problem("stack", f"the stack is nested in another one, {so}", f"set {wish}=0")
    if not stack.role:
        remedy = f"run etcd-resize role, then change {wish} with etcd-resize deploy"
        return Problem(
            "stack", f"the stack has no service role, {so}", remedy, f"etcd-resize role && {update}"
        )
    if stack.status not in IDLE and not stack.status.endswith("_IN_PROGRESS"):
        text = f"the last update of the stack failed ({stack.status}), {so} until an update succeeds"
        return Problem("stack", text, f"correct its cause and repeat it, or change only {wish}", update)
    return None


def _unclear(view: ClusterView) -> Wait | None:
    """Why nobody can tell which member is dead: one that does not answer the function may still answer all others.

    So the leader must answer, and voters that follow it. If they are a quorum, the cluster needs nobody else.
    """
    leader = view.leader
    if leader and leader.health.serving:
        following = [
            member for member in view.voters if member.health.serving and member.health.leader == leader.id
        ]
        if len(following) >= quorum(len(view.voters)):
            return None
    reason = (
        "the function does not reach the leader and a majority of the members, so it cannot tell which ones are down:"
        " check the network"
    )
    return no_quorum(view) or Wait("unclear", reason)


def _revival(healing: HealingState, desired: DesiredMember) -> Step | None:
    """The start or restart of its instance, once for each outage."""
    outage, state = healing.outages[desired.instance], healing.instances[desired.instance].state
    if outage.revived or healing.now - outage.since < GRACE:
        return None
    if state == "stopped":
        return Start(desired)
    return Reboot(desired) if state == "running" else None


def _replacement(healing: HealingState, desired: DesiredMember, patience: float) -> Step:
    """The update that replaces the member, or why it is not the time for it."""
    return (
        _unsafe(healing.view, desired)
        or _too_early(healing, desired, patience)
        or _stack_obstacle(healing, desired)
        or Replace(desired)
    )


def _unsafe(view: ClusterView, desired: DesiredMember) -> Wait | None:
    """Only one member is replaced at a time, and only if nothing else is wrong with the cluster."""
    this, name = view.at(desired.identity.peer_url), desired.name
    if unhealthy := [member for member in view.voters if member != this and not member.health.serving]:
        reason = f"{labels(unhealthy)} must be healthy before {name} is replaced: start it, or replace both yourself"
        return Wait("others", reason)
    blocked = alarm(view) or pending_learner(view)
    return Wait("cluster", blocked.reason) if blocked else None


def _too_early(healing: HealingState, desired: DesiredMember, patience: float) -> Wait | None:
    """Wait for the member to come back, unless its instance is terminated, or AWS will stop it."""
    outage = healing.outages.get(desired.instance)
    if (
        not outage
        or healing.instances[desired.instance].state == TERMINATED
        or healing.now - outage.since >= patience
    ):
        return None
    down = f"{desired.name} has not been healthy for {(healing.now - outage.since) // 60:.0f} minutes"
    return Wait("patience", f"{down}, and is replaced after {patience / 60:g}")


def _stack_obstacle(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Whether the stack can be updated, and the data are safe whatever comes."""
    if reason := incapable(healing.stack):
        return Wait("stack", str(reason))
    if healing.snapshot_used is not None and healing.snapshot_used > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {desired.name}")
    return None


WISH = "RefreshDays"
"""The parameter that turns this on."""
ALL_MEMBERS = "all members"
_DAY_SECONDS, _HOUR_SECONDS = 86400.0, 3600.0
_BEGINS_SECONDS = 60.0
"""After that, an update that was written down has begun, or never will: the function has ended, whoever ran it."""
_DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")


@dataclass(frozen=True)
class RefreshState:
    """The input of ``plan_refresh``, at one moment."""

    now: float
    view: ClusterView
    own_members: tuple[ManagedMember, ...]
    """The members of this stack."""
    newest: str
    """The image that new members get."""
    created: Mapping[str, float | None]
    """Creation time of ``newest`` and of each member's image; None if the owner has withdrawn the image."""
    stack: Deployed
    last: Refresh
    """The last attempt to replace all members."""
    release: str = ""
    """The release of etcd that new members get; empty if the settings name it."""
    snapshot_used: float | None = None
    """Age of the newest snapshot divided by the maximum age: above 1 is too old. None without a maximum."""
    healing: str = ""
    """What healing does for a dead member, or why it waits; empty if there is nothing to heal."""


def is_hour(now: float, hour: str) -> bool:
    """Whether it is the hour of the week that a text like ``Tue-03:00`` or ``Tuesday-3`` names, in UTC."""
    day, number = re.findall(r"[a-z]+|[0-9]+", hour.lower())[:2]
    at = time.gmtime(now)
    return (at.tm_wday, at.tm_hour) == (_DAYS.index(day[:3]), int(number))


def is_newer(image: str, than: str, created: Mapping[str, float | None]) -> bool:
    """Whether an image was ``created`` later than another one. One that was withdrawn is older than any other."""
    return (created.get(image) or 0.0) > (created.get(than) or 0.0)


def failed(refreshing: RefreshState) -> bool:
    """Whether the last try has ended, and left members that were to go, although there is a newer image."""
    return refreshing.now - refreshing.last.at > _BEGINS_SECONDS and _has_left_some(refreshing)


def attempt(refreshing: RefreshState) -> Refresh:
    """What to write down before the members are replaced."""
    before = (
        (*refreshing.last.failed, refreshing.last.image)
        if _has_left_some(refreshing)
        else refreshing.last.failed
    )
    return Refresh(
        refreshing.newest,
        refreshing.now,
        tuple(managed.instance for managed in refreshing.own_members),
        before,
        refreshing.release,
    )


def plan_refresh(refreshing: RefreshState, days: int, hour: str) -> Plan:
    """What is to be done now; nothing as long as no member's image is older than so many ``days``, or none is newer.

    A newer patch release of etcd is also a reason, because it may fix a vulnerability. ``hour``: of the week, in which
    it begins.
    """
    goal = "replace all members that have an old image or an old patch release of etcd"
    old = [managed.name for managed in refreshing.own_members if _is_old(refreshing, managed, days)]
    # the last time may have begun late in its hour
    is_recent = refreshing.now - refreshing.last.at < days * _DAY_SECONDS - _HOUR_SECONDS
    if old and (not is_recent or _has_left_some(refreshing)):
        reason = f"the image of {', '.join(old)} is more than {days} days old"
    elif behind := [
        managed.name for managed in refreshing.own_members if _runs_older(managed, refreshing.release)
    ]:
        reason = f"etcd {refreshing.release} is newer than that of {', '.join(behind)}"
    else:
        return Plan(goal)
    waits = _never(refreshing) or _not_yet(refreshing, reason, hour) or _unsafe_to_refresh(refreshing)
    return Plan(goal, (waits or ReplaceAll(refreshing.newest),))


def _runs_older(managed: ManagedMember, release: str) -> bool:
    """Whether the member was created with an earlier patch release of the same minor version."""
    return bool(releases.newest_patch(managed.made_with.get("EtcdVersion", ""), [release]))


def _has_left_some(refreshing: RefreshState) -> bool:
    """Like ``failed``, but also true while the update may not have started."""
    remaining = [
        managed for managed in refreshing.own_members if managed.instance in refreshing.last.instances
    ]
    return not busy(refreshing.stack) and any(
        is_newer(refreshing.newest, managed.image, refreshing.created)
        or (refreshing.release and _runs_older(managed, refreshing.last.release))
        for managed in remaining
    )


def busy(stack: Deployed) -> Wait | None:
    """Somebody changes the stack."""
    if not stack.status.endswith("_IN_PROGRESS"):
        return None
    return Wait("busy", f"the stack is being changed ({stack.status})")


def _is_old(refreshing: RefreshState, managed: ManagedMember, days: int) -> bool:
    """An image of unknown age is old: its owner has withdrawn it, or an older release has created the member."""
    age = refreshing.now - (refreshing.created.get(managed.image) or 0.0)
    return is_newer(refreshing.newest, managed.image, refreshing.created) and age >= days * _DAY_SECONDS


def _never(refreshing: RefreshState) -> Wait | None:
    """Why a person must do something first."""
    if not busy(refreshing.stack) and (reason := incapable(refreshing.stack, WISH)):
        return Wait("stack", str(reason))
    last = refreshing.last
    is_new_release = refreshing.release not in {"", last.release} and not _has_left_some(refreshing)
    if refreshing.newest in last.failed or (refreshing.newest == last.image and not is_new_release):
        return Wait(
            "tried",
            f"the members were to get the image {refreshing.newest} before, so the stack does not try it again: replace"
            " them yourself, stay on the old image (docs/replacing.md), or wait for a newer one",
            command=REPLACE_ALL,
        )
    return _upgrade(refreshing)


def _upgrade(refreshing: RefreshState) -> Wait | None:
    """Another minor version of etcd, from which there is no way back: its time is the user's."""
    parameters = refreshing.stack.parameters
    source = parameters.get("EtcdRelease") or parameters.get("EtcdImage")
    name = releases.of_release(source) if source else parameters.get("EtcdVersion", "").strip()
    new, runs = releases.parse(name), releases.parse(refreshing.view.version)
    if new is None or runs is None or new[:2] == runs[:2]:
        return None
    current = refreshing.view.version
    reason = f"new members get etcd {name}, and the cluster runs {current}: replace {ALL_MEMBERS} yourself"
    return Wait("upgrade", reason)


def _not_yet(refreshing: RefreshState, reason: str, hour: str) -> Wait | None:
    if is_hour(refreshing.now, hour):
        return None
    return Wait("hour", f"{reason}: {ALL_MEMBERS} are replaced on {hour} UTC")


def _unsafe_to_refresh(refreshing: RefreshState) -> Wait | None:
    """Only while all is well, nobody else changes anything, and the data are safe whatever comes."""
    if waits := busy(refreshing.stack):
        return waits
    if refreshing.healing:
        return Wait("healing", f"a member that died comes before {ALL_MEMBERS} are replaced")
    bad = labels(member for member in refreshing.view.voters if not member.health.serving)
    absent = [
        managed.name
        for managed in refreshing.own_members
        if not refreshing.view.at(managed.identity.peer_url)
    ]
    if missing := ", ".join(filter(None, (bad, *absent))):
        return Wait("unhealthy", f"{missing} must be healthy before {ALL_MEMBERS} are replaced")
    if blocked := alarm(refreshing.view) or pending_learner(refreshing.view):
        return Wait("cluster", blocked.reason)
    if refreshing.snapshot_used is not None and refreshing.snapshot_used > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {ALL_MEMBERS}")
    return None
