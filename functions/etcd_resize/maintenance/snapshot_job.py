"""Take a regular snapshot of the stack's current cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from etcd_resize.engine import snapshots
from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.engine.startup import explain_pending_start
from etcd_resize.errors import Refused
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.maintenance.maintenance_operations import UpkeepResponse
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import CHECK_STATUS_REMEDY, TakeSnapshot
from etcd_resize.planning.health.comparison import check_is_snapshot_source
from etcd_resize.planning.maintenance import housekeeping
from etcd_resize.planning.recovery.survivors import check_is_current_cluster


def take_regular_snapshot(context: MaintenanceContext) -> UpkeepResponse:
    """Store a snapshot of a healthy voter, preferably not the leader, and return its URI and its source."""
    response: UpkeepResponse = {}

    def apply_snapshot_step(step: TakeSnapshot) -> None:
        context.gateway.long_call_deadline = context.deadline
        response["Snapshot"] = snapshots.take_snapshot(
            context.stack, context.gateway, step.source, comparable=True
        )
        response["Source"] = step.source.name

    _run_snapshot_plan(context, apply_snapshot_step)
    return response


def wait_for_snapshot_source(context: MaintenanceContext) -> None:
    """Wait until a voter could send a snapshot, but take none. Raises Refused if no voter can."""
    _run_snapshot_plan(context, lambda _step: None)


def _run_snapshot_plan(context: MaintenanceContext, apply_step: Callable[[TakeSnapshot], None]) -> None:
    loop = ControlLoop(
        {TakeSnapshot: apply_step},
        context.stack.services.clock,
        context.deadline,
        explain_start=partial(explain_pending_start, context.stack),
    )
    loop.run(partial(_read_view_of_current_cluster, context), housekeeping.plan_snapshot)


def _read_view_of_current_cluster(context: MaintenanceContext) -> ClusterView:
    """Return the view of the cluster that answers.

    Raises Refused if a recovery has replaced that cluster, if it has split off, or if it has none of the stack's
    members. A later repair would otherwise take the snapshot of the wrong data for the newest one.
    """
    view = context.read_view_without_split_members()
    state = context.stack.state

    if state.recovery.number:
        check_is_current_cluster(state, view)
    if not view.has_any_host(state.addresses):
        raise Refused("the cluster that answers has none of the stack's members", CHECK_STATUS_REMEDY)
    check_is_snapshot_source(state, view)
    return view
