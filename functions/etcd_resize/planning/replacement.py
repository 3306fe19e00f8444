"""Decide when the stack replaces members automatically, and which members an update replaces.

The nested stack of each member has a replacement marker, ``blue`` or ``green``, and replaces the member when the
marker changes. Users request a replacement by changing ``Members`` or ``Replace1`` to ``Replace7``. The stack
requests one by setting a new ``AutomaticReplacement``. Because these are separate parameters, a deployment with the
values from a user's parameter file does not undo an automatic replacement.

To heal a dead member, its instance is first started or rebooted once, because it still has the data. If that does
not help in time, the stack updates itself to replace the member, with the checks and the rollback of any other
update. Healing requires a quorum without the dead member. It never moves a member to another availability zone, and
it waits while the member's zone is known to have failed, because the update would fail and delay the user's move.

A refresh is an update that replaces all members, and changes nothing but their markers. CloudFormation resolves the
image's SSM parameter again, even though the stack parameter keeps its value
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/systems-manager-parameter-types.html).

This module does no I/O.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.errors import REPLACE_ALL_COMMAND, Problem
from etcd_resize.etcd import releases
from etcd_resize.model.instances import TERMINATED, Ec2Status
from etcd_resize.model.membership import ClusterView, DesiredMember
from etcd_resize.model.plan import (
    Plan,
    RebootInstance,
    ReplaceAllMembers,
    ReplaceMember,
    StartInstance,
    Step,
    Wait,
)
from etcd_resize.model.records import (
    AUTOMATIC_REPLACEMENT_PARAMETER,
    MEMBER_NUMBERS,
    AutomaticReplacement,
    ManagedMember,
    Outage,
    Outages,
    RefreshRecord,
    ReplacementMarkers,
    StackDescription,
)
from etcd_resize.planning.rules import (
    format_member_labels,
    judge_restart,
    refuse_if_alarm,
    refuse_if_downgrade_enabled,
    wait_if_learner_pending,
    wait_if_no_quorum,
)
from etcd_resize.planning.safety import (
    Risk,
)

OPPOSITE_MARKER = {"blue": "green", "green": "blue"}


def compute_next_markers(
    previous: ReplacementMarkers, parameters: tuple[str, ...], automatic: AutomaticReplacement
) -> ReplacementMarkers:
    """Compute the members' blue/green markers after a stack update. Flipping a marker replaces the member.

    A member's marker is flipped if its entry in ``parameters`` has changed, or if ``automatic`` includes the
    member. ``automatic`` counts only if its sequence number is higher than that of all earlier automatic
    replacements.
    """
    replaced = {
        number for number in MEMBER_NUMBERS if parameters[number - 1] != previous.parameter_values[number - 1]
    }
    if automatic.number > previous.last_automatic_number:
        replaced |= {*(automatic.members or MEMBER_NUMBERS)}
    current = tuple(
        OPPOSITE_MARKER[marker] if number in replaced else marker
        for number, marker in enumerate(previous.current, 1)
    )
    return ReplacementMarkers(current, parameters, max(previous.last_automatic_number, automatic.number))


def build_replacement_parameter(
    parameters: Mapping[str, str], markers: ReplacementMarkers, members: Iterable[int] = ()
) -> dict[str, str]:
    """Build a new value for the stack parameter ``AutomaticReplacement``, which triggers a replacement.

    Return a mapping from the parameter's name to the value. ``members`` contains the numbers of the members to
    replace, or is empty to replace all members.

    ``parameters`` and ``markers`` are the stack's current values. Both are needed because the markers have the
    higher sequence number after a rollback, or after a deployment with old parameters.
    """
    last_number = AutomaticReplacement.parse(parameters.get(AUTOMATIC_REPLACEMENT_PARAMETER, "")).number
    return {
        AUTOMATIC_REPLACEMENT_PARAMETER: str(
            AutomaticReplacement(max(last_number, markers.last_automatic_number) + 1, tuple(members))
        )
    }


def compute_initial_markers(
    parameters: tuple[str, ...], automatic: AutomaticReplacement, existing: Mapping[int, str]
) -> ReplacementMarkers:
    """Compute the members' blue/green replacement markers for a stack that has not stored any yet.

    ``existing`` maps the number of each existing member to its marker. These members keep their markers, so that
    none of them is replaced. The other members get the markers that releases before 0.5 derived from the
    parameters.
    """
    current = tuple(
        existing.get(number, "blue" if len({*values.split()}) == 1 else "green")
        for number, values in enumerate(parameters, 1)
    )
    return ReplacementMarkers(current, parameters, automatic.number)


def roll_back_markers(latest: ReplacementMarkers, previous: ReplacementMarkers) -> ReplacementMarkers:
    """Return the members' blue/green replacement markers from before a stack update that is rolled back.

    The highest sequence number is kept, so that the update's automatic replacement is not treated as new again.
    """
    return ReplacementMarkers(
        previous.current,
        previous.parameter_values,
        max(latest.last_automatic_number, previous.last_automatic_number),
    )


def format_replace_one_output(parameters: tuple[str, ...], size: int) -> str:
    """Format the stack output ``ReplaceOne``, such as ``Replace1=green Replace2=green``.

    Each entry is the parameter assignment with which a user can replace one member.
    """
    flipped = (OPPOSITE_MARKER[values.split()[1]] for values in parameters[:size])
    return " ".join(f"Replace{number}={marker}" for number, marker in enumerate(flipped, 1))


def format_replace_all_output(parameters: tuple[str, ...], size: int) -> str:
    """Format the stack output ``ReplaceAll``, such as ``Members=green``.

    The output is the parameter assignment with which a user can replace all members.
    """
    flipped = [OPPOSITE_MARKER[values.split()[0]] for values in parameters]
    return "Members=" + (flipped[0] if len({*flipped[:size]}) == 1 else ",".join(flipped))


HEALING_GRACE_SECONDS = 120.0
"""How long a member must be unhealthy before healing starts. This is longer than an election or a restart of etcd
takes."""
MAX_OBSERVATION_GAP_SECONDS = 300.0
"""If the cluster has not been observed for this long, earlier outages are discarded, because the members may have
recovered in between."""
CAPACITY_RETRY_SECONDS = 300.0
"""How long healing waits before it repeats a start for which EC2 had no capacity."""
FAILED_ZONE_CAUSE = "zone"
"""The cause of a wait for a zone that has an outage or no capacity."""
STABLE_STACK_STATUSES = ("CREATE_COMPLETE", "UPDATE_COMPLETE", "IMPORT_COMPLETE")
"""The statuses of a stack whose last operation has succeeded."""


@dataclass(frozen=True)
class HealingState:
    """The input of ``plan_healing``, as observed at one point in time."""

    now: float
    view: ClusterView
    managed_members: tuple[DesiredMember, ...]
    """The members of this stack."""
    instances: Mapping[str, Ec2Status]
    """EC2's status of each instance, by instance ID."""
    outages: Mapping[str, Outage]
    """The outage of each member that is down, by instance ID."""
    stack: StackDescription
    snapshot_age_ratio: float | None = None
    """The age of the newest snapshot divided by the maximum age, so that a value above 1 means too old. It is None
    if there is no maximum."""
    failed_zones: frozenset[str] = frozenset()
    """The availability zones that EC2 is known to report as impaired or unavailable."""

    def lacks_capacity(self, desired: DesiredMember) -> bool:
        """Return whether a member's instance is still stopped, because EC2 had no capacity to start it."""
        outage = self.outages.get(desired.instance)
        return bool(outage and outage.no_capacity_at) and self.instances[desired.instance].state == "stopped"


