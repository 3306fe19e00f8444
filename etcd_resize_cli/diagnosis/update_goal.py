"""Work out which members a running update, or its rollback, adds and removes. This module does no I/O.

The goal follows from the stack's parameters and instances, so it is known before the function has logged a plan.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.terminal.formatting import format_count


@dataclass(frozen=True)
class UpdateGoal:
    """What a running update, or its rollback, does to the members. It is empty if no such change is known."""

    text: str = ""
    marks: Mapping[str, str] = field(default_factory=dict)
    """The word ``joins`` or ``leaves`` for each member that has yet to do so, by instance ID."""


def find_update_goal(situation: Situation, started_at: float | None) -> UpdateGoal:
    """Return the goal of the update that has started at this time, or of its rollback. None means no known update."""
    if started_at is None or not situation.parameters.has_size:
        return UpdateGoal()

    # Other stacks can add members of other names through this stack's function.
    numbers = {situation.parameters.format_member_name(number): number for number in MEMBER_NUMBERS}
    instances = [instance for instance in situation.instances if instance.member in numbers]
    # EC2 reports whole seconds.
    new = [instance for instance in instances if instance.created_at >= int(started_at)]
    old = [instance for instance in instances if instance not in new]
    new_names = {instance.member for instance in new}

    is_rollback = situation.status.is_in_rollback
    if is_rollback:
        # The parameters may still be those of the failed update, but it has not deleted any instance yet.
        size = max((numbers[instance.member] for instance in old), default=0)
        previous_size = size
        staying = old
    else:
        size = situation.parameters.size
        # The report's ``wanted`` can be the new size already. Its records keep a removed member until the last step.
        recorded = {managed.instance for managed in situation.report.managed}
        previous_size = max(
            (numbers[instance.member] for instance in old if instance.id in recorded), default=size
        )
        staying = [*new, *(instance for instance in old if instance.member not in new_names)]

    staying = [instance for instance in staying if numbers[instance.member] <= size]
    replaced = sorted({instance.member for instance in old if numbers[instance.member] <= size} & new_names)
    marks = {instance.id: _choose_mark(situation.report, instance, staying) for instance in instances}

    if not size or (size == previous_size and not new and not any(marks.values())):
        return UpdateGoal()
    return UpdateGoal(_describe_goal(previous_size, size, replaced, is_rollback=is_rollback), marks)


def _choose_mark(report: HealthReport, instance: MemberInstance, staying: Sequence[MemberInstance]) -> str:
    """Return whether the member of an instance still ``joins`` or ``leaves``, or else an empty string."""
    if not report.members:
        return ""

    member = next((member for member in report.members if member.address == instance.address), None)
    if instance not in staying:
        return "leaves" if member else ""

    # If an earlier rollback has left a second instance of this name, it is unknown which one the stack wants.
    is_ambiguous = sum(other.member == instance.member for other in staying) > 1
    is_voter = member is not None and not member.learner
    return "" if is_voter or is_ambiguous or instance.is_terminated else "joins"


def _describe_goal(previous_size: int, size: int, replaced: Sequence[str], *, is_rollback: bool) -> str:
    """Return a line with the sizes and the names of the replaced members."""
    text = format_count(size, "member")
    if is_rollback:
        text = f"back to {text}"
    elif size != previous_size:
        text = f"from {previous_size} to {text}"

    if replaced:
        action = "undoing the replacement of" if is_rollback else "replacing"
        text += f", {action} {', '.join(replaced)}"
    return f"Goal: {text}."
