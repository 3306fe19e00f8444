"""Plan the repair that keeps clients away from diverged members, and saves their databases."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from etcd_resize.planning.health.assessment import join_names
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.state.state_repair import Repair


def plan_isolation(
    operations: StackOperations, situation: Situation, give_up: Collection[str]
) -> list[Repair]:
    """Return the repair for the diverged members whose data is neither saved nor given up, if there are any."""
    members = [member for member in situation.assessment.unsaved_members if member.name not in give_up]
    description = f"stop etcd on {join_names(members)}, and save the data in the bucket"
    names = [member.name for member in members]
    return [Repair(description, partial(operations.isolate_members, names))] if members else []


def describe_effect_on_clients(situation: Situation) -> str:
    """Return what the user must know before confirming the isolation."""
    if situation.report.has_quorum:
        return "No data is changed, and the other members keep serving."
    return (
        "No data is changed, but clients that use these members can no longer read or write. etcd-resize status then"
        " says how to continue."
    )
