"""Say what a deletion will lose, before the user confirms it. These warnings never refuse a deletion."""

from __future__ import annotations

import time
from collections.abc import Iterator

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.deletion.deletion_plan import DeletionPlan, list_comparable_members
from etcd_resize.planning.health.assessment import Assessment, Condition, Role, join_names
from etcd_resize.planning.safety import Risk, judge_stop
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion import saved_data, unsaved_data
from etcd_resize_cli.deletion.forecast import DeletionForecast


def describe_losses(
    account: Account, stack: Stack, forecast: DeletionForecast, *, force: bool
) -> Iterator[str]:
    """Yield the lines that say which data is saved, which is lost, and what becomes of the cluster's other members.

    With ``force``, the instances go whatever the functions do, so nothing that they are expected to do counts.
    """
    assessment = forecast.assessment
    relies_on_functions = forecast.is_followed and not force
    plan = forecast.plan if relies_on_functions else DeletionPlan()
    if force or stack.was_created:
        saves_newest_data = (
            plan.source or plan.uploads or (relies_on_functions and forecast.health.has_quorum)
        )
        if not saves_newest_data:
            yield from _describe_writes_since_newest_snapshot(account, stack, assessment)
        yield from _describe_diverged_members(account, stack, assessment, plan)

    if relies_on_functions and forecast.health.has_quorum:
        yield from _describe_remaining_cluster(assessment)
    elif stack.was_created or stack.parameters.existing_endpoints:
        yield from _describe_threat_to_other_members(account, stack, assessment)


def _describe_writes_since_newest_snapshot(
    account: Account, stack: Stack, assessment: Assessment
) -> Iterator[str]:
    """Yield the age of the newest snapshot, and the members that have later writes, or may have."""
    catalog = saved_data.read_catalog(account, stack)
    yield from saved_data.describe_newest_snapshot(catalog, stack, time.time())
    if any(member.is_own for member in assessment.members):
        newest = catalog.newest if catalog and catalog.valid else ""
        yield from _describe_newer_members(assessment, snapshot_names.extract_revision(newest))
        return
    labels = "the members"
    with denials.skip_on_error("find the instances with unsaved writes"):
        labels = ", ".join(instance.label for instance in unsaved_data.find_unsaved_instances(account, stack))
    if labels:
        yield _describe_unknown_data(labels)


def _describe_newer_members(assessment: Assessment, saved_revision: int) -> Iterator[str]:
    """Yield the stack's members whose data is newer than ``saved_revision``, which is 0 if none is known."""
    unknown = []
    for member in list_comparable_members(assessment):
        if not member.is_own or member.role == Role.ABSENT or member.condition == Condition.LOST:
            continue
        if not (revision := member.reported.revision or member.figures.database_revision):
            unknown.append(member)
        elif not saved_revision:
            yield f"Warning: {member.name} has data up to revision {revision}, which no snapshot is known to have."
        elif revision > saved_revision:
            yield (
                f"Warning: {member.name} has newer data, up to revision {revision}. The saved data has revision"
                f" {saved_revision}."
            )

    if unknown:
        yield _describe_unknown_data(join_names(unknown))


def _describe_unknown_data(names: str) -> str:
    return f"Warning: the data on {names} is unknown, and may have writes that no snapshot has."


def list_unsaved_divergences(
    account: Account, stack: Stack, assessment: Assessment
) -> list[Divergence] | None:
    """Return the members with writes that even a last snapshot of the cluster would lack, or None if unknown."""
    divergences = assessment.report.divergences
    if not (
        divergences or assessment.report.members
    ):  # The health function may not have compared the members.
        divergences = unsaved_data.read_divergences(account, stack)

    if divergences is None:
        return None
    return [divergence for divergence in divergences if not divergence.snapshot]


def _describe_diverged_members(
    account: Account, stack: Stack, assessment: Assessment, plan: DeletionPlan
) -> Iterator[str]:
    """Yield what becomes of the data of the diverged members that no snapshot has."""
    divergences = list_unsaved_divergences(account, stack, assessment)
    if divergences is None:
        yield "It is unknown whether a member has diverged from the cluster."
        return

    uploads = {upload.instance: upload.member for upload in plan.uploads if upload.is_split}
    if uploads:
        yield f"The diverged data of {', '.join(uploads.values())} is saved in a separate snapshot."
    if names := [divergence.member for divergence in divergences if divergence.instance not in uploads]:
        yield (
            f"Warning: the diverged data of {', '.join(names)} is lost. It may have writes that the cluster lacks,"
            " and no snapshot has them. To save it first, see docs/incidents/split-brain.md"
        )


def _describe_remaining_cluster(assessment: Assessment) -> Iterator[str]:
    """Yield the state of the voters that stay after the stack's members have left."""
    staying = [voter for voter in assessment.voters if not voter.is_own]
    if healthy := [voter for voter in staying if voter.is_serving]:
        yield f"The cluster keeps running on {join_names(healthy)}."
    if unhealthy := [voter for voter in staying if not voter.is_serving]:
        cost = (
            "The next failure may cost the cluster its quorum"
            if healthy
            else "They lose the cluster's quorum"
        )
        yield f"Warning: these members of other owners are not healthy: {join_names(unhealthy)}. {cost}."


def _describe_threat_to_other_members(
    account: Account, stack: Stack, assessment: Assessment
) -> Iterator[str]:
    """Yield what it costs the cluster's other members if the stack's voters are terminated without their removal."""
    if not assessment.report.members:
        state = unsaved_data.read_own_state(account, stack)
        may_be_shared = (
            stack.parameters.existing_endpoints
            or unsaved_data.had_foreign_voters(account, stack, state) is not False
        )
        has_left = not state.members if state else stack.status == StackStatus.ROLLBACK_COMPLETE
        if may_be_shared and not has_left:
            yield (
                "Warning: it is unknown whether the stack's members still vote in a cluster with other members. Unless"
                " they have been removed with etcdctl member remove, that cluster may lose its quorum."
            )
        return

    own = [voter for voter in assessment.voters if voter.is_own]
    others = join_names([voter for voter in assessment.voters if not voter.is_own])
    if not (own and others):
        if assessment.report.has_quorum:
            yield from _describe_remaining_cluster(assessment)
        return

    if not assessment.report.has_quorum:
        cost = "may be left without a quorum for good, so that their cluster must be rebuilt"
    elif judge_stop(assessment, own).risk >= Risk.INTERRUPTION:
        cost = "will lose the quorum"
    else:
        cost = "will keep the quorum, but tolerate fewer failures"

    yield (
        f"Warning: a terminated member still counts as a voter. Unless {join_names(own)} can leave first, for example"
        f" with etcdctl member remove, the other members ({others}) {cost}."
    )
