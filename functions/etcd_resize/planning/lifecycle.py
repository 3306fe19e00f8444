"""Decide what the Create and the Delete of a ``Custom::EtcdCluster`` mean for the stored cluster.

CloudFormation has no event for a rename. It creates the resource with the new logical ID, and deletes the old one in
the cleanup, or the new one after a rollback. Either Delete looks like the deletion of the stack, and the function may
not read the status of a stack that borrows it. A cluster therefore has only one resource: the Create of a second one is
refused, and the Delete of that second one is ignored.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import ClusterResourceRecord, DeletionStop, State

_STACK_DELETION_STATUSES = frozenset({StackStatus.DELETE_IN_PROGRESS, StackStatus.ROLLBACK_IN_PROGRESS})
_UPDATE_STATUSES = frozenset({StackStatus.UPDATE_IN_PROGRESS, StackStatus.UPDATE_ROLLBACK_IN_PROGRESS})


@dataclass(frozen=True)
class ClusterEvent:
    """The facts that tell which resource an event of ``Custom::EtcdCluster`` belongs to."""

    action: str
    stack_id: str
    logical_id: str
    event_id: str
    has_regular_id: bool = True
    """Whether the physical ID is the one that only an accepted Create gets. Without a response, it is made up."""
    signed_at: float = 0.0
    """When CloudFormation sent the event, or 0 if that is unknown."""
    stack_status: str = ""
    """The status under which the stack has sent the event, or empty if it is unknown."""


def is_cluster_deleted(state: State, stack_id: str) -> bool:
    """Return whether the stored cluster has had its Delete, or belongs to an earlier stack with this name."""
    if _belongs_to_other_stack(state, stack_id):
        return True
    if state.resource.logical_id:
        return state.resource.is_deleted

    # A state that names no resource records only a Delete that has succeeded.
    has_left_shared_cluster = state.reconciled_member_lists[:1] == ((),)
    return state.deleting or has_left_shared_cluster


def is_second_resource(state: State, create: ClusterEvent) -> bool:
    """Return whether another resource already manages the cluster for which this Create asks."""
    if is_cluster_deleted(state, create.stack_id):
        return False
    if state.resource.logical_id:
        return state.resource.logical_id != create.logical_id

    # The state was rebuilt, or stored before release 0.17, so the logical ID is unknown.
    is_repeated = create.event_id == state.lock.event_id
    return bool(state.reconciled_member_lists) and not is_repeated and not _may_have_refused_delete(state)


def _may_have_refused_delete(state: State) -> bool:
    """Return whether the last event was refused, and may have been a Delete. A rollback follows a refused Update."""
    return state.lock.ended and state.lock.verdict.stack_status not in _UPDATE_STATUSES


def is_real_deletion(state: State, delete: ClusterEvent) -> bool:
    """Return whether a Delete is meant for the resource that manages the cluster. Only evidence makes this false."""
    if _belongs_to_other_stack(state, delete.stack_id):
        return _may_be_of_present_stack(state, delete)

    owner = state.resource.logical_id
    is_stack_being_deleted = delete.stack_status in _STACK_DELETION_STATUSES
    if owner == delete.logical_id or is_stack_being_deleted:
        return True

    if owner:
        return _may_be_of_renamed_owner(state, delete)
    return _may_be_of_unrecorded_owner(state, delete)


def _may_be_of_present_stack(state: State, delete: ClusterEvent) -> bool:
    """Return whether a Delete may be meant for the cluster, although the state names another stack of its name."""
    return delete.has_regular_id and not _is_older_than_lock(state, delete)


def _may_be_of_renamed_owner(state: State, delete: ClusterEvent) -> bool:
    """Return whether a Delete may be meant for the cluster, although the state names another resource."""
    # The cleanup of a rollback deletes only what the update has created, and an accepted Create records its resource.
    is_cleanup_of_rollback = delete.stack_status == StackStatus.UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS
    if is_cleanup_of_rollback or _is_older_than_lock(state, delete) or state.resource.may_have_predecessor:
        return False
    return delete.has_regular_id


def _may_be_of_unrecorded_owner(state: State, delete: ClusterEvent) -> bool:
    """Return whether a Delete may be meant for the cluster, if the state names no resource."""
    if state.reconciled_member_lists:
        # The cluster is complete, so a Create without a response was that of a second resource.
        return delete.has_regular_id
    return True


def _is_older_than_lock(state: State, delete: ClusterEvent) -> bool:
    return 0 < delete.signed_at < state.lock.verdict.date


def record_event(state: State, event: ClusterEvent) -> State:
    """Return the state which records that the event's resource manages the cluster, or that it has been deleted."""
    state = state.with_stack_id(event.stack_id)
    if event.action == "Delete":
        return replace(state, resource=ClusterResourceRecord(event.logical_id, is_deleted=True))

    if state.resource.logical_id == event.logical_id:
        resource = replace(state.resource, is_deleted=False)
    else:
        # A state that names no resource can have recorded the cleanup of a rename as a deletion.
        is_doubtful = event.action == "Create" and state.has_data and not state.resource.logical_id
        resource = ClusterResourceRecord(event.logical_id, may_have_predecessor=is_doubtful)
    return replace(
        state, resource=resource, deleting=False, deletion_verdict=None, deletion_stop=DeletionStop()
    )


def forget_cluster(state: State, stack_id: str) -> State:
    """Return the state of a stack that has no cluster yet. The lock stays, so that late events are still dropped."""
    return State(stack_id, lock=state.lock)


def _belongs_to_other_stack(state: State, stack_id: str) -> bool:
    return state.stack_id not in {"", stack_id}
