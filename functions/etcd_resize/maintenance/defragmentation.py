"""Defragment the members one at a time, as ``planning.maintenance.housekeeping`` decides."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from etcd_resize.engine import executor
from etcd_resize.engine.control_loop import MAX_MAINTENANCE_REJECTIONS, ControlLoop, StepHandler
from etcd_resize.engine.plan_gate import LOCK_WAIT_CAUSE, PlanDisruptionGate
from etcd_resize.engine.startup import explain_pending_start
from etcd_resize.errors import OutOfTime
from etcd_resize.etcd import releases
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import DATABASE_FILE, InstanceStatus
from etcd_resize.model.maintenance.maintenance_operations import UpkeepResponse
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.plan import Defragment, DisarmAlarm, Drain, MoveLeader, Plan, Wait
from etcd_resize.planning.changes import is_change_running, is_recovery_pending
from etcd_resize.planning.maintenance import housekeeping
from etcd_resize.planning.rules import Progress

CONTINUE_REMEDY = "run etcd-resize defragment, which continues with the remaining members"


def defragment_all(context: MaintenanceContext) -> UpkeepResponse:
    """Defragment all members. The result has the key "Warning" if their etcd version makes that risky."""
    return Defragmentation(context, automatic=False).run()


def compact_and_defragment(context: MaintenanceContext) -> UpkeepResponse:
    """Discard the history of all keys, and defragment all members. No schedule runs this, only a user's command."""
    ControlLoop(
        {},
        context.stack.services.clock,
        context.deadline,
        explain_start=partial(explain_pending_start, context.stack),
    ).run(
        context.read_view,
        lambda view, _: housekeeping.plan_wait_for_defragmentation(view, context.stack.state.quotas),
    )
    revision = context.gateway.compact()
    return {"Compacted": f"the history before revision {revision}", **defragment_all(context)}


def auto_defragment(context: MaintenanceContext) -> UpkeepResponse:
    """Defragment the members that would gain enough space, if the cluster is in a safe state for that."""
    return Defragmentation(context, automatic=True).run()


