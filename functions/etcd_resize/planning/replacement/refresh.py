"""Decide when the stack replaces members that have an old image or etcd release.

A refresh is an update that replaces all members, and changes nothing but their markers. CloudFormation resolves the
image's SSM parameter again, even though the stack parameter keeps its value
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/systems-manager-parameter-types.html).
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_resize.errors import REPLACE_ALL_COMMAND
from etcd_resize.etcd import releases
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import (
    Plan,
    ReplaceAllMembers,
    Wait,
)
from etcd_resize.model.records import ManagedMember
from etcd_resize.model.replacement import RefreshRecord
from etcd_resize.planning.replacement.self_update import (
    NO_EVIDENCE,
    REFRESH_PARAMETER,
    WAIT_FOR_KEY,
    RollbackEvidence,
    find_self_update_problem,
    plan_wait_if_members_diverged,
    plan_wait_if_stack_busy,
)
from etcd_resize.planning.rules import (
    format_member_labels,
    plan_refusal_if_alarm,
    plan_refusal_if_downgrade_enabled,
    plan_wait_if_learner_pending,
)

ALL_MEMBERS_TEXT = "all members"
_DAY_SECONDS = 86400.0
_HOUR_SECONDS = 3600.0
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
    is_key_unusable: bool = False
    """Whether the snapshots' KMS key is known to keep snapshots from being stored."""
    healing: str = ""
    """A description of what healing is doing or waiting for, or empty if there is nothing to heal."""
    divergences: tuple[Divergence, ...] = ()
    """The members that may have writes which the cluster lacks."""
    rollback: RollbackEvidence = NO_EVIDENCE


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
        plan_wait_if_members_diverged(state.divergences)
        or _plan_wait_if_operator_needed(state)
        or _plan_wait_if_outside_refresh_window(state, reason, hour)
        or _plan_wait_if_refresh_unsafe(state)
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
    return not plan_wait_if_stack_busy(state.stack) and any(
        is_newer_image(state.newest_image, managed.image, state.image_creation_times)
        or (state.release and _has_older_patch_release(managed, state.last_refresh.release))
        for managed in remaining
    )


def _has_outdated_image(state: RefreshState, managed: ManagedMember, days: int) -> bool:
    """Return whether a member's image is at least ``days`` days old, and a newer image exists.

    An image of unknown age counts as old. Its owner may have deregistered it.
    """
    age = state.now - (state.image_creation_times.get(managed.image) or 0.0)
    return (
        is_newer_image(state.newest_image, managed.image, state.image_creation_times)
        and age >= days * _DAY_SECONDS
    )


def _plan_wait_if_operator_needed(state: RefreshState) -> Wait | None:
    """Return a ``Wait`` step if an operator must act before all members can be replaced automatically.

    This is the case if the stack cannot update itself, if the newest image has been tried before, or if new members
    would get a different minor version of etcd.
    """
    if not plan_wait_if_stack_busy(state.stack) and (
        reason := find_self_update_problem(state.stack, REFRESH_PARAMETER, state.rollback)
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

    return _plan_wait_if_minor_upgrade(state)


def _plan_wait_if_minor_upgrade(state: RefreshState) -> Wait | None:
    """Return a wait step if new members would get a different minor version of etcd.

    Such an upgrade cannot be undone, so the user must decide when it happens.
    """
    parameters = state.stack.parameters
    source = parameters.get("EtcdRelease") or parameters.get("EtcdImage")
    name = releases.extract_version_from_url(source) if source else parameters.get("EtcdVersion", "").strip()
    new_version = parse_version(name)
    running_version = parse_version(state.view.version)
    if new_version is None or running_version is None or new_version[:2] == running_version[:2]:
        return None
    current = state.view.version
    reason = (
        f"new members get etcd {name}, and the cluster runs {current}: replace {ALL_MEMBERS_TEXT} yourself"
    )
    return Wait("upgrade", reason)


def _plan_wait_if_outside_refresh_window(state: RefreshState, reason: str, hour: str) -> Wait | None:
    """Return a ``Wait`` step if the current time is outside the weekly window for replacing outdated members.

    ``hour`` is the start of the window in UTC. ``reason`` explains why the members are outdated.
    """
    if is_in_refresh_window(state.now, hour):
        return None
    return Wait("hour", f"{reason}: {ALL_MEMBERS_TEXT} are replaced on {hour} UTC")


def _plan_wait_if_refresh_unsafe(state: RefreshState) -> Wait | None:
    """Return a wait step unless the cluster is healthy, the stack is idle, and a recent snapshot exists."""
    if wait_step := plan_wait_if_stack_busy(state.stack):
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
        blocked := plan_refusal_if_alarm(state.view)
        or plan_refusal_if_downgrade_enabled(state.view)
        or plan_wait_if_learner_pending(state.view)
    ):
        return Wait("cluster", blocked.reason)
    if state.snapshot_age_ratio is not None and state.snapshot_age_ratio > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {ALL_MEMBERS_TEXT}")
    return WAIT_FOR_KEY if state.is_key_unusable else None