def format_healing_token_prefix(member: str) -> str:
    """Return the prefix of the ``ClientRequestToken`` of a stack update that replaces this dead member."""
    return f"heal-{member}-"


def compute_current_outages(
    now: float, view: ClusterView, members: Iterable[DesiredMember], previous: Outages
) -> Outages:
    """Return an outage record for each member that is unhealthy now.

    An ongoing outage keeps its record from ``previous``, unless that observation is too old. ``previous`` is
    returned unchanged while it is impossible to tell which members are down.
    """
    if _wait_if_health_uncertain(view):
        return previous
    known_outages = (
        {outage.instance: outage for outage in previous.members}
        if now - previous.observed_at < MAX_OBSERVATION_GAP_SECONDS
        else {}
    )
    down = [
        desired.instance
        for desired in members
        if (member := view.find_member_by_url(desired.identity.peer_url)) and not member.health.serving
    ]
    return (
        Outages(tuple(known_outages.get(instance, Outage(instance, now)) for instance in down), now)
        if down
        else Outages()
    )


def plan_healing(healing: HealingState, replace_after_seconds: float) -> Plan:
    """Plan to restart or replace the instances of unhealthy members.

    An instance that AWS has scheduled to be stopped is also replaced. The plan is empty if no member is affected.
    ``replace_after_seconds`` is how long a member must be down before it is replaced.
    """
    goal = "heal the cluster"
    uncertainty = _wait_if_health_uncertain(healing.view)
    members = [
        managed
        for managed in healing.managed_members
        if healing.view.find_member_by_url(managed.identity.peer_url)
    ]
    down = [member for member in members if member.instance in healing.outages]
    affected = down or [
        member for member in members if healing.instances[member.instance].scheduled_stop_date
    ]
    if not (affected or uncertainty):
        return Plan(goal)
    if healing.stack.status.endswith("_IN_PROGRESS"):
        return Plan(goal, (Wait("busy", f"the stack is being changed ({healing.stack.status})"),))
    if uncertainty:
        return Plan(goal, (uncertainty,))
    restarts = tuple(step for desired in down if (step := _plan_instance_restart(healing, desired)))
    return Plan(goal, restarts or (_plan_member_replacement(healing, affected[0], replace_after_seconds),))