@dataclass
class Defragmentation:
    """One defragmentation run over the members. If it fails halfway, the remaining members are unchanged."""

    context: MaintenanceContext
    automatic: bool
    _sizes_before: dict[str, int] = field(default_factory=dict)
    """The database size in bytes that each defragmented member had before, by member name."""
    _longest_seconds: float = 0.0
    """How long the slowest member has taken so far, including its restart."""
    _began_at: dict[int, float] = field(default_factory=dict)
    """The monotonic time of the first step for each member, by member ID."""
    _finished_names: list[str] = field(default_factory=list)
    _identities: Mapping[int, Identity] = field(default_factory=dict)
    _statuses: Mapping[int, InstanceStatus] = field(default_factory=dict)
    _gate: PlanDisruptionGate = field(init=False)

    def __post_init__(self) -> None:
        lock_timeout = float("inf") if self.automatic else 0.0
        self._gate = PlanDisruptionGate(
            self.context.stack, self.context.gateway, "a defragmentation", lock_timeout=lock_timeout
        )

    def run(self) -> UpkeepResponse:
        """Defragment the members, and return their database sizes before and after."""
        context = self.context
        handlers: dict[type, StepHandler] = {
            MoveLeader: self._move_leader,
            Drain: self._drain_member,
            Defragment: self._defragment_member,
            DisarmAlarm: lambda _: context.gateway.disarm(),
        }
        loop = ControlLoop(
            handlers,
            context.stack.services.clock,
            context.deadline,
            max_rejections=MAX_MAINTENANCE_REJECTIONS,
            explain_start=partial(explain_pending_start, context.stack),
        )

        try:
            with self._gate:
                view = loop.run(context.read_view, self._plan_next_steps)
        except OutOfTime as reason:
            if not self._began_at:  # Something else than the work has used the time.
                raise
            raise reason.with_remedy(
                f"{CONTINUE_REMEDY} (done: {', '.join(self._finished_names) or 'none'})"
            ) from reason
        return self._build_response(view)

    def _build_response(self, view: ClusterView) -> UpkeepResponse:
        sizes_after = {member.name: member.health.db_size for member in view.members}
        changes = [
            f"{name} from {size} to {sizes_after[name]} bytes"
            if name in sizes_after
            else f"{name}, which has left the cluster since"
            for name, size in self._sizes_before.items()
        ]
        result: UpkeepResponse = {"Defragmented": "; ".join(changes) or "none"}
        skipped = sorted(voter.name for voter in view.voters if voter.name not in self._sizes_before)
        if skipped and not self.automatic:
            result["Skipped"] = f"{', '.join(skipped)} (large, and almost without free space)"
        warning = releases.describe_defragmentation_risk(member.health.version for member in view.members)
        return {**result, "Warning": warning} if changes and warning else result

    def _plan_next_steps(self, view: ClusterView, progress: Progress) -> Plan:
        # A resize can begin at any time, and no member may restart during one. The stored state is read each time,
        # because this function has no permission to ask CloudFormation.
        state = self.context.stack.state
        now = self.context.stack.services.clock.time()
        is_busy = is_change_running(state, now) or is_recovery_pending(state)
        statuses = self._read_statuses_of_large_members(view).items()
        drainable = {member_id for member_id, status in statuses if status.supports_drain and not is_busy}
        without_file = {member_id for member_id, status in statuses if DATABASE_FILE in status.deleted_files}

        def plan(view: ClusterView) -> Plan:
            if self.automatic:
                return housekeeping.plan_auto_defragmentation(
                    view, progress, quotas=state.quotas, draining=drainable, resizing=is_busy
                )
            return housekeeping.plan_defragmentation(
                view, progress, quotas=state.quotas, draining=drainable, without_file=without_file
            )

        self._gate.gateway = self.context.gateway  # The context reconnects if all members were replaced.
        reviewed = self._gate.review(view, plan)
        if any(isinstance(step, Wait) and step.cause == LOCK_WAIT_CAUSE for step in reviewed.steps):
            # The schedule gives way to other operations, and tries again in its next run.
            return Plan(reviewed.goal)
        return reviewed

    def _read_statuses_of_large_members(self, view: ClusterView) -> Mapping[int, InstanceStatus]:
        """Return the agents' statuses by member ID, which are read before each member if any needs to be drained."""
        if not self._statuses and any(map(housekeeping.needs_drain_before_defragmentation, view.voters)):
            self._identities = executor.find_own_instances(self.context.stack, view.voters)
            statuses = self.context.stack.services.proxy.get_instance_statuses(self._identities.values())
            self._statuses = {
                member_id: statuses[identity] for member_id, identity in self._identities.items()
            }
        return self._statuses

    def _move_leader(self, step: MoveLeader) -> None:
        self._begin_member_if_time_is_left(step.leader)
        self._gate.move_leader(step)

    def _drain_member(self, step: Drain) -> None:
        """Restart a member gracefully, so that its clients move to other members before it is defragmented."""
        self._begin_member_if_time_is_left(step.member)
        self._gate.drain_member(step, self._identities[step.member.id])

    def _defragment_member(self, step: Defragment) -> None:
        began_at = self._begin_member_if_time_is_left(step.member)
        # etcd finishes a defragmentation even if the response is lost.
        self._sizes_before.setdefault(step.member.name, step.member.health.db_size)
        self._gate.gateway.long_call_deadline = self.context.deadline
        self._gate.defragment_member(step)
        now = self.context.stack.services.clock.monotonic()
        self._longest_seconds = max(self._longest_seconds, now - began_at)
        self._finished_names.append(step.member.name)
        # The files of the next member may have been deleted meanwhile. Its agent then no longer offers a drain.
        self._statuses = {}

    def _begin_member_if_time_is_left(self, member: Member) -> float:
        """Return when the work on a member has begun. Raise OutOfTime instead of beginning work that cannot finish.

        The slowest member so far serves as the estimate.
        """
        now = self.context.stack.services.clock.monotonic()
        if member.id not in self._began_at and now + self._longest_seconds > self.context.deadline:
            raise OutOfTime(f"no time was left for {member.label}", CONTINUE_REMEDY)
        return self._began_at.setdefault(member.id, now)
