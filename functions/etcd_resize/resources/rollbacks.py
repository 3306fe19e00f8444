"""Let a rollback go on where an update would be refused, because a failed rollback blocks the stack."""

from __future__ import annotations

import logging
from dataclasses import replace

from etcd_resize.cloudformation.request import (
    Request,
)
from etcd_resize.engine.admission import readmit_as_rollback
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.engine.stranded_members import protect_stranded_members
from etcd_resize.errors import (
    Refused,
)

logger = logging.getLogger(__name__)


def admit_change(services: Services, request: Request, budget: float) -> tuple[Request, float]:
    """Return the event with which to change the members, and its seconds. Raise Refused if they must not change."""
    deadline = services.clock.monotonic() + budget
    stack = ManagedStack(services, request.prefix)
    rollback = check_change_allowed_unless_rollback(stack, request)
    if not rollback:
        return request, budget

    stack.reload()  # A rollback adds no new member, so it needs only the state and the settings.
    return rollback, deadline - services.clock.monotonic()


def check_change_allowed_unless_rollback(stack: ManagedStack, request: Request) -> Request | None:
    """Raise Refused if the cluster must not be changed now, unless CloudFormation is rolling the stack back.

    A change is forbidden if objects are missing from the stack's bucket, or if a recovery is unfinished. Returns
    None if the change is allowed, and the event with its final verdict if it is a rollback that must continue anyway.
    """
    try:
        stack.reload_state_and_check_ready_for_change()
    except Refused as reason:
        rollback = readmit_as_rollback(stack.services, request)
        if not rollback:
            raise
        logger.warning("the rollback continues, although %s", reason)
        return rollback
    return None


def accept_incomplete_rollback(executor: StepExecutor, reason: Refused) -> None:
    """Leave the cluster as it is after a rollback has failed for this ``reason``.

    Raises Refused if the members that could not be removed cannot be protected from the cleanup.
    """
    stack = executor.stack
    protect_stranded_members(executor, str(reason))
    logger.warning("the rollback leaves the cluster as it is: %s", reason)
    # The health report then shows which members differ from the desired ones.
    stack.lock.write_state(
        replace(stack.state.with_reconciled_members(executor.desired_members), settled=False)
    )


def leave_cluster_to_recovery(executor: StepExecutor) -> None:
    """Change no member in a rollback, because a recovery is unfinished. The recovery continues afterwards."""
    logger.warning("the rollback leaves the cluster as it is: its repair or restore has not finished")
    protect_stranded_members(executor)
