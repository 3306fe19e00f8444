"""Implement the Lambda function ``ClusterMaintenance``.

It takes snapshots and defragments the members, on a schedule or on demand. It also manages etcd's users,
makes instances upload their logs, and removes the old members of a cluster that the stack adopts.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from typing import Any

from etcd_resize.engine import snapshots
from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.engine.services import Attributes, create_services, get_time_budget
from etcd_resize.engine.stack import Stack
from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize.maintenance import adoption, authentication, member_logs, offsite_copies
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.maintenance.defragmentation import auto_defragment, compact_and_defragment, defragment_all
from etcd_resize.model.adoption import REMOVE_ACTION, SURVEY_ACTION
from etcd_resize.model.log_keys import UPLOAD_LOG_ACTION
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import CHECK_STATUS_REMEDY, TakeSnapshot
from etcd_resize.planning import housekeeping
from etcd_resize.planning.recovery.sources import check_is_current_cluster

logger = logging.getLogger(__name__)


def run_maintenance_action(stack: Stack, event: object, budget: float) -> dict[str, Any]:
    """Run the maintenance action that the event names, such as a snapshot, and return its result.

    The event has the form ``{"action": …}``, and ``budget`` is the number of seconds that are left. Nothing is run
    if the cluster has no data yet. Raises InvalidRequest for any other event, and passes on the errors of the
    action.
    """
    arguments: Mapping[str, Any] = event if isinstance(event, Mapping) else {}
    action = arguments.get("action")
    if action == UPLOAD_LOG_ACTION:  # This action must not depend on a connection to etcd.
        return member_logs.upload_requested_logs(stack, arguments)
    if not isinstance(action, str) or action not in ACTIONS:
        names = ", ".join((*ACTIONS, UPLOAD_LOG_ACTION))
        raise InvalidRequest(f'the event must be {{"action": …}} with one of {names}')
    state = stack.reload()
    if not state.has_data:
        return {"Nothing": "the cluster is not complete yet"}
    logger.info("%s of %s", action, stack.prefix)
    gateway = stack.connect(state)
    return ACTIONS[action](
        MaintenanceContext(stack, gateway, stack.services.clock.monotonic() + budget, arguments)
    )


def take_snapshot_and_copy_offsite(context: MaintenanceContext) -> Attributes:
    """Store an etcd snapshot in the stack's bucket, and copy it to the offsite bucket if there is one.

    The snapshot comes from a healthy voter, preferably not the leader. The parameter ``SnapshotCopyBucket`` names
    the offsite bucket.

    Raises Refused if a cluster answers that a recovery has replaced, or that has none of the stack's members. A later
    repair would otherwise take the snapshot of the wrong data for the newest one.
    """
    attributes: Attributes = {}

    def read_view_of_current_cluster() -> ClusterView:
        view, state = context.read_view(), context.stack.state
        if state.recovery.number:
            check_is_current_cluster(state, view)
        if not view.has_any_host(state.quotas.keys()):
            raise Refused("the cluster that answers has none of the stack's members", CHECK_STATUS_REMEDY)
        return view

    def apply_snapshot_step(step: TakeSnapshot) -> None:
        comparable = housekeeping.can_pause_for_hashing(step.source)
        attributes["Snapshot"] = snapshots.take_snapshot(
            context.stack, context.gateway, step.source, comparable=comparable
        )
        attributes["Source"] = step.source.name

    ControlLoop({TakeSnapshot: apply_snapshot_step}, context.stack.services.clock, context.deadline).run(
        read_view_of_current_cluster, housekeeping.plan_snapshot
    )
    offsite_copies.copy_snapshot(context.stack, attributes["Snapshot"])
    return attributes


ACTIONS: dict[str, Callable[[MaintenanceContext], dict[str, Any]]] = {
    "snapshot": take_snapshot_and_copy_offsite,
    "defragment": defragment_all,
    "compact": compact_and_defragment,
    "tidy": auto_defragment,
    "upkeep": lambda context: {**take_snapshot_and_copy_offsite(context), **auto_defragment(context)},
    "list-users": authentication.list_users_and_access_gaps,
    "add-user": authentication.add_user,
    "remove-user": authentication.remove_user,
    "enable-auth": authentication.enable_authentication,
    "disable-auth": authentication.disable_authentication,
    SURVEY_ACTION: adoption.survey_old_members,
    REMOVE_ACTION: adoption.remove_next_old_member,
}
"""The handler of each action. The schedule uses the action "upkeep", which takes a snapshot and then defragments."""


def handler(event: object, context: Any) -> dict[str, Any]:
    """Run the maintenance action that the Lambda event names, such as ``{"action": "snapshot"}``."""
    return run_maintenance_action(
        Stack(create_services(), os.environ["STATE_PREFIX"]), event, get_time_budget(context)
    )
