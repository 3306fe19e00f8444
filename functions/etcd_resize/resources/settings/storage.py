"""Read and write the stored settings under the lock that orders CloudFormation's events."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import build_next_lock_record
from etcd_resize.model.records import LockRecord, StoredSettings
from etcd_resize.planning.admission import check_not_superseded


def lock_and_read_stored_settings(
    services: Services, request: Request, *, is_rename: bool = False
) -> tuple[StoredSettings | None, LockRecord]:
    """Acquire the lock on the stack's settings in S3, and return the previous settings and the lock.

    The previous settings are None unless the stack has stored some, and the event is an Update or ``is_rename``.

    CloudFormation sends the event of a rollback while the function of the cancelled update may still be running.
    The lock is therefore written first, so that the older event can no longer write. Raises Overtaken if this event
    has already lost the lock to a later one.
    """
    while True:
        stored = services.state_store.read_settings(request.prefix)
        # Ignore settings that an earlier stack with this name has left behind.
        if stored is None or stored.stack_id != request.stack_id:
            return None, build_next_lock_record(LockRecord(), request, services.clock.time())
        lock = build_next_lock_record(stored.lock, request, services.clock.time())
        stored = replace(stored, lock=lock)
        if services.state_store.write_settings(request.prefix, stored):
            return stored if request.action == "Update" or is_rename else None, lock


def write_settings_if_lock_held(
    services: Services, request: Request, record: StoredSettings, previous: StoredSettings | None
) -> StoredSettings:
    """Store the settings, and return them. Raises Overtaken if a later event has taken the lock.

    If a copy of this event has replaced ``previous`` meanwhile, its record stands, because CloudFormation may have
    received its markers.
    """
    # A record that repeats a rollback's settings still has the undone update as its predecessor.
    if not (previous and previous.origin == "rollback" and previous.properties == record.properties):
        origin = {True: "rollback", False: "update", None: "unknown"}[request.verdict.rolls_back]
        record = replace(record, origin=origin)

    while True:
        if stored := services.state_store.read_settings(request.prefix):
            check_not_superseded(request.delivery, stored.lock, services.clock.time())
        if stored and previous and previous.properties != stored.properties == record.properties:
            return stored
        if services.state_store.write_settings(request.prefix, record):
            return record
