"""Decide when the stack restarts or replaces a dead member.

To heal a dead member, its instance is first started or rebooted once, because it still has the data. If that does
not help in time, the stack updates itself to replace the member, with the checks and the rollback of any other
update. A stack with ``RestartMembers`` alone takes only the first of these steps.

Healing requires a quorum without the dead member. It never moves a member to another availability zone, and it does
not replace one while its zone is known to have failed, because the update would fail and delay the user's move.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from etcd_resize.model.aws.instances import TERMINATED, Ec2Status
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import (
    Plan,
    RebootInstance,
    ReplaceMember,
    StartInstance,
    Step,
    Wait,
    WaitCause,
)
from etcd_resize.model.replacement import AutomaticRestart, Outage, Outages
from etcd_resize.planning.health.assessment import Assessment
from etcd_resize.planning.health.startup import find_pending_start
from etcd_resize.planning.replacement.restart_history import (
    REBOOT_INTERVAL_SECONDS,
    select_remembered_restarts,
    was_rebooted_recently,
)
from etcd_resize.planning.replacement.self_update import (
    NO_EVIDENCE,
    WAIT_FOR_KEY,
    RollbackEvidence,
    find_self_update_problem,
    plan_wait_if_members_diverged,
    plan_wait_if_stack_busy,
)
from etcd_resize.planning.rules import (
    format_member_labels,
    judge_restart,
    plan_refusal_if_alarm,
    plan_refusal_if_downgrade_enabled,
    plan_wait_if_learner_pending,
    plan_wait_if_no_quorum,
)
from etcd_resize.planning.safety import (
    Risk,
)

HEALING_GRACE_SECONDS = 120.0
"""How long a member must be unhealthy before healing starts. This is longer than an election or a restart of a
small member takes."""
MAX_OBSERVATION_GAP_SECONDS = 300.0
"""If the cluster has not been observed for this long, earlier outages are discarded, because the members may have
recovered in between."""
CAPACITY_RETRY_SECONDS = 300.0
"""How long healing waits before it repeats a start for which EC2 had no capacity."""
RESTART_TIMEOUT_SECONDS = 300.0
"""How long after its restart a member may be silent before the restart counts as failed. EC2 forces a reboot only
after four minutes."""
FAILED_ZONE_CAUSE: WaitCause = "zone"
"""The cause of a wait for a zone that has an outage or no capacity."""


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
    is_key_unusable: bool = False
    """Whether the snapshots' KMS key is known to keep snapshots from being stored."""
    failed_zones: frozenset[str] = frozenset()
    """The availability zones that EC2 is known to report as impaired or unavailable."""
    divergences: tuple[Divergence, ...] = ()
    """The members that may have writes which the cluster lacks."""
    restarts: tuple[AutomaticRestart, ...] = ()
    """The automatic restarts of the last days."""
    rollback: RollbackEvidence = NO_EVIDENCE

    def is_starting(self, desired: DesiredMember) -> bool:
        """Return whether a member is still starting, or was so just before its agent missed a check."""
        outage = self.outages.get(desired.instance)
        return bool(
            outage
            and outage.seen_starting_at
            and self.now - outage.seen_starting_at < HEALING_GRACE_SECONDS
            and self.instances[desired.instance].state == "running"
        )

    def must_keep_running(self, desired: DesiredMember) -> bool:
        """Return whether the reboot of an unhealthy member would lose its data, or could not help.

        A reboot does not mend the network. It only makes etcd silent until it reaches its peers, which hides the cause.
        """
        outage = self.outages[desired.instance]
        is_cut_off = (
            bool(outage.seen_cut_off_at) and self.now - outage.seen_cut_off_at < HEALING_GRACE_SECONDS
        )
        is_running = self.instances[desired.instance].state == "running"
        return is_running and (outage.would_lose_data or is_cut_off)

    def is_overloaded(self, desired: DesiredMember) -> bool:
        """Return whether a member has just answered, and is unhealthy only because of its clients' load."""
        outage = self.outages.get(desired.instance)
        return bool(
            outage
            and outage.seen_overloaded_at
            and self.now - outage.seen_overloaded_at < HEALING_GRACE_SECONDS
            and self.instances[desired.instance].state == "running"
        )

    def must_delay_reboot(self, desired: DesiredMember) -> bool:
        """Return whether an unhealthy member's reboot waits, because the one of an earlier outage is too recent."""
        return (
            not self.outages[desired.instance].restart_attempted
            and self.instances[desired.instance].state == "running"
            and was_rebooted_recently(self.restarts, desired.instance, self.now)
        )

    def lacks_capacity(self, desired: DesiredMember) -> bool:
        """Return whether a member's instance is still stopped, because EC2 had no capacity to start it."""
        outage = self.outages.get(desired.instance)
        return bool(outage and outage.no_capacity_at) and self.instances[desired.instance].state == "stopped"

    def has_diverged(self, desired: DesiredMember) -> bool:
        """Return whether a member may have writes that the cluster lacks."""
        return any(divergence.instance == desired.instance for divergence in self.divergences)

    def has_restart_failed(self, desired: DesiredMember) -> bool:
        """Return whether a member is still down, although it has had enough time since its automatic restart."""
        outage = self.outages.get(desired.instance)
        return bool(
            outage
            and outage.restart_attempted
            and self.now - outage.restarted_at >= RESTART_TIMEOUT_SECONDS
            and not self.is_starting(desired)
            and not self.is_overloaded(desired)
        )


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
    if _plan_wait_if_health_uncertain(view):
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
    outages = tuple(known_outages.get(instance, Outage(instance, now)) for instance in down)

    restarts = select_remembered_restarts(previous.restarts, now)
    return replace(previous, members=outages, observed_at=now if down else 0.0, restarts=restarts)