HEAL_AFTER_MINUTES_CHOICES = (5, 10, 15, 20, 30, 45, 60, 120, 240, 480, 1440)
"""The values that the template accepts for HealAfterMinutes, in addition to 0."""
MAX_REFRESH_DAYS = 365


def find_self_update_problem(
    stack: StackDescription, parameter_name: str = "HealAfterMinutes"
) -> Problem | None:
    """Return the problem that prevents this stack from updating itself to replace members, or None.

    ``parameter_name`` is the parameter that enables the automatic replacement. The suggested command sets that
    parameter to its next allowed value, because an update must change something, and this change affects no member.
    """
    value = int(stack.parameters.get(parameter_name, "0"))
    allowed_values = (
        range(1, MAX_REFRESH_DAYS + 1) if parameter_name == REFRESH_PARAMETER else HEAL_AFTER_MINUTES_CHOICES
    )
    next_value = next((candidate for candidate in allowed_values if candidate > value), allowed_values[-2])
    update_command = f"etcd-resize deploy {parameter_name}={next_value}"
    consequence = "so no member is replaced automatically"
    if stack.parent:
        return Problem(
            "stack", f"the stack is nested in another one, {consequence}", f"set {parameter_name}=0"
        )
    if not stack.role:
        remedy = f"run etcd-resize role, then change {parameter_name} with etcd-resize deploy"
        return Problem(
            "stack",
            f"the stack has no service role, {consequence}",
            remedy,
            f"etcd-resize role && {update_command}",
        )
    if stack.status not in STABLE_STACK_STATUSES and not stack.status.endswith("_IN_PROGRESS"):
        text = f"the last update of the stack failed ({stack.status}), {consequence} until an update succeeds"
        return Problem(
            "stack", text, f"correct its cause and repeat it, or change only {parameter_name}", update_command
        )
    return None


def _wait_if_health_uncertain(view: ClusterView) -> Wait | None:
    """Return a ``Wait`` step if it is impossible to tell which members are down, or otherwise None.

    A member that does not respond to the Lambda function may still be reachable for all other members. The function
    therefore requires responses from the leader and from enough of its followers to form a quorum, which proves
    that the cluster needs no other member.
    """
    leader = view.leader
    if leader and leader.health.serving:
        others = [
            voter for voter in view.voters if not (voter.health.serving and voter.health.leader == leader.id)
        ]
        if judge_restart(view, *others).risk == Risk.NONE:
            return None
    reason = (
        "the function does not reach the leader and a majority of the members, so it cannot tell which ones are down:"
        " check the network"
    )
    return wait_if_no_quorum(view) or Wait("unclear", reason)


def _plan_instance_restart(healing: HealingState, desired: DesiredMember) -> Step | None:
    """Return the step that starts or reboots the instance of an unhealthy member.

    Return None during the grace period, after one attempt in the same outage, or if the instance is neither stopped
    nor running. A start for which EC2 had no capacity does not count as an attempt.
    """
    outage, state = healing.outages[desired.instance], healing.instances[desired.instance].state
    if healing.lacks_capacity(desired):
        return (
            StartInstance(desired) if healing.now - outage.no_capacity_at >= CAPACITY_RETRY_SECONDS else None
        )
    if outage.restart_attempted or healing.now - outage.started_at < HEALING_GRACE_SECONDS:
        return None
    if state == "stopped":
        return StartInstance(desired)
    return RebootInstance(desired) if state == "running" else None


