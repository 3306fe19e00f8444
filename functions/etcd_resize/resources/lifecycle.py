"""Track which ``Custom::EtcdCluster`` manages the stored cluster, and forget a cluster that no longer exists.

``planning.lifecycle`` has the decisions, and explains why a cluster has only one resource.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.cloudformation.request import Request, format_cluster_physical_id
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import Lock, ManagedStack
from etcd_resize.errors import Overtaken, Refused, Retryable
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.records import State
from etcd_resize.planning import lifecycle
from etcd_resize.planning.admission import check_not_superseded

REFUSED_PHYSICAL_ID = "never-created"
"""The physical ID of a ``Custom::EtcdCluster`` whose Create has certainly changed nothing. Its Delete is ignored."""
EDITS_PAGE = "docs/reference/custom-resources.md#edit-the-template"

logger = logging.getLogger(__name__)


class SecondResource(Refused):
    """A Create was refused, because another resource manages the cluster."""


class CreationUndecided(Refused):
    """A Create has failed before it was known whether another resource manages the cluster."""


def claim_cluster(services: Services, request: Request) -> None:
    """Record that the resource of this Create manages the cluster, and forget an earlier cluster that is gone.

    Raises SecondResource if another resource manages it, and CreationUndecided if the claim cannot be stored.
    """
    event = _describe_event(request)

    def claim(state: State) -> State:
        if lifecycle.is_second_resource(state, event):
            raise _build_second_resource_error(state, request)
        if _can_forget(services, request, state):
            state = lifecycle.forget_cluster(state, request.stack_id)
        return lifecycle.record_event(state, event)

    try:
        if not _update_state(services, request, claim):
            ManagedStack(
                services, request.prefix
            ).reload()  # This raises Missing, and names all missing objects.
    except SecondResource:
        raise
    except (Refused, Retryable) as reason:
        raise CreationUndecided.from_problem(reason.problem) from reason


@contextmanager
def refuse_if_overtaken_by_other_resource(services: Services, request: Request) -> Iterator[None]:
    """Respond to the Create of a second resource, even if a concurrent event of the first one has a later date.

    An overtaken event gets no response, but CloudFormation still waits for this one.
    """
    try:
        yield
    except Overtaken as error:
        if (request.action, request.resource_type) != ("Create", CLUSTER_RESOURCE_TYPE):
            raise
        try:
            state = services.state_store.read_state(request.prefix)[0]
        except (Refused, Retryable):
            raise error from None
        if state.resource.logical_id and lifecycle.is_second_resource(state, _describe_event(request)):
            raise _build_second_resource_error(state, request) from error
        raise


def _build_second_resource_error(state: State, request: Request) -> SecondResource:
    owner = state.resource.logical_id
    return SecondResource(
        f"the cluster {request.cluster} already has {f'the resource {owner}' if owner else 'a resource'} in this"
        f" stack, so {request.logical_id} would take its members away",
        f"keep {f'the logical ID {owner}' if owner else 'its logical ID'}, and list all members in that one"
        f" {CLUSTER_RESOURCE_TYPE}. See {EDITS_PAGE}",
    )


def is_delete_of_refused_resource(request: Request) -> bool:
    """Return whether CloudFormation is cleaning up after a Create that has changed nothing."""
    return request.action == "Delete" and request.previous_physical_id == REFUSED_PHYSICAL_ID


def accept_deletion(services: Services, request: Request) -> bool:
    """Return whether a Delete is meant for the resource that manages the cluster, and if so, record it.

    The record comes first, because CloudFormation's cleanup drops the resource even if its Delete fails.
    """
    event = _describe_event(request)
    state, version = services.state_store.read_state(request.prefix)
    if not version:
        # Without settings, no Create can have started a cluster.
        return event.has_regular_id or services.state_store.read_settings(request.prefix) is not None
    if not lifecycle.is_real_deletion(state, event):
        return False

    _update_state(services, request, lambda current: lifecycle.record_event(current, event))
    return True


def record_resource(lock: Lock, request: Request) -> None:
    """Record the resource of the event that holds the lock. A rebuilt state, or one from before 0.17, lacks it."""
    state = lifecycle.record_event(lock.state, _describe_event(request))
    if state != lock.state:
        lock.write_state(state)


def forget_cluster_if_gone(services: Services, request: Request) -> None:
    """Reset the stored state for a Create, if the cluster was deleted and all its instances are gone."""

    def forget(state: State) -> State:
        if _can_forget(services, request, state):
            logger.info("forgetting the deleted cluster of %s", request.prefix)
            return lifecycle.forget_cluster(state, request.stack_id)
        return state

    _update_state(services, request, forget)


def ignore_cluster_if_gone(services: Services, state: State) -> State:
    """Return the state that the next Create of ``Custom::EtcdCluster`` will find, without storing it.

    If a template has lost only its cluster and its members, the settings and the new members get their events first.
    """
    if lifecycle.is_cluster_deleted(state, state.stack_id) and not list_remaining_instances(services, state):
        return lifecycle.forget_cluster(state, state.stack_id)
    return state


def list_remaining_instances(services: Services, state: State) -> list[str]:
    """Return the members' instances that EC2 does not show as terminated. Raise Refused if a lookup fails.

    A stored member without the ID of its instance counts as remaining, under its name.
    """
    return [
        managed.instance or managed.name
        for managed in state.members
        if not managed.instance
        or services.instances.get_state_and_scheduled_stop(managed.instance).state != TERMINATED
    ]


def _can_forget(services: Services, request: Request, state: State) -> bool:
    """Return whether nothing is left of the stored cluster. Raise Refused if EC2 does not tell."""
    if not lifecycle.is_cluster_deleted(state, request.stack_id) or list_remaining_instances(services, state):
        return False

    # Members that could not leave a shared cluster still vote in it. The next resize removes them.
    if state.members and state.external_endpoints:
        view = ManagedStack(services, request.prefix).try_to_read_view()
        return not (view and view.has_any_host(state.addresses))
    return True


def _update_state(services: Services, request: Request, change: Callable[[State], State]) -> bool:
    """Apply a change to the stored state before the event has the lock. Return False if there is no state.

    A write stops the holder of the lock, so a superseded event of ``Custom::EtcdCluster`` raises Overtaken instead.
    """
    store = services.state_store
    while True:
        state, version = store.read_state(request.prefix)
        if not version:
            return False
        if request.resource_type == CLUSTER_RESOURCE_TYPE:
            check_not_superseded(request.delivery, state.lock, services.clock.time())

        changed = change(state)
        with suppress(Overtaken):  # Another event has written the state after it was read.
            if changed != state:
                store.write_state(request.prefix, changed, version)
            return True


def _describe_event(request: Request) -> lifecycle.ClusterEvent:
    return lifecycle.ClusterEvent(
        request.action,
        request.stack_id,
        request.logical_id,
        request.event_id,
        has_regular_id=request.physical_id == format_cluster_physical_id(request.cluster),
        signed_at=request.signed_at,
        stack_status=request.verdict.stack_status,
    )
