"""Decide which instances ``restart`` and ``repair`` restart next, and what a user can do instead of waiting for that.

This module does no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.urls import PEER_PORT
from etcd_resize.planning.health.assessment import AssessedMember, Assessment, Quorum, Role, join_names
from etcd_resize.planning.health.startup import (
    PendingStart,
    compute_start_allowance,
    estimate_data_bytes,
    is_starting,
    may_work_unseen_without,
)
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

    No member that serves restarts during an update, because the update may be about to remove another one.
    """
    if refusal := _find_restart_refusal(assessment, names):
        return refusal

    members = list(filter(None, map(assessment.find_member, names)))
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
        if member.would_lose_data_in_restart:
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
    at a time, with a warning that the user must confirm. A member that is still starting, or whose files were
    deleted, is left alone.
    """
    silent = [
        member
        for member in assessment.members
        if member.instance
        and not is_starting(assessment, member)
        and not member.would_lose_data_in_restart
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


def describe_restart_without_wait(assessment: Assessment, member: AssessedMember) -> str:
    """Return how to restart a member without waiting for another one, or an empty string if that would be refused."""
    if isinstance(plan_next_restart(assessment, [member.name]), RestartRefusal):
        return ""
    command = format_command("etcd-resize", "restart", member.name)
    return f"If clients cannot write, you can go on without waiting and without losing data: run {command}"


def explain_wait_for_quorum(
    assessment: Assessment,
    pending: PendingStart,
    excluded_addresses: Collection[str] = (),
    given_up: Collection[str] = (),
    other_options: Sequence[str] = (),
) -> Iterator[str]:
    """Yield what may follow a wait for starting members without a quorum, and how to end that wait.

    The sentences have no final period. A repair will not restart the members at ``excluded_addresses``, and
    ``given_up`` has the names that the user has passed with ``--give-up``. The advice keeps ``other_options``.
    """
    silent = [voter for voter in assessment.voters if voter.may_vote and not voter.is_responding]
    if any(voter.address not in excluded_addresses for voter in silent):
        minutes = math.ceil(compute_start_allowance(estimate_data_bytes(assessment.report)) / 60)
        yield (
            f"If the quorum does not return, {REPAIR_COMMAND} may then restart the silent members, and wait up to"
            f" {minutes} min again for each"
        )

    if len(assessment.voters) > 1:
        yield (
            "A restarted etcd also stays silent until it has a quorum, so members that cannot reach each other at port"
            f" {PEER_PORT} look the same"
        )

    batch = plan_revival(assessment, {*excluded_addresses, *(member.address for member in pending.members)})
    if lossless_advice := batch and describe_restart_without_wait(assessment, batch.members[0]):
        yield lossless_advice

    if not (
        lossless_advice and any(may_work_unseen_without(assessment, member) for member in pending.members)
    ):
        names = ",".join(sorted({*given_up, *(member.name for member in pending.members)}))
        options = format_command("--give-up", names, *other_options)
        yield (
            "A rebuild without the starting members ends the wait, but loses the writes that no other member or"
            f" snapshot has. If you accept that, and clients cannot write, run {REPAIR_COMMAND} {options}"
        )
