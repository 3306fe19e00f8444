"""Read and write the stored settings under the lock that orders CloudFormation's events."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.cloudformation.request import Request, hash_properties
from etcd_resize.engine.late_events import check_event_is_still_awaited
from etcd_resize.engine.rollback import fetch_stack_status, is_rollback_status
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import (
    build_next_lock_record,
)
from etcd_resize.errors import Overtaken, Refused
from etcd_resize.model.records import (
    UPDATE_STATUS,
    LockRecord,
    StoredSettings,
)


def lock_and_read_stored_settings(
    services: Services, request: Request
) -> tuple[StoredSettings | None, LockRecord, bool | None]:
    """Acquire the lock on the stack's settings in S3, and return the previous settings, the lock, and ``rolls_back``.

    The previous settings are None unless the event is an Update of a stack that has stored settings. ``rolls_back`` is
    whether the stack is rolling back, or None if CloudFormation does not answer.

    CloudFormation sends the event of a rollback while the function of the cancelled update may still be running.
    The lock is therefore written first, so that the older event can no longer write. Raises Overtaken if this event
    has already lost the lock to a later one, or has arrived after its update.
    """
    while True:
        stored = services.state_store.read_settings(request.prefix)
        # Ignore settings that an earlier stack with this name has left behind.
        if stored is None or stored.stack_id != request.stack_id:
            return None, build_next_lock_record(LockRecord(), request, services.clock.time()), False
        lock = _build_lock_unless_superseded(services, request, stored)
        status = check_event_is_still_awaited(services, request)
        # The check has read the settings again, so the condition of the write no longer refers to ``stored``.
        if services.state_store.read_settings(request.prefix) != stored:
            continue
        stored = replace(stored, lock=lock)
        if services.state_store.write_settings(request.prefix, stored):
            return (
                (stored, lock, is_rollback_status(status))
                if request.action == "Update"
                else (None, lock, False)
            )


def _build_lock_unless_superseded(services: Services, request: Request, stored: StoredSettings) -> LockRecord:
    """Return the event's next lock, or raise an error if an event with other properties has taken the lock from it.

    That event may be the late one. During an update, this one is therefore refused, so that it gets a response.
    """
    try:
        return build_next_lock_record(stored.lock, request, services.clock.time())
    except Overtaken as error:
        if stored.origin != "rollback" and fetch_stack_status(services, request) == UPDATE_STATUS:
            raise Refused(
                f"another event has changed the settings of {request.prefix}", "deploy again"
            ) from error
        raise


def write_settings_if_lock_held(
    services: Services, prefix: str, record: StoredSettings, previous: StoredSettings | None
) -> StoredSettings:
    """Store the settings, unless an event with other properties has taken the lock, and return them.

    If a copy of this event has replaced ``previous`` meanwhile, its record stands, because CloudFormation may have
    received its markers.

    That event may be the late one, so CloudFormation may still be waiting for this event. Only an update that its
    rollback has overtaken raises Overtaken. Any other update raises Refused, and its rollback then stores the settings
    again. A rollback is never refused, so it continues without storing them.
    """
    while True:
        stored = services.state_store.read_settings(prefix)
        if stored and previous and previous.properties != stored.properties == record.properties:
            return stored
        if stored and stored.stack_id == record.stack_id and stored.lock != record.lock:
            if stored.lock.goal != record.lock.goal:
                break
            record = replace(record, lock=stored.lock)
        if services.state_store.write_settings(prefix, record):
            return record
    if record.origin == "rollback":
        return record
    text = f"another event has changed the settings of {prefix}"
    if stored.lock.goal == hash_properties(record.previous_properties) and stored.origin == "rollback":
        raise Overtaken(text)
    raise Refused(text, "deploy again")
