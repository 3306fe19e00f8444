"""Restart a dead member, and have the stack update itself to replace that member, or all members with old images.

The health function calls this module every minute, and ``planning.replacement`` makes the decisions.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from etcd_resize import change_log
from etcd_resize.aws import parse_busy_stack_status
from etcd_resize.cloudformation.member_spec import choose_etcd_source
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import InvalidRequest, NoCapacity, Problem, Refused, Retryable, Unavailable
from etcd_resize.gate import DisruptionGate, LockHeld
from etcd_resize.maintenance.report.document import build_document
from etcd_resize.maintenance.report.results import AutomationStatus, HealthCheck, Topic
from etcd_resize.maintenance.report.warnings import describe_scheduled_stop
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import (
    RebootInstance,
    ReplaceAllMembers,
    ReplaceMember,
    StartInstance,
    Step,
    Wait,
    WaitCause,
)
from etcd_resize.model.replacement import (
    AUTOMATIC_REPLACEMENT_PARAMETER,
    AutomaticRestart,
    Outages,
    SelfUpdate,
)
from etcd_resize.planning.change_descriptions import describe_step
from etcd_resize.planning.disruptions import find_disruption
from etcd_resize.planning.health.assessment import assess_cluster
from etcd_resize.planning.replacement.healing import (
    FAILED_ZONE_CAUSE,
    HealingState,
    compute_current_outages,
    format_healing_token_prefix,
    plan_healing,
    record_reboot_obstacles,
    record_refused_restart,
    record_restart,
    record_starting_members,
)
from etcd_resize.planning.replacement.markers import build_replacement_parameter
from etcd_resize.planning.replacement.refresh import (
    RefreshState,
    build_refresh_record,
    has_refresh_failed,
    is_in_refresh_window,
    plan_refresh,
)
from etcd_resize.planning.replacement.self_update import (
    DIVERGED_CAUSE,
    REFRESH_PARAMETER,
    RollbackEvidence,
    clear_self_update_after_success,
    find_self_update_problem,
    plan_wait_if_stack_busy,
)

logger = logging.getLogger(__name__)
HANDLED_BY_ANOTHER_RUN = Wait("another", "another health check has just handled this")


def _run_automatic_action_if_safe(
    report: HealthCheck, act: Callable[[ClusterView], AutomationStatus], *, alarm: bool
) -> AutomationStatus:
    """Run an automatic repair or replacement of members if that is safe now, and return its status.

    The action ``act`` is skipped if a recovery is unfinished, if no member responds, or if it is unknown whether
    there is a recent snapshot, or whether a silent member has diverged. If AWS refuses a call, the error is returned in
    the status and is not raised. ``alarm`` says whether such an error fires an alarm.
    """
    if report.observed.state.recovery.unfinished:
        return AutomationStatus(
            Wait("recovery", "etcd-resize repair has not finished, so nothing is done automatically")
        )
    if report.view is None:
        return AutomationStatus(Wait("nobody", "no member answers, so nothing is done automatically"))

    causes: dict[Topic, WaitCause] = {Topic.SNAPSHOT: "snapshot", Topic.HISTORY: "history"}
    for topic, cause in causes.items():
        if topic in report.observed.unknown:
            reason = f"{topic} is unknown, so nothing is done automatically"
            return AutomationStatus(Wait(cause, reason), alarm=alarm)

    try:
        return act(report.view)
    except Refused as error:
        logger.warning("nothing is done automatically: %s", error)
        if wait_step := plan_wait_if_stack_busy(StackDescription(parse_busy_stack_status(error))):
            return AutomationStatus(wait_step)
        return AutomationStatus(error.problem, (error.problem,), alarm)


def heal_dead_member(
    stack: ManagedStack, report: HealthCheck, replace_after: float | None, *, read_only: bool = False
) -> AutomationStatus:
    """Start, reboot or replace the EC2 instance of a dead member if that is due, and return the status.

    Each call takes at most one step, and records the members' outages in S3.

    ``report`` must be current. ``replace_after`` is the number of seconds after which a dead member is replaced, or
    None if it is only restarted. With ``read_only``, the step is only returned, and nothing is started or written.
    """
    services = stack.services
    prefix = stack.prefix
    may_replace = replace_after is not None

    def plan_and_heal(view: ClusterView) -> AutomationStatus:
        now = services.clock.time()
        previous = services.state_store.read_member_outages(prefix)
        deployed = services.stacks.describe(stack.name)
        desired_members = tuple(managed.desired for managed in report.observed.state.members)

        current = compute_current_outages(now, view, desired_members, previous)
        current = clear_self_update_after_success(current, deployed, now)
        if current.members:
            assessment = assess_cluster(build_document(report))
            current = record_starting_members(current, assessment, now)
            current = record_reboot_obstacles(current, assessment, now)

        healing = HealingState(
            now=now,
            view=view,
            managed_members=desired_members,
            instances={
                desired.instance: services.instances.get_state_and_scheduled_stop(desired.instance)
                for desired in desired_members
            },
            outages={outage.instance: outage for outage in current.members},
            stack=deployed,
            snapshot_age_ratio=report.snapshot_age_ratio,
            failed_zones=_try_list_failed_zones(stack) if may_replace and current.members else frozenset(),
            divergences=report.observed.comparison.divergences,
            is_key_unusable=report.observed.is_key_unusable,
            restarts=current.restarts,
            rollback=_collect_rollback_evidence(report, current),
        )

        plan = plan_healing(healing, replace_after)
        step = _choose_admitted_step(stack, view, plan.steps)
        if isinstance(step, StartInstance | RebootInstance):
            current = record_restart(current, step, now)

        # Record the step first, so that it happens only once, even if this function ends now or another invocation
        # is running.
        if (
            not read_only
            and current != previous
            and not services.state_store.write_member_outages(prefix, current)
        ):
            return AutomationStatus(HANDLED_BY_ANOTHER_RUN)

        if step and not read_only:
            logger.info("%s", plan)
            if not _start_healing_step(stack, step, healing, current):
                return AutomationStatus(HANDLED_BY_ANOTHER_RUN)

        warnings = tuple(_describe_instance_problems(healing))
        if not may_replace:
            return AutomationStatus(step, warnings)

        obstacle = find_self_update_problem(healing.stack, evidence=healing.rollback)
        is_blocked = bool(obstacle or healing.is_key_unusable) or (
            isinstance(step, Wait) and step.cause in {FAILED_ZONE_CAUSE, DIVERGED_CAUSE}
        )
        return AutomationStatus(step, (*warnings, *filter(None, [obstacle])), is_blocked)

    return _run_automatic_action_if_safe(report, plan_and_heal, alarm=may_replace)


def _collect_rollback_evidence(report: HealthCheck, outages: Outages) -> RollbackEvidence:
    """Return the facts that decide whether a rollback blocks the stack's own updates.

    Without a quorum, the list of members may be outdated, so it proves nothing.
    """
    has_quorum = bool(report.view and report.view.has_quorum)
    has_difference = bool(
        report.unexpected_members or report.missing_members or report.own_member_count != report.size
    )
    return RollbackEvidence(
        has_own_update_failed=outages.self_update is not None,
        do_members_match=has_quorum and not has_difference,
    )


def _describe_instance_problems(healing: HealingState) -> Iterator[Problem]:
    """Yield a warning for each instance that AWS will stop or cannot start, or whose restart has not helped."""
    for desired in healing.managed_members:
        if stop_date := healing.instances[desired.instance].scheduled_stop_date:
            yield describe_scheduled_stop(desired, stop_date)

        if healing.lacks_capacity(desired):
            text = f"EC2 has no capacity to start the instance of {desired.name}"
            yield Problem("capacity", text, member=desired.name)
        elif healing.has_restart_failed(desired):
            text = f"the automatic restart has not brought {desired.name} back, and is not repeated"
            yield Problem("restart-failed", text, member=desired.name)


def _choose_admitted_step(stack: ManagedStack, view: ClusterView, steps: Sequence[Step]) -> Step | None:
    """Return the first step that passes the gate, or a wait if none does.

    The gate holds back the reboot of a member that another operation is pausing. No lock is needed, because the
    healing acts only on members that the quorum provably does not need.
    """
    blocker = None
    for step in steps:
        try:
            if disruption := find_disruption(step, view):
                with DisruptionGate(
                    stack.services.state_store, stack.prefix, stack.services.clock, "the healing"
                ) as gate:
                    gate.reserve(disruption)
                    gate.admit(disruption)
        except (LockHeld, Retryable) as error:
            blocker = Wait("busy", error.problem.text)
        else:
            return step
    return blocker


def _try_list_failed_zones(stack: ManagedStack) -> frozenset[str]:
    """Return the zones that are known to have failed. An error of this lookup must not keep a member from healing."""
    try:
        return stack.services.instances.list_failed_zones()
    except Refused as error:
        logger.warning("the state of the zones is unknown: %s", error)
        return frozenset()


def _restart_instance(stack: ManagedStack, step: StartInstance | RebootInstance, now: float) -> None:
    """Start or reboot an instance. If EC2 refuses, correct the record of the restart, and raise the error."""
    services = stack.services
    instance = step.desired.instance
    restart = services.instances.start if isinstance(step, StartInstance) else services.instances.reboot

    try:
        restart(instance)
    except Unavailable:
        raise  # EC2 may have accepted the request, so the restart stays in the record.
    except Refused as error:
        outages = services.state_store.read_member_outages(stack.prefix)
        outages = record_refused_restart(outages, instance, now, lacks_capacity=isinstance(error, NoCapacity))
        services.state_store.write_member_outages(stack.prefix, outages)
        raise


def read_automatic_restarts(stack: ManagedStack) -> tuple[AutomaticRestart, ...]:
    """Return the recorded restarts. The health report does not depend on them, so an error is only logged."""
    try:
        return stack.services.state_store.read_member_outages(stack.prefix).restarts
    except Refused as error:
        logger.warning("the automatic restarts are unknown: %s", error)
        return ()


def _start_healing_step(stack: ManagedStack, step: Step, healing: HealingState, outages: Outages) -> bool:
    """Start or reboot a dead member's instance, or begin the stack update that replaces the member.

    Return False if another invocation has changed the ``outages`` first, so that nothing was started.
    """
    if isinstance(step, StartInstance | RebootInstance):
        with change_log.log_attempt(describe_step(step)):
            _restart_instance(stack, step, healing.now)
    elif isinstance(step, ReplaceMember):
        name = step.desired.name
        changed = build_replacement_parameters(stack, healing.stack, int(name.rpartition("-")[2]))
        if not _record_self_update(stack, outages, changed):
            return False

        token = f"{format_healing_token_prefix(name)}{healing.now:.0f}"
        _start_self_update(stack, step, changed, token, outages.self_update)
    return True


def _record_self_update(stack: ManagedStack, outages: Outages, changed: Mapping[str, str]) -> bool:
    """Record an update before it starts, and return False if another invocation has changed the ``outages``."""
    update = SelfUpdate(changed[AUTOMATIC_REPLACEMENT_PARAMETER], stack.services.clock.time())
    return stack.services.state_store.write_member_outages(stack.prefix, replace(outages, self_update=update))


def _start_self_update(
    stack: ManagedStack, step: Step, changed: Mapping[str, str], token: str, previous: SelfUpdate | None
) -> None:
    """Start a recorded update. If CloudFormation refuses, restore the ``previous`` record, and raise the error."""
    services = stack.services
    try:
        with change_log.log_attempt(describe_step(step)):
            services.stacks.update_parameters(stack.name, changed, token)
    except Unavailable:
        raise  # CloudFormation may have accepted the request, so the update stays in the record.
    except Refused:
        # The refusal may be the answer to a retry of a request that has arrived.
        if not changed.items() <= services.stacks.describe(stack.name).parameters.items():
            outages = services.state_store.read_member_outages(stack.prefix)
            services.state_store.write_member_outages(stack.prefix, replace(outages, self_update=previous))
        raise


def build_replacement_parameters(
    stack: ManagedStack, deployed: StackDescription, *members: int
) -> dict[str, str]:
    """Return the stack parameter values that make CloudFormation replace the members with these numbers.

    Without numbers, all members are replaced.
    """
    stack.reload()  # An update may have changed the markers since the report was made.
    return build_replacement_parameter(deployed.parameters, stack.stored_settings.markers, members)


def _get_etcd_version_for_new_members(stack: ManagedStack, cluster_version: str) -> str:
    """Return the etcd version that new members would get, or an empty string if it is pinned or unknown."""
    settings = stack.settings
    if settings.version.name or settings.release or settings.image:
        return ""
    try:
        return choose_etcd_source(
            stack.fetch_settings_with_latest_etcd_releases(cluster_version), cluster_version
        ).version
    except InvalidRequest as reason:
        logger.warning("%s", reason)
        return ""


def replace_outdated_members_if_due(
    stack: ManagedStack, report: HealthCheck, days: int, hour: str, *, read_only: bool = False
) -> AutomationStatus:
    """Start a stack update that replaces all members if they are outdated, and return the status.

    The update is not awaited. ``plan_refresh`` decides whether it is due.

    ``report`` must be current. ``days`` is the maximum age of a member's image, and ``hour`` is the hour of the
    week in which members may be replaced. With ``read_only``, the step is only returned, and nothing is started or
    written.
    """
    services = stack.services
    prefix = stack.prefix

    def plan_and_refresh(view: ClusterView) -> AutomationStatus:
        # Read these before the stack's status. Otherwise, an update that begins now would look like one that has
        # failed.
        last = services.state_store.read_last_instance_refresh(prefix)
        recorded = services.state_store.read_member_outages(prefix)
        now = services.clock.time()
        deployed = services.stacks.describe(stack.name)

        outages = clear_self_update_after_success(recorded, deployed, now)
        if outages != recorded and not read_only:
            services.state_store.write_member_outages(prefix, outages)

        managed_members = report.observed.state.members
        newest = services.images.get_newest_image_id(stack.name, bypass_cache=is_in_refresh_window(now, hour))

        refreshing = RefreshState(
            now=now,
            view=view,
            managed_members=managed_members,
            newest_image=newest,
            image_creation_times={
                image: services.images.get_creation_time(image)
                for image in {newest, *(desired.image for desired in managed_members)} - {""}
            },
            stack=deployed,
            last_refresh=last,
            release=_get_etcd_version_for_new_members(stack, view.version),
            snapshot_age_ratio=report.snapshot_age_ratio,
            healing=report.healing.step_text if report.healing else "",
            divergences=report.observed.comparison.divergences,
            is_key_unusable=report.observed.is_key_unusable,
            rollback=_collect_rollback_evidence(report, outages),
        )

        plan = plan_refresh(refreshing, days, hour)
        step = plan.steps[0] if plan.steps else None
        if isinstance(step, ReplaceAllMembers) and not read_only:
            # Record the attempt first, so that no image is tried twice, even if this function ends now or another
            # invocation is running.
            replacement = build_replacement_parameters(stack, deployed)
            if not (
                _record_self_update(stack, outages, replacement)
                and services.state_store.write_last_instance_refresh(prefix, build_refresh_record(refreshing))
            ):
                return AutomationStatus(HANDLED_BY_ANOTHER_RUN)

            logger.info("%s", plan)
            try:
                _start_self_update(stack, step, replacement, f"refresh-{now:.0f}", outages.self_update)
            except Refused as error:
                current_stack = services.stacks.describe(stack.name)
                # Unlike the description, the refusal cannot be outdated.
                wait_step = plan_wait_if_stack_busy(
                    StackDescription(parse_busy_stack_status(error) or current_stack.status)
                )
                if not wait_step or replacement.items() <= current_stack.parameters.items():
                    raise

                # Another update started first, so nothing was attempted. The record must be read again before the
                # conditional write can reset it.
                services.state_store.read_last_instance_refresh(prefix)
                services.state_store.write_last_instance_refresh(prefix, last)
                return AutomationStatus(wait_step)
            return AutomationStatus(step)

        obstacle = find_self_update_problem(deployed, REFRESH_PARAMETER, refreshing.rollback)
        return AutomationStatus(step, (obstacle,) if obstacle else (), has_refresh_failed(refreshing))

    return _run_automatic_action_if_safe(report, plan_and_refresh, alarm=False)
