"""Check that a recovery may take the cluster's lock, and that the user's confirmation still holds under it."""

from __future__ import annotations

import logging

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE, ClusterProperties
from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import State
from etcd_resize.model.recovery.consent import RecoveryTerms
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning.changes import is_recovery_running
from etcd_resize.planning.recovery.consent import check_terms_hold, find_last_other_event
from etcd_resize.planning.recovery.phases import Observation, has_latest_quorum

logger = logging.getLogger(__name__)


def build_lock_request(
    stack: ManagedStack,
    request: RecoveryRequest,
    state: State,
    desired_members: tuple[DesiredMember, ...] = (),
) -> Request:
    """Build a synthetic CloudFormation Update request of ``Custom::EtcdCluster`` for a recovery.

    The recovery acquires the cluster's lock with this request, so that a later CloudFormation event stops the recovery.
    """
    run_id = request.run_id
    properties = ClusterProperties(stack.cluster, desired_members, state.digest)
    raw = (("ClusterName", stack.cluster),)
    return Request(
        "Update", CLUSTER_RESOURCE_TYPE, state.stack_id, run_id, "Cluster", "", run_id, properties, raw
    )


def check_no_other_recovery_runs(state: State, request: RecoveryRequest, now: float) -> None:
    """Raise Refused if another run of the command has written a heartbeat recently."""
    if is_recovery_running(state, now) and state.recovery.run_id != request.run_id:
        raise Refused(
            "another etcd-resize repair or restore is running, or has just ended",
            "run this again in a minute",
        )


def check_confirmation_holds(stack: ManagedStack, request: RecoveryRequest, observation: Observation) -> None:
    """Raise Refused if the cluster has changed since the preview, or if its stack is being updated.

    Updates are refused only from the phase ``stopping`` on. One that began earlier would fail at ``Cluster``, and its
    rollback would take the lock while the members are stopped. The stack's status can be outdated or unavailable, and
    not every update changes the settings, so both are checked.
    """
    state = stack.state
    confirmed = request.confirmed_terms
    is_continuation = state.recovery.unfinished and state.recovery.run_id == request.run_id
    stops_working_cluster = (
        bool(request.snapshot) and observation.has_quorum and not state.recovery.unfinished
    )
    needs_check = confirmed or stops_working_cluster
    if is_continuation or not needs_check:
        return

    current = observe_terms(stack, request, state, observation)
    has_new_settings = stack.services.state_store.read_settings(stack.prefix) != stack.stored_settings
    would_interrupt_change = stops_working_cluster and current.is_stack_changing
    if has_new_settings or would_interrupt_change:
        raise Refused("a change of the stack has begun", "run this again when it has finished")
    if confirmed:
        check_terms_hold(confirmed, current)


def observe_terms(
    stack: ManagedStack, request: RecoveryRequest, state: State, observation: Observation
) -> RecoveryTerms:
    """Return the terms that say which stack this is, what has last changed it, and whether its cluster works."""
    own_event_id = build_lock_request(stack, request, state).event_id
    return RecoveryTerms(
        stack_id=state.stack_id,
        recovery_number=state.recovery.number,
        cluster_event_id=find_last_other_event(state.lock, own_event_id),
        settings_event_id=stack.stored_settings.lock.event_id,
        is_stack_changing=_read_stack_status(stack).is_changing,
        has_quorum=has_latest_quorum(state, observation),
    )


def _read_stack_status(stack: ManagedStack) -> StackStatus:
    try:
        return stack.services.stacks.describe(stack.name).status
    except Refused as reason:  # An outage of CloudFormation must not block a recovery.
        logger.warning("cannot read the status of the stack: %s", reason)
        return StackStatus.UNKNOWN
