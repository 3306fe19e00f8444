"""Recognize an event of CloudFormation that has arrived after its update, so that it changes nothing.

Lambda queues an event for up to an hour while the function is throttled. If the user cancels the update meanwhile, the
event can arrive during the rollback, during the next update, or after both. The lock has never seen it, and would take
it for the newest event.

To drop an event for which CloudFormation waits is as harmful as to apply a late one. An event is therefore dropped only
for positive evidence. A digest that merely differs from that of the stored settings is none, because a late event of
``Custom::EtcdSettings`` may have overwritten them.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace

from etcd_resize.cloudformation.request import ClusterProperties, Request, hash_properties
from etcd_resize.engine.rollback import fetch_stack_status
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import MAX_PAST_EVENTS
from etcd_resize.errors import EtcdResizeError, Overtaken, Refused, Retryable
from etcd_resize.model.instances import TERMINATED
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import (
    ROLLBACK_STATUS,
    STALE_STATUS_SECONDS,
    UPDATE_STATUS,
    LockRecord,
    State,
    StoredSettings,
)

POLL_INTERVAL_SECONDS = 2.0
_SENDING_STATUSES = frozenset(
    {
        "CREATE_IN_PROGRESS",
        UPDATE_STATUS,
        ROLLBACK_STATUS,
        "IMPORT_IN_PROGRESS",
        "IMPORT_ROLLBACK_IN_PROGRESS",
    }
)
"""The statuses in which CloudFormation may be waiting for the response to a Create or an Update."""

logger = logging.getLogger(__name__)


def check_event_is_still_awaited(
    services: Services, request: Request, state: State | None = None
) -> str | None:
    """Raise Overtaken if the event is a Create or an Update for which CloudFormation certainly no longer waits.

    ``state`` is the stored state for an event of ``Custom::EtcdCluster``, and None for one of the settings. Raises
    Refused for an event that cannot succeed, so that CloudFormation gets a response if it does wait.

    Returns the stack's status under which the event is admitted, if it is known. Another answer could be older.
    """
    if request.action == "Delete":
        return None
    deadline = services.clock.monotonic() + STALE_STATUS_SECONDS
    while True:
        status = fetch_stack_status(services, request)
        if not (error := _find_evidence_of_lateness(services, request, status, state)):
            return status
        if services.clock.monotonic() >= deadline:
            if isinstance(error, Retryable):
                return status
            raise error
        logger.info("checking again, because the evidence may be outdated: %s", error)
        services.clock.sleep(POLL_INTERVAL_SECONDS)


def admit_cluster_event(services: Services, request: Request, state: State, lock: LockRecord) -> LockRecord:
    """Check that an event of ``Custom::EtcdCluster`` is still awaited, and add the evidence to its ``lock``."""
    check_event_is_still_awaited(services, request, state)
    properties, stored = request.properties, services.state_store.read_settings(request.prefix)
    if not isinstance(properties, ClusterProperties) or not stored:
        return replace(lock, settings_event_id="")
    if request.goal in state.lock.undone_goals and not _may_be_requested_again(properties, stored, state):
        raise Refused("the update of this event has been rolled back", "deploy again")
    if lock.attempt == 1:
        lock = replace(lock, undone_goals=_list_undone_goals(request, properties, state))
    has_stored_settings = hash_properties(stored.properties) == properties.digest
    return replace(lock, settings_event_id=stored.lock.event_id if has_stored_settings else "")


def _list_undone_goals(request: Request, properties: ClusterProperties, state: State) -> tuple[str, ...]:
    """Return the goals of the unfinished updates that this event, or an earlier one with its goal, has rolled back.

    An event that asks for what the cluster already has is such a rollback, and its ``OldResourceProperties`` name the
    update. Unlike the stack's status, that evidence cannot be outdated.
    """
    has_same_goal = request.goal == state.lock.goal
    has_same_members = state.reconciled_member_lists[:1] == (tuple(map(str, properties.members)),)
    if not (has_same_goal or (has_same_members and properties.digest == state.digest)):
        return ()
    goals = (request.previous_goal, *(state.lock.undone_goals if has_same_goal else ()))
    return tuple(goal for goal in dict.fromkeys(goals) if goal not in {"", request.goal})[:MAX_PAST_EVENTS]


def _may_be_requested_again(properties: ClusterProperties, stored: StoredSettings, state: State) -> bool:
    """Return whether CloudFormation may be asking again for properties that it has rolled back.

    A repeated update launches its own instances, because the cleanup terminates those of the first. It also stores its
    settings again, although a late event may have overwritten them since.
    """
    if _list_new_members(properties, state):
        return False
    if not state.lock.settings_event_id:  # The template may pass a constant instead of the digest.
        return True
    has_new_settings = stored.lock.event_id != state.lock.settings_event_id
    return properties.digest == hash_properties(stored.properties) or (
        has_new_settings and properties.digest == hash_properties(stored.previous_properties)
    )


def _list_new_members(properties: ClusterProperties, state: State) -> list[DesiredMember]:
    """Return the desired members that the cluster has not had. There are none before its first reconciliation."""
    if not state.reconciled_member_lists:
        return []
    known_entries = {str(managed.desired) for managed in state.members}.union(*state.reconciled_member_lists)
    return [desired for desired in properties.members if str(desired) not in known_entries]


def _find_evidence_of_lateness(
    services: Services, request: Request, status: str | None, state: State | None
) -> EtcdResizeError | None:
    """Return the error with which the event must end unless the evidence changes, or None if it may be awaited.

    A Retryable is only a suspicion. The event is handled unless better evidence turns up in time.
    """
    stored, properties = services.state_store.read_settings(request.prefix), request.properties
    if stored and stored.stack_id != request.stack_id:
        stored = None
    if (
        stored
        and isinstance(properties, ClusterProperties)
        and properties.digest in stored.rolled_back_digests
    ):
        raise Overtaken("the update of this event has been rolled back")  # This cannot be outdated.
    if status and status not in _SENDING_STATUSES:
        return Overtaken(f"this event has arrived after its update, and the stack is in {status}")
    if stored and state:
        return _judge_cluster_event(services, request, status, stored, state)
    if stored and status == ROLLBACK_STATUS and _are_settings_left_behind_by_rollback(request, stored):
        return Overtaken("this event has arrived after the rollback of its settings")
    if stored and status and _contradicts_status(services, request, status, stored):
        # The events that follow rely on this status, too, to tell an update from a rollback.
        return Retryable(f"this event does not fit the status {status}, which may be outdated")
    return None


def _contradicts_status(services: Services, request: Request, status: str, stored: StoredSettings) -> bool:
    """Return whether a new event of the settings looks like an update during a rollback, or the reverse.

    An update that is repeated asks for the settings that were rolled back. A rollback asks for those that the cluster
    has applied, or for the previous ones after ``Custom::EtcdCluster`` has failed.
    """
    if stored.lock.event_id == request.event_id:
        return False
    digest = hash_properties(request.raw_properties)
    if status == ROLLBACK_STATUS:
        return digest in stored.rolled_back_digests
    if stored.origin != "update":
        return False
    state = services.state_store.read_state(request.prefix)[0]
    return digest == state.digest or (
        state.lock.ended and request.raw_properties == stored.previous_properties
    )


def _are_settings_left_behind_by_rollback(request: Request, stored: StoredSettings) -> bool:
    """Return whether no rollback can be asking for the settings of this event.

    That is so if a rollback has already restored other settings, or if an earlier one has undone these.
    """
    if request.raw_properties in (stored.properties, stored.previous_properties):
        return False
    return (
        stored.origin == "rollback" or hash_properties(request.raw_properties) in stored.rolled_back_digests
    )


def _judge_cluster_event(
    services: Services, request: Request, status: str | None, stored: StoredSettings, state: State
) -> EtcdResizeError | None:
    """Return the evidence against an event of ``Custom::EtcdCluster`` while the stack may be updating, if any."""
    properties = request.properties
    assert isinstance(properties, ClusterProperties)  # noqa: S101 - This narrows the type for mypy.
    if status is None:
        is_deleting = state.lock.goal == request.deletion_goal and not state.lock.ended
        is_late = is_deleting and request.action == "Update"
        return Overtaken("this event has arrived after the Delete of its resource") if is_late else None
    if status == ROLLBACK_STATUS:
        return _judge_event_during_rollback(services, properties, stored, state)
    if _is_superseded_by_next_update(properties, stored, state):
        return Overtaken("this event has arrived after that of the next update")
    return _find_conflicting_certificate_settings(properties, stored) or _find_terminated_new_instance(
        services, properties, state
    )


def _judge_event_during_rollback(
    services: Services, properties: ClusterProperties, stored: StoredSettings, state: State
) -> EtcdResizeError | None:
    """Return the evidence that an event is that of the failed update, whose settings are not rolled back yet.

    A rollback lists members that the cluster has had. The digests prove that the stored records know the update,
    because a state that was rebuilt has forgotten the earlier members. An event that lists such members can also be a
    rollback whose settings were stored under an outdated status.

    An update that changes only SubnetIds stores no settings, so their origin says nothing about it.
    """
    current_digest = hash_properties(stored.properties)
    known_digests = {current_digest, hash_properties(stored.previous_properties)}
    if properties.digest not in known_digests:  # The event may come from an even earlier update.
        return _find_terminated_new_instance(services, properties, state)
    if state.digest not in known_digests:
        return None
    if stored.origin != "update" and properties.digest != state.digest:
        return None
    if tuple(map(str, properties.members)) not in state.reconciled_member_lists:
        return Overtaken("this event has arrived during the rollback of its update")
    if properties.digest == current_digest != state.digest:
        return Retryable("the rollback may be about to replace the settings of this event")
    return None


def _is_superseded_by_next_update(
    properties: ClusterProperties, stored: StoredSettings, state: State
) -> bool:
    """Return whether the event has the previous settings, while one with the current settings has already arrived.

    That other event proves that CloudFormation has accepted the current settings, so they are not from a late event.
    """
    has_current_arrived = state.lock.settings_event_id == stored.lock.event_id != ""
    has_changed = stored.previous_properties != stored.properties
    return (
        has_current_arrived
        and has_changed
        and properties.digest == hash_properties(stored.previous_properties)
    )


def _find_conflicting_certificate_settings(
    properties: ClusterProperties, stored: StoredSettings
) -> Refused | None:
    """Return an error if the event has the previous settings, and the stored ones would change the certificates.

    Either this event is late, or a late event of the settings has overwritten those of its update. The members would
    get certificates that their clients reject. A rollback stores the right settings again.
    """
    previous, current = dict(stored.previous_properties), dict(stored.properties)
    names = [name for name in ("Domain", "TlsAuthorities") if previous.get(name) != current.get(name)]
    if names and properties.digest == hash_properties(stored.previous_properties):
        text = f"the event of another update has changed the stored {' and '.join(names)}"
        return Refused(text, "deploy again")
    return None


def _find_terminated_new_instance(
    services: Services, properties: ClusterProperties, state: State
) -> Refused | None:
    """Return an error if the event would add a member whose instance is terminated.

    That is so after the cleanup of the event's rollback. Nothing else tells the event from that of a repeated growth or
    replacement, which has the same settings.
    """
    for desired in _list_new_members(properties, state):
        with suppress(Refused):  # Without an answer of EC2, the event cannot be judged.
            if services.instances.get_state_and_scheduled_stop(desired.instance).state == TERMINATED:
                text = f"{desired.name} should run on {desired.instance}, which is terminated"
                return Refused(text, "deploy again")
    return None


def wait_for_twin_event(services: Services, request: Request, deadline: float, earlier_waits: int) -> bool:
    """Wait until the twin that has overtaken this event has finished. Return False if the lock's holder is no twin.

    A twin is another event with the same goal, as when a cancelled update is repeated. Nothing shows for which of them
    CloudFormation waits, so both must respond. The wait ends halfway to the deadline, because the twin may have died.

    A settled state does not prove that the twin has responded. The pause therefore doubles with each of the
    ``earlier_waits``, so that the two events cannot take the lock from each other forever.
    """
    clock = services.clock
    give_up_at = (clock.monotonic() + deadline) / 2
    state = services.state_store.read_state(request.prefix)[0]
    while state.lock.goal == request.goal and state.lock.event_id != request.event_id:
        clock.sleep(POLL_INTERVAL_SECONDS * 2**earlier_waits)
        state = services.state_store.read_state(request.prefix)[0]
        has_finished = state.deleting if request.action == "Delete" else state.settled
        if has_finished or state.lock.ended or clock.monotonic() >= give_up_at:
            return True
    return False
