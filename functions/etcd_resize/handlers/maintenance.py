"""Implement the Lambda function ``ClusterMaintenance``.

It takes snapshots and defragments the members, on a schedule or on demand. It also manages etcd's users,
makes instances upload their logs, and removes the old members of a cluster that the stack adopts.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from contextlib import nullcontext
from typing import Any

from etcd_resize import change_log
from etcd_resize.aws.retries import limit_retries
from etcd_resize.engine.services import create_services, get_time_budget
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import (
    EtcdResizeError,
    Forbidden,
    InvalidRequest,
    MalformedRecord,
    Refused,
    Unavailable,
    Unreached,
)
from etcd_resize.maintenance import adoption, authentication, member_logs, offsite_copies
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.maintenance.defragmentation import auto_defragment, compact_and_defragment, defragment_all
from etcd_resize.maintenance.job_log import log_job_error, log_job_run
from etcd_resize.maintenance.snapshot_job import take_regular_snapshot
from etcd_resize.model.formats.operation import Route, index_routes
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.maintenance import maintenance_operations as operations
from etcd_resize.model.maintenance.jobs import Job

logger = logging.getLogger(__name__)


def run_maintenance_action(stack: ManagedStack, event: object, budget: float) -> dict[str, Any]:
    """Run the maintenance action that the event names, such as a snapshot, and return its result.

    The event has the form ``{"action": …}``, and ``budget`` is the number of seconds that are left. Nothing is run
    if the cluster has no data yet. Raises InvalidRequest for any other event.

    A refused request about users or an adoption returns its reason under the key "Refused", because a raised error
    would fire the alarm for snapshots. All other errors are passed on.
    """
    action = event.get("action") if isinstance(event, Mapping) else None
    if action == operations.UploadMemberLogs.wire_name:  # This must not depend on a connection to etcd.
        try:
            upload = from_dict(operations.UploadMemberLogs, event)
            return upload.serialize_response(member_logs.upload_requested_logs(stack, upload))
        except Refused as reason:  # A raised error would fire an alarm.
            return {"Refused": str(reason)}

    if not isinstance(action, str) or action not in ROUTES:
        names = ", ".join((*ROUTES, operations.UploadMemberLogs.wire_name))
        raise InvalidRequest(f'the event must be {{"action": …}} with one of {names}')
    try:
        request: Any = from_dict(ROUTES[action].operation, event)
    except MalformedRecord as error:
        raise InvalidRequest(error.problem.text) from error

    try:
        return _run_request(stack, request, budget)
    except EtcdResizeError as error:
        if "Refused" not in request.refusal_keys or _is_aws_failure(error):
            raise
        logger.warning("%s was refused (%s)", action, type(error).__name__)  # The reason can name a prefix.
        change_log.record_error(error)
        return {"Refused": str(error)}


def _is_aws_failure(error: EtcdResizeError) -> bool:
    """Return whether AWS has denied or failed a call, which would also stop the scheduled jobs."""
    is_denial = error.problem.kind == Forbidden.kind
    return is_denial or any(
        isinstance(cause, Forbidden | Unavailable | Unreached) for cause in error.list_causes()
    )


def _run_request(
    stack: ManagedStack, request: operations.MaintenanceOperation[Any], budget: float
) -> dict[str, Any]:
    """Connect to the cluster, and return the response of the request's handler."""
    action = request.wire_name
    takes_snapshot = isinstance(request, operations.CreateSnapshot | operations.SnapshotAndAutoDefragment)
    on_demand = isinstance(request, operations.CreateSnapshot) and request.on_demand
    with log_job_error(Job.SNAPSHOT, on_demand=on_demand) if takes_snapshot else nullcontext():
        state = stack.reload()
        if not state.has_data:
            return {"Nothing": "the cluster is not complete yet"}
        logger.info("%s of %s", action, stack.prefix)
        context = MaintenanceContext(stack, stack.connect(state), stack.services.clock.monotonic() + budget)
    return to_dict(ROUTES[action].handler(context, request))


def take_snapshot_and_copy_offsite(context: MaintenanceContext) -> operations.UpkeepResponse:
    """Store an etcd snapshot in the stack's bucket, and copy it to the offsite bucket if there is one.

    The parameter ``SnapshotCopyBucket`` names the offsite bucket.
    """
    response = take_regular_snapshot(context)
    offsite_copies.copy_snapshot(context.stack, response["Snapshot"])
    return response


def _run_snapshot_job(context: MaintenanceContext, *, on_demand: bool) -> operations.UpkeepResponse:
    """Take a snapshot, and log the outcome before a defragmentation can fail in the same invocation."""
    with log_job_run(Job.SNAPSHOT, on_demand=on_demand):
        return take_snapshot_and_copy_offsite(context)


ROUTES: Mapping[str, Route[MaintenanceContext]] = index_routes(
    operations.CreateSnapshot.route_to(
        lambda context, request: _run_snapshot_job(context, on_demand=request.on_demand)
    ),
    operations.DefragmentAll.route_to(lambda context, _: defragment_all(context)),
    operations.CompactAndDefragment.route_to(lambda context, _: compact_and_defragment(context)),
    operations.AutoDefragment.route_to(lambda context, _: auto_defragment(context)),
    operations.SnapshotAndAutoDefragment.route_to(
        lambda context, _: _run_snapshot_job(context, on_demand=False) | auto_defragment(context)
    ),
    operations.Idle.route_to(lambda *_: operations.UpkeepResponse(Nothing="the scheduled upkeep is turned off")),
    operations.ListUsers.route_to(lambda context, _: authentication.list_users_and_access_gaps(context)),
    operations.AddUser.route_to(authentication.add_user),
    operations.AddUserWithPrefixes.route_to(authentication.add_user_with_prefixes),
    operations.ChangeUser.route_to(authentication.change_user),
    operations.RemoveUser.route_to(lambda context, request: authentication.remove_user(context, request.user)),
    operations.EnableAuthentication.route_to(lambda context, _: authentication.enable_authentication(context)),
    operations.DisableAuthentication.route_to(lambda context, _: authentication.disable_authentication(context)),
    operations.SurveyOldMembers.route_to(lambda context, _: adoption.survey_old_members(context)),
    operations.RemoveOldMember.route_to(
        lambda context, request: adoption.remove_next_old_member(context, request.members)
    ),
)  # fmt: skip


@limit_retries()
def handler(event: object, context: Any) -> dict[str, Any]:
    """Run the maintenance action that the Lambda event names, such as ``{"action": "snapshot"}``."""
    return run_maintenance_action(
        ManagedStack(create_services(), os.environ["STATE_PREFIX"]), event, get_time_budget(context)
    )