def record_restart(outages: Outages, step: StartInstance | RebootInstance, now: float) -> Outages:
    """Return the outages with a start or a reboot that is about to be requested."""
    desired = step.desired
    members = tuple(
        replace(outage, restart_attempted=True, restarted_at=now, no_capacity_at=0.0)
        if outage.instance == desired.instance
        else outage
        for outage in outages.members
    )
    restart = AutomaticRestart(
        desired.name, desired.instance, now, was_stopped=isinstance(step, StartInstance)
    )
    return replace(outages, members=members, restarts=(*outages.restarts, restart))


def record_refused_restart(outages: Outages, instance: str, now: float, *, lacks_capacity: bool) -> Outages:
    """Return the outages without the restart of the time ``now``, which EC2 has refused.

    It still counts as the attempt of its outage, unless EC2 had no capacity.
    """
    members = tuple(
        replace(outage, no_capacity_at=now) if lacks_capacity and outage.instance == instance else outage
        for outage in outages.members
    )
    restarts = tuple(
        restart for restart in outages.restarts if (restart.instance, restart.requested_at) != (instance, now)
    )
    return replace(outages, members=members, restarts=restarts)


def record_starting_members(outages: Outages, assessment: Assessment, now: float) -> Outages:
    """Return the outages with the time at which each member was last seen starting.

    A silent agent changes nothing. After a reboot, it does not even show that the instance has booted.
    """
    addresses = {managed.instance: managed.address for managed in assessment.report.managed}
    answering = {member.address for member in assessment.members if member.figures.has_agent_answered}
    known = [outage for outage in outages.members if addresses.get(outage.instance) in answering]

    restarts = {
        addresses[outage.instance]: now - outage.restarted_at for outage in known if outage.restarted_at
    }
    pending = find_pending_start(assessment, restarts)
    starting = {member.address for member in pending.members} if pending else set()

    members = (
        replace(outage, seen_starting_at=now if addresses[outage.instance] in starting else 0.0)
        if outage in known
        else outage
        for outage in outages.members
    )
    return replace(outages, members=tuple(members))


def record_reboot_obstacles(outages: Outages, assessment: Assessment, now: float) -> Outages:
    """Return the outages with the reasons why their members must not be rebooted.

    A silent agent removes no reason, because one missed answer must not cost a member its data.
    """
    addresses = {managed.instance: managed.address for managed in assessment.report.managed}
    members_by_address = {member.address: member for member in assessment.members}

    def update_outage(outage: Outage) -> Outage:
        member = members_by_address.get(addresses.get(outage.instance, ""))
        if member and (member.figures.has_agent_answered or member.would_lose_data_in_restart):
            outage = replace(outage, would_lose_data=member.would_lose_data_in_restart)

        cause = member.cause.kind if member and member.is_responding and member.cause else None
        if cause == "partition":
            outage = replace(outage, seen_cut_off_at=now)
        elif cause == "overload":
            outage = replace(outage, seen_overloaded_at=now)
        return outage

    return replace(outages, members=tuple(map(update_outage, outages.members)))


