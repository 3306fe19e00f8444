"""Take back the members that have returned while a recovery still waits for its new instances.

This module only changes the stored state. The command then starts the instances, and repairs the cluster from their
data, as after any interrupted recovery.
"""

from __future__ import annotations

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.model.recovery.request import RecoveryReply, RecoveryRequest
from etcd_resize.planning.recovery.phases import enter_stopping_with_returned_members
from etcd_resize.planning.recovery.plans import SurvivingMembers
from etcd_resize.planning.recovery.standing import (
    is_before_point_of_no_return,
    list_fallback_instances,
    list_returned_members_within_reach,
)
from etcd_resize.recovery.locking import build_lock_request


def readmit_returned_members(
    stack: ManagedStack, request: RecoveryRequest, survivors: SurvivingMembers
) -> RecoveryReply:
    """Begin a repair from the members that have returned, unless this is a dry run, and reply with their names.

    Raises Refused if a stack update may be starting the new cluster.
    """
    state = stack.state
    members = _select_members(state, request, survivors)

    if members:
        _check_stack_is_at_rest(stack, members)  # A refusal must not take the lock from an update.
    if members and not request.dry_run:
        lock = stack.acquire_lock(build_lock_request(stack, request, state))
        _check_stack_is_at_rest(stack, members)
        members = _select_members(lock.state, request, survivors)
        if members:
            lock.write_state(enter_stopping_with_returned_members(lock.state, members, request.run_id))

    names = {managed.name for managed in members} - set(request.give_up)
    return {"Returned": ", ".join(sorted(names))}


def _select_members(
    state: State, request: RecoveryRequest, survivors: SurvivingMembers
) -> list[ManagedMember]:
    """Return the members to take back. If one has returned, all come back, so that no earlier consent stays in force.

    While all of them are still as the user has abandoned them, the way through a stack update stays open.
    """
    if state.checkpoint and not is_before_point_of_no_return(state):
        return []

    fallback_instances = list_fallback_instances(state, survivors)
    members = [
        managed
        for managed in survivors.members
        if managed.instance in fallback_instances and not survivors.is_instance_terminated(managed)
    ]
    is_any_within_reach = any(
        managed in members and managed.name not in request.give_up
        for managed in list_returned_members_within_reach(state, survivors)
    )
    return members if is_any_within_reach else []


def _check_stack_is_at_rest(stack: ManagedStack, members: list[ManagedMember]) -> None:
    status = stack.services.stacks.describe(stack.name).status
    if status and not status.is_changing:
        return

    names = ", ".join(sorted(managed.name for managed in members))
    raise Refused(
        f"{names} may have returned with the newest data, but an update of the stack may be starting a new cluster",
        "to keep that data, cancel the update, which would terminate it. When the stack is at rest, run this again",
    )
