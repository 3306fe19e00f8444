"""Keep the newest snapshot from expiring while the cluster cannot take another one.

Its age proves no outage, because the schedule can be longer than the retention. A quorum does not prove that snapshots
work, either. ``Provider`` therefore tries to take a snapshot shortly before the newest one expires, and copies that one
to a permanent name only if the attempt fails. The copy is then the newest snapshot, so an outage leaves only one.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError, MalformedRecord, Missing, Retryable, UnusableSource
from etcd_resize.maintenance import snapshot_job
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import State
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.maintenance.snapshot_expiry import select_expiring_snapshots
from etcd_resize.planning.recovery.snapshot_lineage import backfill_recovery_record
from etcd_resize.planning.recovery.standing import get_last_effective_recovery

DEFAULT_RETENTION_DAYS = 14
"""The default of ``SnapshotRetentionDays``, for a user's template that lacks this parameter."""

logger = logging.getLogger(__name__)


def keep_newest_snapshots_of_all_stacks(services: Services, deadline: float) -> None:
    """Replace or keep each stack's newest snapshot if it is about to expire. ``deadline`` is in monotonic seconds.

    A failure is logged and is not raised, because the next attempt is within the hour.
    """
    for prefix in services.state_store.list_stack_prefixes(include_missing_state=True):
        try:
            _keep_newest_snapshot(ManagedStack(services, prefix), deadline)
        except EtcdResizeError as error:
            logger.warning("cannot keep the newest snapshot of %s from expiring: %s", prefix, error)


def _keep_newest_snapshot(stack: ManagedStack, deadline: float) -> None:
    description = stack.services.stacks.describe(stack.name)
    if description.status == StackStatus.DELETE_IN_PROGRESS:  # The deletion keeps the newest data itself.
        return

    retention_days = float(description.parameters.get("SnapshotRetentionDays", DEFAULT_RETENTION_DAYS))
    if not _list_expiring_snapshots(stack, retention_days):
        return

    has_schedule = description.parameters.get("SnapshotRate") not in {"", "off"}
    if _try_snapshot(stack, deadline, has_schedule=has_schedule):
        return

    # The attempt can take minutes. A copy would be listed after any snapshot that has arrived in the meantime.
    _copy_first_intact_snapshot(stack, _list_expiring_snapshots(stack, retention_days))


def _list_expiring_snapshots(stack: ManagedStack, retention_days: float) -> list[str]:
    now = stack.services.clock.time()
    uris = stack.services.snapshots.list_snapshot_uris(stack.cluster)
    recovery = get_last_effective_recovery(_read_state_or_default(stack))
    recovery = backfill_recovery_record(recovery, uris, now)
    return select_expiring_snapshots(uris, recovery, retention_days, now)


def _read_state_or_default(stack: ManagedStack) -> State:
    """Return the stored state, or an empty one if it is lost. The snapshots' times then decide which is newest."""
    try:
        return stack.state
    except (Missing, MalformedRecord):
        return State()


def _try_snapshot(stack: ManagedStack, deadline: float, *, has_schedule: bool) -> bool:
    """Take a regular snapshot, and return whether that has worked. Without a schedule, only look for its source.

    Half of the time is left for a copy, which needs less work than a snapshot of the same size.
    """
    now = stack.services.clock.monotonic()
    halfway = now + (deadline - now) / 2

    try:
        gateway = stack.connect(stack.reload())
        context = MaintenanceContext(stack, gateway, halfway)
        if has_schedule:
            snapshot_job.take_regular_snapshot(context)
        else:
            snapshot_job.wait_for_snapshot_source(context)
    except EtcdResizeError as error:
        logger.warning("the newest snapshot is about to expire, and no other can be taken: %s", error)
        return False
    return True


def _copy_first_intact_snapshot(stack: ManagedStack, uris: Sequence[str]) -> None:
    """Copy the first snapshot that passes its verification to a permanent name. A failed call to S3 is raised."""
    folder = stack.services.restore_folder
    state = _read_state_or_default(stack)
    # After a failed deletion, the copy must not pass for that deletion's final snapshot.
    deleted_at = state.lock.started_at if state.deleting else stack.services.clock.time()

    for uri in uris:
        try:
            snapshot = folder.describe_snapshot(uri)
            name = snapshot_names.format_copy_name(uri, snapshot.revision, deleted_at)
            copy = folder.verify_and_store_snapshot(stack.cluster, name, [uri], snapshot.version)
        except (UnusableSource, Retryable) as error:
            logger.warning("%s is damaged: %s", uri, error)
        else:
            logger.warning("%s is kept as %s, which never expires", uri, copy)
            return