def plan_healing(healing: HealingState, replace_after_seconds: float | None) -> Plan:
    """Plan to restart or replace the instances of unhealthy members.

    An instance that AWS has scheduled to be stopped is also replaced. The plan is empty if no member is affected.
    ``replace_after_seconds`` is how long a member must be down before it is replaced. With None, no member is
    replaced.
    """
    goal = "heal the cluster"
    uncertainty = _plan_wait_if_health_uncertain(healing.view)

    members = [
        managed
        for managed in healing.managed_members
        if healing.view.find_member_by_url(managed.identity.peer_url)
    ]
    down = [member for member in members if member.instance in healing.outages]
    retiring = [member for member in members if healing.instances[member.instance].scheduled_stop_date]
    affected = down if replace_after_seconds is None else down or retiring

    if not (affected or uncertainty):
        return Plan(goal)
    if (
        wait_step := plan_wait_if_stack_busy(healing.stack)
        or _plan_wait_if_deletion_failed(healing)
        or uncertainty
    ):
        return Plan(goal, (wait_step,))

    # A diverged member that was stopped by hand would serve its clients again.
    restartable = [
        desired
        for desired in down
        if not (
            healing.has_diverged(desired)
            or healing.is_starting(desired)
            or healing.must_keep_running(desired)
        )
    ]
    if restarts := tuple(
        step for desired in restartable if (step := _plan_instance_restart(healing, desired))
    ):
        return Plan(goal, restarts)

    if replace_after_seconds is None:
        waits = (_plan_wait_for_restart(healing, desired) for desired in restartable)
        return Plan(goal, tuple(filter(None, waits)))
    return Plan(goal, (_plan_member_replacement(healing, affected[0], replace_after_seconds),))


def _plan_wait_if_deletion_failed(healing: HealingState) -> Wait | None:
    """Return a ``Wait`` step if the stack is partly deleted. The deletion may have stopped its members."""
    if not healing.stack.status.is_deletion:
        return None
    return Wait("stack", "the deletion of the stack has begun, so nothing is done automatically")


def _plan_wait_if_health_uncertain(view: ClusterView) -> Wait | None:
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
    return plan_wait_if_no_quorum(view) or Wait("unclear", reason)


def _plan_instance_restart(healing: HealingState, desired: DesiredMember) -> Step | None:
    """Return the step that starts or reboots the instance of an unhealthy member.

    Return None during the grace period, after one attempt in the same outage, while a reboot is held back, or if the
    instance is neither stopped nor running. A start for which EC2 had no capacity does not count as an attempt.
    """
    outage = healing.outages[desired.instance]
    state = healing.instances[desired.instance].state
    if healing.lacks_capacity(desired):
        return (
            StartInstance(desired) if healing.now - outage.no_capacity_at >= CAPACITY_RETRY_SECONDS else None
        )
    if outage.restart_attempted or healing.now - outage.started_at < HEALING_GRACE_SECONDS:
        return None
    if state == "stopped":
        return StartInstance(desired)
    if healing.is_overloaded(desired) or healing.must_delay_reboot(desired):
        return None
    return RebootInstance(desired) if state == "running" else None


