"""Decide whether the stack can update itself to replace members."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_description import STALE_STATUS_SECONDS, StackDescription
from etcd_resize.model.aws.stack_status import Phase
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.plan import (
    Wait,
    WaitCause,
)
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER, Outages

DIVERGED_CAUSE: WaitCause = "diverged"
"""The cause of a wait for a decision about the data of diverged members."""
WAIT_FOR_KEY = Wait(
    "key", "the test upload with the KMS key has not succeeded, so no member is replaced automatically"
)
"""Without this wait, the stack would refuse the replacement, and the failed update would block all later ones."""
REFRESH_PARAMETER = "RefreshDays"
"""The stack parameter that enables the automatic refresh of all members."""
HEAL_AFTER_MINUTES_CHOICES = (5, 10, 15, 20, 30, 45, 60, 120, 240, 480, 1440)
"""The values that the template accepts for HealAfterMinutes, in addition to 0."""
MAX_REFRESH_DAYS = 365
UPDATE_VISIBLE_SECONDS = 2 * STALE_STATUS_SECONDS
"""After this time, the stack's status is no longer the one from before a recorded update."""


@dataclass(frozen=True)
class RollbackEvidence:
    """The facts that decide whether the stack may update itself after a rollback."""

    has_own_update_failed: bool = False
    """Whether the stack has tried to update itself, and no update has succeeded since."""
    do_members_match: bool = False
    """Whether the stack's members are known to be exactly its members in the cluster."""


NO_EVIDENCE = RollbackEvidence()


def clear_self_update_after_success(outages: Outages, stack: StackDescription, now: float) -> Outages:
    """Return the outages without the stack's own update if that or a later update has succeeded.

    Read ``outages`` before ``stack``. Otherwise, the success may be older than the recorded update.
    """
    update = outages.self_update
    if not update or stack.status.phase != Phase.SUCCEEDED:
        return outages

    is_applied = stack.parameters.get(AUTOMATIC_REPLACEMENT_PARAMETER) == update.replacement
    may_be_stale = not is_applied and now - update.requested_at < UPDATE_VISIBLE_SECONDS
    return outages if may_be_stale else replace(outages, self_update=None)


def find_self_update_problem(
    stack: StackDescription,
    parameter_name: str = "HealAfterMinutes",
    evidence: RollbackEvidence = NO_EVIDENCE,
) -> Problem | None:
    """Return the problem that prevents this stack from updating itself to replace members, or None.

    ``parameter_name`` is the parameter that enables the automatic replacement. The suggested command sets that
    parameter to its next allowed value, because an update must change something, and this change affects no member.
    """
    value = int(stack.parameters.get(parameter_name, "0"))
    allowed_values = (
        range(1, MAX_REFRESH_DAYS + 1) if parameter_name == REFRESH_PARAMETER else HEAL_AFTER_MINUTES_CHOICES
    )
    next_value = next((candidate for candidate in allowed_values if candidate > value), allowed_values[-2])
    update_command = f"etcd-resize deploy {parameter_name}={next_value}"
    consequence = "so no member is replaced automatically"

    if stack.parent:
        return Problem(
            "stack", f"the stack is nested in another one, {consequence}", f"set {parameter_name}=0"
        )
    if not stack.role:
        role_command, warning = "etcd-resize role", ""
        if not stack.parameters.get("RolePrefix"):  # A stack cannot get a prefix after its creation.
            role_command += " --whole-account"
            warning = (
                ". That role reaches other workloads' secrets and buckets. If you do not want it, set"
                f" {parameter_name}=0"
            )

        return Problem(
            "stack",
            f"the stack has no service role, {consequence}",
            f"run {role_command}, then change {parameter_name} with etcd-resize deploy{warning}",
            f"{role_command} && {update_command}",
        )
    if failure := _describe_blocking_failure(stack, evidence):
        text = f"{failure}, {consequence} until an update succeeds"
        return Problem(
            "stack", text, f"correct its cause and repeat it, or change only {parameter_name}", update_command
        )
    return None


def _describe_blocking_failure(stack: StackDescription, evidence: RollbackEvidence) -> str:
    """Describe the failed update that keeps the stack from updating itself, or return an empty string.

    A user's update does not count if its rollback has restored the members.
    """
    status = stack.status
    if status.phase == Phase.SUCCEEDED or status.is_changing:
        return ""

    failure = f"the last update of the stack failed ({status})"
    if status.phase != Phase.ROLLED_BACK:
        return failure
    if evidence.has_own_update_failed:
        return f"an automatic update of the stack failed ({status})"
    if not evidence.do_members_match:
        return f"{failure}, and its members may differ from the cluster's"
    return ""


def plan_wait_if_members_diverged(divergences: Collection[Divergence]) -> Wait | None:
    """Return a wait step if a member may have writes that the cluster lacks. A person must decide about those."""
    if not divergences:
        return None
    names = ", ".join(divergence.member for divergence in divergences)
    return Wait(
        DIVERGED_CAUSE,
        f"{names} may have writes that the cluster lacks, so no member is replaced automatically",
    )


def plan_wait_if_stack_busy(stack: StackDescription) -> Wait | None:
    """Return a wait step if an operation on the stack is in progress."""
    if not stack.status.is_changing:
        return None
    return Wait("busy", f"the stack is being changed ({stack.status})")
