"""The stack updates itself: it replaces a dead member, and all members when their images are old.

The health report calls this each minute. ``planning.replacing`` decides.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

from etcd_resize.errors import InvalidRequest, Problem, Refused
from etcd_resize.member import etcd_of
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Reboot, Replace, ReplaceAll, Start, Step, Wait
from etcd_resize.model.records import Deployed
from etcd_resize.planning.replacing import (
    WISH,
    HealingState,
    RefreshState,
    attempt,
    busy,
    failed,
    incapable,
    is_hour,
    next_replacement,
    outages,
    plan_healing,
    plan_refresh,
)
from etcd_resize.stack import Stack
from etcd_resize.upkeep.report import Activity, Report

logger = logging.getLogger(__name__)
ANOTHER = Wait("another", "another report has just looked after this")


def _attempted(report: Report, act: Callable[[ClusterView], Activity], *, alarm: bool) -> Activity:
    """The result of ``act``, if anything may be done automatically. What AWS refuses is reported, and not raised."""
    if report.observed.state.recovery.unfinished:
        return Activity(
            Wait("recovery", "etcd-resize repair has not ended, so nothing is done automatically")
        )
    if report.view is None:
        return Activity(Wait("nobody", "no member answers, so nothing is done automatically"))
    try:
        return act(report.view)
    except Refused as refused:
        logger.warning("nothing is done automatically: %s", refused)
        return Activity(refused.problem, (refused.problem,), alarm)


def heal(stack: Stack, report: Report, patience: float, *, read_only: bool = False) -> Activity:
    """Begin the first step of ``plan_healing``.

    ``report``: the cluster just now. ``patience``: seconds after which a dead member is replaced. ``read_only``: return
    the step, but do not begin it and write nothing.
    """
    services, prefix = stack.services, stack.prefix

    def act(view: ClusterView) -> Activity:
        now, before = services.clock.time(), services.state_store.outages(prefix)
        desired_members = tuple(managed.listed for managed in report.observed.state.members)
        current = outages(now, view, desired_members, before)
        healing = HealingState(
            now=now,
            view=view,
            own_members=desired_members,
            instances={
                desired.instance: services.instances.condition(desired.instance)
                for desired in desired_members
            },
            outages={outage.instance: outage for outage in current.members},
            stack=services.stacks.deployed(stack.name),
            snapshot_used=report.snapshot_used,
        )
        plan = plan_healing(healing, patience)
        step = plan.steps[0] if plan.steps else None
        if isinstance(step, Start | Reboot):
            revived = step.listed.instance
            members = tuple(
                replace(outage, revived=outage.revived or outage.instance == revived)
                for outage in current.members
            )
            current = replace(current, members=members)
        # written first, so that it happens only once, even if this function ends now, or another report runs
        if not read_only and current != before and not services.state_store.write_outages(prefix, current):
            return Activity(ANOTHER)
        if step and not read_only:
            logger.info("%s", plan)
            _begin(stack, step, healing)
        ending = tuple(
            Problem(
                "instance",
                f"AWS stops {desired.instance}, the instance of {desired.name}, on {ends}",
            )
            for desired in desired_members
            if (ends := healing.instances[desired.instance].ends)
        )
        unable = incapable(healing.stack)
        return Activity(step, (*ending, *filter(None, [unable])), bool(unable))

    return _attempted(report, act, alarm=True)


def _begin(stack: Stack, step: Step, healing: HealingState) -> None:
    if isinstance(step, Start):
        stack.services.instances.start(step.listed.instance)
    elif isinstance(step, Reboot):
        stack.services.instances.reboot(step.listed.instance)
    elif isinstance(step, Replace):
        name = step.listed.name
        changed = automatic_replacement(stack, healing.stack, int(name.rpartition("-")[2]))
        stack.services.stacks.update(stack.name, changed, f"heal-{name}-{healing.now:.0f}")


def automatic_replacement(stack: Stack, deployed: Deployed, *members: int) -> dict[str, str]:
    """The changed parameter with which the stack replaces the members of these numbers, or all if there are none."""
    stack.read()  # an update may have changed the markers since the report
    return next_replacement(deployed.parameters, stack.stored.markers, members)


def _release(stack: Stack, version: str) -> str:
    """The release of etcd that new members get; empty if the settings name it. ``version``: of the cluster."""
    settings = stack.settings
    if settings.version.name or settings.release or settings.image:
        return ""
    try:
        return etcd_of(stack.with_newest(version), version).version
    except InvalidRequest as reason:
        logger.warning("%s", reason)
        return ""


def refresh(stack: Stack, report: Report, days: int, hour: str, *, read_only: bool = False) -> Activity:
    """Replace all members if ``plan_refresh`` says so; it is not waited for.

    ``report``: the cluster just now. ``days``: how old the image of a member may become. ``hour``: of the week, in
    which the members are replaced. ``read_only``: return the step, but do not begin it and write nothing.
    """
    services, prefix = stack.services, stack.prefix

    def act(view: ClusterView) -> Activity:
        # before the stack: else an update that begins now looks like one that failed
        last = services.state_store.refresh(prefix)
        now, managed_members = services.clock.time(), report.observed.state.members
        newest = services.images.newest(stack.name, afresh=is_hour(now, hour))
        refreshing = RefreshState(
            now=now,
            view=view,
            own_members=managed_members,
            newest=newest,
            created={
                image: services.images.created(image)
                for image in {newest, *(desired.image for desired in managed_members)} - {""}
            },
            stack=services.stacks.deployed(stack.name),
            last=last,
            release=_release(stack, view.version),
            snapshot_used=report.snapshot_used,
            healing=report.healing.now if report.healing else "",
        )
        plan = plan_refresh(refreshing, days, hour)
        step = plan.steps[0] if plan.steps else None
        if isinstance(step, ReplaceAll) and not read_only:
            # written first: no image is tried twice, whatever becomes of this function, and whoever else looks now
            if not services.state_store.write_refresh(prefix, attempt(refreshing)):
                return Activity(ANOTHER)
            logger.info("%s", plan)
            replacement = automatic_replacement(stack, refreshing.stack)
            try:
                services.stacks.update(stack.name, replacement, f"refresh-{now:.0f}")
            except Refused:
                changed = services.stacks.deployed(stack.name)
                waits = busy(changed)
                if not waits or replacement.items() <= changed.parameters.items():
                    raise
                # a person was faster, so nothing was tried. Only an object that was read again can be written
                services.state_store.refresh(prefix)
                services.state_store.write_refresh(prefix, last)
                return Activity(waits)
            return Activity(step)
        unable = incapable(refreshing.stack, WISH)
        return Activity(step, (unable,) if unable else (), failed(refreshing))

    return _attempted(report, act, alarm=False)