def _plan_wait_if_overloaded(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if the member is only overloaded."""
    if not healing.is_overloaded(desired):
        return None
    reason = (
        f"{desired.name} answers, and is only overloaded. It is neither rebooted nor replaced, because its clients"
        " would overload the next member"
    )
    return Wait("outage", reason)


def _plan_wait_if_reboot_delayed(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if the member's instance was rebooted too recently to be rebooted again."""
    if not healing.must_delay_reboot(desired):
        return None
    minutes = REBOOT_INTERVAL_SECONDS / 60
    return Wait(
        "outage", f"{desired.name} is not rebooted again until {minutes:g} minutes after its last reboot"
    )


def _plan_wait_for_restart(healing: HealingState, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if the restart of an unhealthy member is still to come, or may still take effect."""
    if healing.instances[desired.instance].state == TERMINATED:
        return None
    if healing.lacks_capacity(desired):
        return Wait(
            "retry", f"the start of {desired.name} is repeated every {CAPACITY_RETRY_SECONDS / 60:g} minutes"
        )
    if wait_step := _plan_wait_if_overloaded(healing, desired) or _plan_wait_if_reboot_delayed(
        healing, desired
    ):
        return wait_step
    if healing.has_restart_failed(desired):
        return None
    if healing.outages[desired.instance].restart_attempted:
        return Wait("start", f"{desired.name} has just been restarted, and may need a few minutes")
    return Wait(
        "outage",
        f"{desired.name} is restarted when it has been down for {HEALING_GRACE_SECONDS / 60:g} minutes",
    )


def _plan_member_replacement(
    healing: HealingState, desired: DesiredMember, replace_after_seconds: float
) -> Step:
    """Return the step that replaces the member, or a wait step that explains why it cannot be replaced yet."""
    return (
        plan_wait_if_members_diverged(healing.divergences)
        or _plan_wait_if_any_member_starting(healing)
        or _plan_wait_if_overloaded(healing, desired)
        or _plan_wait_if_zone_failed(healing, desired)
        or _plan_wait_if_replacement_unsafe(healing.view, desired)
        or _plan_wait_if_stack_blocked_or_snapshot_stale(healing, desired)
        # This comes last, because it promises a replacement that any other obstacle would prevent.
        or _plan_wait_if_outage_too_short(healing, desired, replace_after_seconds)
        or ReplaceMember(desired)
    )


def _plan_wait_if_any_member_starting(healing: HealingState) -> Wait | None:
    """Return a ``Wait`` step if a member is still starting. No other one could be replaced beside it, either."""
    starting = next(filter(healing.is_starting, healing.managed_members), None)
    return Wait("starting", f"{starting.name} is still starting, so it is left alone") if starting else None


def _plan_wait_if_zone_failed(healing: HealingState, desired: DesiredMember) -> Wait | None:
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


def _plan_wait_if_replacement_unsafe(view: ClusterView, desired: DesiredMember) -> Wait | None:
    """Return a ``Wait`` step if another voter is unhealthy, an alarm is active, or a learner exists.

    Members are replaced one at a time, so ``desired`` must be the only member with a problem.
    """
    affected_member = view.find_member_by_url(desired.identity.peer_url)
    name = desired.name
    if other_unhealthy := [
        member for member in view.voters if member != affected_member and not member.health.serving
    ]:
        labels = format_member_labels(other_unhealthy)
        reason = f"{labels} must be healthy before {name} is replaced: start it, or replace both yourself"
        return Wait("others", reason)

    blocked = (
        plan_refusal_if_alarm(view)
        or plan_refusal_if_downgrade_enabled(view)
        or plan_wait_if_learner_pending(view)
    )
    return Wait("cluster", blocked.reason) if blocked else None


def _plan_wait_if_outage_too_short(
    healing: HealingState, desired: DesiredMember, replace_after_seconds: float
) -> Wait | None:
    """Return a ``Wait`` step if the member has been unhealthy for less than ``replace_after_seconds``.

    Return None if the member's instance has been terminated. Also return None for a healthy member, which is
    replaced because AWS will stop its instance. The time in which the member was only overloaded does not count.
    """
    outage = healing.outages.get(desired.instance)
    if not outage or healing.instances[desired.instance].state == TERMINATED:
        return None

    down_seconds = healing.now - max(outage.started_at, outage.seen_overloaded_at)
    if down_seconds >= replace_after_seconds:
        return None

    description = f"{desired.name} has not been healthy for {down_seconds // 60:.0f} minutes"
    reason = f"{description}, and is replaced after {replace_after_seconds / 60:g}"
    if delay := _plan_wait_if_reboot_delayed(healing, desired):
        reason += f". {delay.reason}"
    return Wait("outage", reason)


def _plan_wait_if_stack_blocked_or_snapshot_stale(
    healing: HealingState, desired: DesiredMember
) -> Wait | None:
    """Return a ``Wait`` step if the stack cannot update itself, or if the newest snapshot is too old."""
    if reason := find_self_update_problem(healing.stack, evidence=healing.rollback):
        return Wait("stack", str(reason))
    if healing.is_key_unusable:
        return WAIT_FOR_KEY
    if healing.snapshot_age_ratio is not None and healing.snapshot_age_ratio > 1:
        return Wait("snapshot", f"the newest snapshot is too old to replace {desired.name}")
    return None