def _plan_member_replacement(
    healing: HealingState, desired: DesiredMember, replace_after_seconds: float
) -> Step:
    """Return the step that replaces the member, or a wait step that explains why it cannot be replaced yet."""
    return (
        _wait_if_zone_failed(healing, desired)
        or _wait_if_replacement_unsafe(healing.view, desired)
        or _wait_if_outage_too_short(healing, desired, replace_after_seconds)
        or _wait_if_stack_blocked_or_snapshot_stale(healing, desired)
        or ReplaceMember(desired)
    )


def _wait_if_zone_failed(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if the member's zone has an outage or no capacity, so that a launch would fail there."""
    zone = healing.instances[desired.instance].zone
    if zone in healing.failed_zones:
        cause = f"AWS reports that the zone {zone} has failed"
    elif healing.lacks_capacity(desired):
        cause = f"EC2 has no capacity in the zone {zone}"
    else:
        return None
    reason = (
        f"{cause}, so {desired.name} is not replaced there: move it with etcd-resize replace --zone, or wait"
    )
    return Wait(FAILED_ZONE_CAUSE, reason)


def _wait_if_replacement_unsafe(view: ClusterView, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if another voter is unhealthy, an alarm is active, or a learner exists.

    Members are replaced one at a time, so ``desired`` must be the only member with a problem.
    """
    affected_member, name = view.find_member_by_url(desired.identity.peer_url), desired.name
    if other_unhealthy := [
        member for member in view.voters if member != affected_member and not member.health.serving
    ]:
        labels = format_member_labels(other_unhealthy)
        reason = f"{labels} must be healthy before {name} is replaced: start it, or replace both yourself"
        return Wait("others", reason)
    blocked = refuse_if_alarm(view) or refuse_if_downgrade_enabled(view) or wait_if_learner_pending(view)
    return Wait("cluster", blocked.reason) if blocked else None


def _wait_if_outage_too_short(
    healing: HealingState, desired: DesiredMember, replace_after_seconds: float
) -> Wait | None:
    """Return a ``Wait`` step if the member has been unhealthy for less than ``replace_after_seconds``.

    Return None if the member's instance has been terminated. Also return None for a healthy member, which is
    replaced because AWS will stop its instance.
    """
    outage = healing.outages.get(desired.instance)
    if (
        not outage
        or healing.instances[desired.instance].state == TERMINATED
        or healing.now - outage.started_at >= replace_after_seconds
    ):
        return None
    description = (
        f"{desired.name} has not been healthy for {(healing.now - outage.started_at) // 60:.0f} minutes"
    )
    return Wait("outage", f"{description}, and is replaced after {replace_after_seconds / 60:g}")


def _wait_if_stack_blocked_or_snapshot_stale(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if the stack cannot update itself, or if the newest snapshot is too old."""
    if reason := find_self_update_problem(healing.stack):
        return Wait("stack", str(reason))
    if healing.snapshot_age_ratio is not None and healing.snapshot_age_ratio > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {desired.name}")
    return None


REFRESH_PARAMETER = "RefreshDays"
"""The stack parameter that enables the automatic refresh of all members."""
ALL_MEMBERS_TEXT = "all members"
_DAY_SECONDS, _HOUR_SECONDS = 86400.0, 3600.0
_UPDATE_START_TIMEOUT_SECONDS = 60.0
"""After this time, a recorded refresh has either started its update or never will, because the invocation that
recorded it has ended."""
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")


@dataclass(frozen=True)
class RefreshState:
    """The input of ``plan_refresh``, as observed at one point in time."""

    now: float
    view: ClusterView
    managed_members: tuple[ManagedMember, ...]
    """The members of this stack."""
    newest_image: str
    """The image that new members get."""
    image_creation_times: Mapping[str, float | None]
    """The creation time of ``newest_image`` and of each member's image, or None if the owner has deregistered the
    image."""
    stack: StackDescription
    last_refresh: RefreshRecord
    """The last attempt to replace all members."""
    release: str = ""
    """The etcd release that new members get, or empty if the settings pin the release."""
    snapshot_age_ratio: float | None = None
    """The age of the newest snapshot divided by the maximum age, so that a value above 1 means too old. It is None
    if there is no maximum."""
    healing: str = ""
    """A description of what healing is doing or waiting for, or empty if there is nothing to heal."""


def is_in_refresh_window(now: float, hour: str) -> bool:
    """Return whether ``now`` falls within the weekly one-hour window for replacing outdated members.

    ``hour`` is the start of the window in UTC, such as ``Tue-03:00`` or ``Tuesday-3``.
    """
    day, number = re.findall(r"[a-z]+|[0-9]+", hour.lower())[:2]
    utc_time = time.gmtime(now)
    return (utc_time.tm_wday, utc_time.tm_hour) == (_WEEKDAYS.index(day[:3]), int(number))


def is_newer_image(image: str, other_image: str, creation_times: Mapping[str, float | None]) -> bool:
    """Return whether ``image`` was created after ``other_image``. A deregistered image is older than any other."""
    return (creation_times.get(image) or 0.0) > (creation_times.get(other_image) or 0.0)


def has_refresh_failed(state: RefreshState) -> bool:
    """Return whether the last attempt to replace all members automatically has failed.

    An attempt has failed if it has ended, and some of the outdated members still exist.
    """
    return (
        state.now - state.last_refresh.started_at > _UPDATE_START_TIMEOUT_SECONDS
        and _has_refresh_left_outdated_members(state)
    )


def build_refresh_record(state: RefreshState) -> RefreshRecord:
    """Build the record of a new attempt to replace all members automatically.

    The caller must store the record before it starts the stack update.
    """
    failed_images = (
        (*state.last_refresh.failed_images, state.last_refresh.image)
        if _has_refresh_left_outdated_members(state)
        else state.last_refresh.failed_images
    )
    return RefreshRecord(
        state.newest_image,
        state.now,
        tuple(managed.instance for managed in state.managed_members),
        failed_images,
        state.release,
    )


def plan_refresh(state: RefreshState, days: int, hour: str) -> Plan:
    """Plan the replacement of all members if a newer image or a newer etcd patch release is available.

    A newer image counts only once a member's image is at least ``days`` days old, and not if a successful refresh
    started within that period. A newer patch release always counts, because it may fix a vulnerability. ``hour`` is
    the hour of the week in which the refresh starts.
    """
    goal = "replace all members that have an old image or an old patch release of etcd"
    with_old_image = [
        managed.name for managed in state.managed_members if _has_outdated_image(state, managed, days)
    ]
    # Allow one hour of slack, because the last refresh may have started late in its window.
    is_recent = state.now - state.last_refresh.started_at < days * _DAY_SECONDS - _HOUR_SECONDS
    if with_old_image and (not is_recent or _has_refresh_left_outdated_members(state)):
        reason = f"the image of {', '.join(with_old_image)} is more than {days} days old"
    elif with_old_etcd := [
        managed.name for managed in state.managed_members if _has_older_patch_release(managed, state.release)
    ]:
        reason = f"etcd {state.release} is newer than that of {', '.join(with_old_etcd)}"
    else:
        return Plan(goal)
    wait_step = (
        _wait_if_operator_needed(state)
        or _wait_if_outside_refresh_window(state, reason, hour)
        or _wait_if_refresh_unsafe(state)
    )
    return Plan(goal, (wait_step or ReplaceAllMembers(state.newest_image),))


def _has_older_patch_release(managed: ManagedMember, release: str) -> bool:
    """Return whether the member was launched with an earlier etcd patch release than ``release``.

    The result is false if the minor versions differ.
    """
    return bool(releases.find_newer_patch_release(managed.launch_settings.get("EtcdVersion", ""), [release]))


def _has_refresh_left_outdated_members(state: RefreshState) -> bool:
    """Return whether the last automatic replacement of all members has left any outdated member in place.

    The result is false while a stack operation is in progress. It is true if the replacement has been recorded, but
    its stack update has not started yet.
    """
    remaining = [
        managed for managed in state.managed_members if managed.instance in state.last_refresh.instances
    ]
    return not wait_if_stack_busy(state.stack) and any(
        is_newer_image(state.newest_image, managed.image, state.image_creation_times)
        or (state.release and _has_older_patch_release(managed, state.last_refresh.release))
        for managed in remaining
    )


def wait_if_stack_busy(stack: StackDescription) -> Wait | None:
    """Return a wait step if an operation on the stack is in progress."""
    if not stack.status.endswith("_IN_PROGRESS"):
        return None
    return Wait("busy", f"the stack is being changed ({stack.status})")


def _has_outdated_image(state: RefreshState, managed: ManagedMember, days: int) -> bool:
    """Return whether a member's image is at least ``days`` days old, and a newer image exists.

    An image of unknown age counts as old. Either its owner has deregistered it, or an older release has created the
    member.
    """
    age = state.now - (state.image_creation_times.get(managed.image) or 0.0)
    return (
        is_newer_image(state.newest_image, managed.image, state.image_creation_times)
        and age >= days * _DAY_SECONDS
    )


def _wait_if_operator_needed(state: RefreshState) -> Wait | None:
    """Return a ``Wait`` step if an operator must act before all members can be replaced automatically.

    This is the case if the stack cannot update itself, if the newest image has been tried before, or if new members
    would get a different minor version of etcd.
    """
    if not wait_if_stack_busy(state.stack) and (
        reason := find_self_update_problem(state.stack, REFRESH_PARAMETER)
    ):
        return Wait("stack", str(reason))
    last = state.last_refresh
    is_new_release = state.release not in {"", last.release} and not _has_refresh_left_outdated_members(state)
    if state.newest_image in last.failed_images or (state.newest_image == last.image and not is_new_release):
        return Wait(
            "tried",
            f"the members were to get the image {state.newest_image} before, so the stack does not try it again:"
            " replace them yourself, stay on the old image (docs/guides/replacing.md), or wait for a newer one",
            command=REPLACE_ALL_COMMAND,
        )
    return _wait_if_minor_upgrade(state)


def _wait_if_minor_upgrade(state: RefreshState) -> Wait | None:
    """Return a wait step if new members would get a different minor version of etcd.

    Such an upgrade cannot be undone, so the user must decide when it happens.
    """
    parameters = state.stack.parameters
    source = parameters.get("EtcdRelease") or parameters.get("EtcdImage")
    name = releases.extract_version_from_url(source) if source else parameters.get("EtcdVersion", "").strip()
    new_version, running_version = releases.parse_version(name), releases.parse_version(state.view.version)
    if new_version is None or running_version is None or new_version[:2] == running_version[:2]:
        return None
    current = state.view.version
    reason = (
        f"new members get etcd {name}, and the cluster runs {current}: replace {ALL_MEMBERS_TEXT} yourself"
    )
    return Wait("upgrade", reason)


def _wait_if_outside_refresh_window(state: RefreshState, reason: str, hour: str) -> Wait | None:
    """Return a ``Wait`` step if the current time is outside the weekly window for replacing outdated members.

    ``hour`` is the start of the window in UTC. ``reason`` explains why the members are outdated.
    """
    if is_in_refresh_window(state.now, hour):
        return None
    return Wait("hour", f"{reason}: {ALL_MEMBERS_TEXT} are replaced on {hour} UTC")


def _wait_if_refresh_unsafe(state: RefreshState) -> Wait | None:
    """Return a wait step unless the cluster is healthy, the stack is idle, and a recent snapshot exists."""
    if wait_step := wait_if_stack_busy(state.stack):
        return wait_step
    if state.healing:
        return Wait("healing", f"a failed member must be healed before {ALL_MEMBERS_TEXT} are replaced")
    unhealthy_labels = format_member_labels(
        member for member in state.view.voters if not member.health.serving
    )
    absent = [
        managed.name
        for managed in state.managed_members
        if not state.view.find_member_by_url(managed.identity.peer_url)
    ]
    if missing := ", ".join(filter(None, (unhealthy_labels, *absent))):
        return Wait("unhealthy", f"{missing} must be healthy before {ALL_MEMBERS_TEXT} are replaced")
    if (
        blocked := refuse_if_alarm(state.view)
        or refuse_if_downgrade_enabled(state.view)
        or wait_if_learner_pending(state.view)
    ):
        return Wait("cluster", blocked.reason)
    if state.snapshot_age_ratio is not None and state.snapshot_age_ratio > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {ALL_MEMBERS_TEXT}")
    return None
