"""Decide which member builds the new data of a restore while etcd still serves.

Staging only saves time. It changes neither the stored state nor a member's data, and a member without matching staged
data builds it after the stop.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_resize.errors import Refused
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import STAGING_FAILED, STAGING_READY, InstanceStatus, StagingResult
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery.plans import SurvivingMembers
from etcd_resize.planning.recovery.survivors import (
    indicates_damaged_data,
    indicates_host_problem,
    is_current_cluster,
)

SECONDS_AFTER_STAGING = 600.0
"""How much of an invocation's time the staging leaves for the stop and for the final snapshot."""
MAX_STAGED_BYTES = 4 * 1024**3
"""With a larger snapshot or database, the staging or the final snapshot might not fit into its share of the time."""
FREE_SPACE_MARGIN_BYTES = 1024**3
"""The space that the staging leaves for the write-ahead logs and the system's logs."""
REVISION_ALLOWANCE = 10_000_000
"""How many revisions clients can write between the staging and the stop without invalidating the staged data."""


@dataclass(frozen=True)
class StagingProgress:
    """What the current invocation has staged, or has tried to stage."""

    member: DesiredMember | None = None
    """The member that has the staged data, or None if no member has."""
    revision: int = 0
    """The revision at which the staged data starts."""
    failed_members: tuple[DesiredMember, ...] = ()
    is_finished: bool = False


def choose_staging_member(
    state: State,
    view: ClusterView | None,
    survivors: SurvivingMembers,
    snapshot: RestoreSnapshot,
    progress: StagingProgress,
) -> DesiredMember | None:
    """Return the member that should stage the snapshot next, or None if the restore continues without that.

    Staging loads a member's disk, so the cluster must be completely healthy. The leader is chosen only if there is no
    follower, or if all followers have failed.
    """
    if progress.is_finished or state.recovery.unfinished:
        return None
    if not (view and is_current_cluster(state, view)):
        return None
    if not all(member.health.serving for member in view.members):
        return None
    if any(managed not in survivors.responding_members for managed in survivors.members):
        return None
    if max(snapshot.size, *(member.health.db_size for member in view.members)) > MAX_STAGED_BYTES:
        return None

    remaining = [managed for managed in survivors.members if managed.desired not in progress.failed_members]
    followers = [
        managed for managed in remaining if view.find_member_by_url(managed.identity.peer_url) != view.leader
    ]
    candidates = (
        managed.desired
        for managed in followers or remaining
        if _can_stage(survivors.get_instance_status(managed), snapshot, managed.quota)
    )
    return next(candidates, None)


def _can_stage(status: InstanceStatus, snapshot: RestoreSnapshot, quota: int) -> bool:
    """Return whether the instance's disk is known to have room for the download and for the new data.

    etcd keeps room for one more quota, in which its database can grow, or receive a copy from the leader.
    """
    required_bytes = 2 * snapshot.size + quota + FREE_SPACE_MARGIN_BYTES
    return (status.disk_free_bytes or 0) >= required_bytes


def compute_staged_revision(state: State, view: ClusterView | None, snapshot: RestoreSnapshot) -> int:
    """Return the revision at which the staged data starts.

    The live revision comes from etcd, because the file of a running database cannot be read reliably. If the stopped
    members turn out to need a higher revision, the staged data does not match, and is built again.
    """
    live_revisions = (member.health.revision for member in (view.members if view else ()))
    return (
        max(state.recovery.revision, snapshot.revision, *live_revisions) + REVISION_BUMP + REVISION_ALLOWANCE
    )


def record_staging_result(
    progress: StagingProgress, member: DesiredMember, revision: int, result: StagingResult, member_count: int
) -> StagingProgress:
    """Return the progress after a member's attempt, or raise Refused if no member could restore the snapshot.

    A problem of the instance ends the staging, because it may not occur once etcd has stopped. After any other error,
    the next member tries, which shows whether the snapshot is at fault.
    """
    if result.state == STAGING_READY:
        return replace(progress, member=member, revision=revision, is_finished=True)

    progress = replace(progress, failed_members=(*progress.failed_members, member))
    if result.state != STAGING_FAILED or indicates_host_problem(result.problem):
        return replace(progress, is_finished=True)

    if indicates_damaged_data(result.problem):
        raise Refused(
            f"{member.name} has found the snapshot damaged: {result.problem}",
            "choose another snapshot with etcd-resize snapshot --list",
        )
    if len(progress.failed_members) == member_count:
        raise Refused(
            f"no member can download and unpack the snapshot, and {member.name} reports: {result.problem}",
            "check that the members' subnets can read the bucket, or choose another snapshot",
        )
    return progress
