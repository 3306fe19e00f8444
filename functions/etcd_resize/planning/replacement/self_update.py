"""Decide whether the stack can update itself to replace members."""

from __future__ import annotations

from collections.abc import Collection

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.aws.stack_status import Phase
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.plan import (
    Wait,
    WaitCause,
)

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


def find_self_update_problem(
    stack: StackDescription, parameter_name: str = "HealAfterMinutes"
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
    if stack.status.phase != Phase.SUCCEEDED and not stack.status.is_changing:
        text = f"the last update of the stack failed ({stack.status}), {consequence} until an update succeeds"
        return Problem(
            "stack", text, f"correct its cause and repeat it, or change only {parameter_name}", update_command
        )
    return None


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
