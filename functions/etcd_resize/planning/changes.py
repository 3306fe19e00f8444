"""Decide whether a change of the cluster is running.

The flag ``settled`` of the stored state cannot tell that by itself. It says that the members are those of the last
reconciliation, so it stays false after a recovery, an incomplete rollback or a crash, until the next update.
"""

from __future__ import annotations

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import State

CLUSTER_EVENT_TIMEOUT_SECONDS = 3600.0
"""How long CloudFormation waits for an event of ``Cluster``, which may be changing the members during that time."""
IDLE_STACK_TIMEOUT_SECONDS = 120.0
"""How long a change counts as running although the stack reports no operation, because that status can be stale."""
HEARTBEAT_TIMEOUT_SECONDS = 60.0
"""A recovery that has not written a heartbeat for this long is considered to have ended."""


def is_change_running(
    state: State, now: float, stack_status: StackStatus = StackStatus.UNKNOWN, *, grace_seconds: float = 0.0
) -> bool:
    """Return whether the holder of the stack's lock may be changing the cluster.

    A holder that crashes records nothing, so every change ends with a timeout. That timeout is short if the caller
    knows the ``stack_status``, and it shows no operation. An unfinished recovery outlasts the timeout, so work that
    must wait for one also has to check ``is_recovery_pending``. ``grace_seconds`` extends the timeout.
    """
    has_finished_recovery = state.lock.started_at < state.recovery.last_heartbeat and not is_recovery_pending(
        state
    )
    if state.settled or has_finished_recovery:
        return False
    is_stack_at_rest = bool(stack_status) and not stack_status.is_changing
    timeout = IDLE_STACK_TIMEOUT_SECONDS if is_stack_at_rest else CLUSTER_EVENT_TIMEOUT_SECONDS
    return now - state.lock.started_at < timeout + grace_seconds


def is_recovery_running(state: State, now: float) -> bool:
    """Return whether a function is at work on an unfinished repair or restore, or was so a moment ago."""
    return state.recovery.unfinished and now - state.recovery.last_heartbeat < HEARTBEAT_TIMEOUT_SECONDS


def is_recovery_pending(state: State) -> bool:
    """Return whether a repair or restore is running, was interrupted, or is waiting for new instances."""
    return state.recovery.unfinished or state.restarts_on_new_instances
