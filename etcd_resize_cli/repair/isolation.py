"""Plan the repair that keeps clients away from diverged members, and saves their databases."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from etcd_resize.planning.health.assessment import join_names
from etcd_resize_cli.confirmation.terms import Consequence, build_member_consequence
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.planned_repairs import Repair


def plan_isolation(
    operations: StackOperations, situation: Situation, give_up: Collection[str]
) -> list[Repair]:
    """Return the repair for the diverged members whose data is neither saved nor given up, if there are any."""
    members = [member for member in situation.assessment.unsaved_members if member.name not in give_up]
    if not members:
        return []

    consequences = [build_member_consequence("stop etcd on", member) for member in members]
    if not situation.report.has_quorum:
        consequences.append(Consequence("keep the clients of these members from reading and writing"))

    repair = Repair(
        f"stop etcd on {join_names(members)}, and save the data in the bucket",
        partial(operations.isolate_members, [member.name for member in members]),
        consequences,
        reason="a member has diverged data that is not saved",
    )
    return [repair]


def describe_effect_on_clients(situation: Situation) -> str:
    """Return what the user must know before confirming the isolation."""
    if situation.report.has_quorum:
        return "No data is changed, and the other members keep serving."
    return (
        "No data is changed, but clients that use these members can no longer read or write. etcd-resize status then"
        " says how to continue."
    )
