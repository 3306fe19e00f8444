"""Decide which instances ``restart`` and ``repair`` restart next. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.stack_status import StackStatus
from etcd_resize.model.text import format_command
from etcd_resize.planning.health.assessment import AssessedMember, Assessment, Quorum, Role, join_names
from etcd_resize.planning.health.startup import is_starting
from etcd_resize.planning.safety import Risk, judge_stop


@dataclass(frozen=True)
class RestartBatch:
    """Restart these members together."""

    members: Sequence[AssessedMember]
    warning: str = ""
    """The sentences about the effect on clients, if they may notice the restart."""


@dataclass(frozen=True)
class RestartRefusal:
    """Restart no member."""

    reason: str
    """The message for the user, which includes the remedy."""
    may_be_transient: bool = False
    """Whether the reason can disappear within seconds, as it does while a restarted member reconnects."""


def plan_next_restart(
    assessment: Assessment, names: Sequence[str], stack_status: StackStatus = StackStatus.UNKNOWN
) -> RestartBatch | RestartRefusal:
    """Decide which of the named members restart next, or refuse the restart.

    Members that do not serve go first, and together if that is safe, because a quorum may need all of them. The others
    follow one at a time. The caller must assess the cluster again before it plans the next batch.

    No member that serves restarts during an update, because the stacks of release 0.8 remove members without the lock.
    """
    if refusal := _find_restart_refusal(assessment, names):
        return refusal
    members = [*filter(None, map(assessment.find_member, names))]
    unhealthy = [member for member in members if not member.is_serving]
    for batch in (unhealthy, [member for member in unhealthy if not member.may_vote]):
        if batch and judge_stop(assessment, batch).risk == Risk.NONE:
            return RestartBatch(batch)
    member = min(unhealthy or members[:1], key=lambda member: judge_stop(assessment, [member]).risk)
    if (verdict := judge_stop(assessment, [member])).is_unsafe:
        return RestartRefusal(str(verdict), may_be_transient=True)
    if member.is_serving and stack_status.may_change_members:
        return RestartRefusal(
            f"the stack is being changed, which may rely on {member.name}: run this again when etcd-resize status"
            " shows that the update has finished"
        )
    return RestartBatch([member], verdict.reason)


def _find_restart_refusal(assessment: Assessment, names: Sequence[str]) -> RestartRefusal | None:
    """Return a refusal if the members' health cannot be checked, or if one of them is not part of the cluster."""
    if assessment.report.is_login_rejected:
        return RestartRefusal("; ".join(assessment.report.problems))
    for name in names:
        member = assessment.find_member(name)
        if assessment.report.has_quorum and (member is None or member.role == Role.ABSENT):
            # A removed member's data could form a second cluster.
            command = format_command("replace", name) if member and member.is_wanted else "status"
            return RestartRefusal(f"{name}: no longer a member of the cluster. Run etcd-resize {command}")
        if member is None or (member.instance and member.instance.is_terminated):
            return RestartRefusal(f"{name} has no instance: {CHECK_STATUS_REMEDY}")
        if member.figures.deleted_files:
            return RestartRefusal(
                f"{name}: its files were deleted, so a restart would lose its data. Run etcd-resize status"
            )
        if member.is_abandoned:
            return RestartRefusal(
                f"{name}: left behind by a repair or restore, so a restart could bring the old cluster back."
                f" Restart only the other members, or run {REPAIR_COMMAND}"
            )
    return None


def plan_revival(assessment: Assessment, excluded_addresses: Collection[str]) -> RestartBatch | None:
    """Decide which silent members a repair restarts next to bring the quorum back. Return None if none is left.

    While the quorum is unknown, the cluster may be working. Stopped instances then go first. Running ones follow one
    at a time, with a warning that the user must confirm. A member that is still starting is left alone.
    """
    silent = [
        member
        for member in assessment.members
        if member.instance
        and not is_starting(assessment, member)
        and not (member.is_abandoned or (member.role == Role.ABSENT and assessment.report.has_quorum))
        and not (
            member.is_responding or member.instance.is_terminated or member.address in excluded_addresses
        )
    ]
    if not silent or assessment.report.is_login_rejected:
        return None
    if assessment.quorum != Quorum.UNKNOWN:
        return RestartBatch(silent) if judge_stop(assessment, silent).risk == Risk.NONE else None
    if stopped := [member for member in silent if member.instance and member.instance.is_stopped]:
        return RestartBatch(stopped)
    warning = (
        f"The stack's functions cannot see {join_names(silent)}, so the quorum is unknown. If clients can still write,"
        " stop here, and run etcd-resize status, which says what to check. Otherwise, these members restart one at a"
        " time."
    )
    if any(judge_stop(assessment, [member]).risk >= Risk.INTERRUPTION for member in silent):
        warning += " Clients cannot write meanwhile, because no vote can be spared."
    return RestartBatch([min(silent, key=lambda member: member.may_vote)], warning)
