"""Complete the record of a recovery that release 0.5 performed. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from etcd_resize.model import snapshot_names
from etcd_resize.model.records import RecoveryRecord


def backfill_recovery_record(
    last_recovery: RecoveryRecord, uris: Iterable[str], now: float
) -> RecoveryRecord:
    """Fill in the start time and the snapshot URI, which etcd-resize 0.5 did not store in a recovery record.

    The time is an estimate. The recovery ended before its last heartbeat, and before the first snapshot that
    contains its revisions. A record that is already complete is returned unchanged.
    """
    if last_recovery.started_at or not last_recovery.number:
        return last_recovery
    names = filter(None, map(snapshot_names.parse_name, uris))
    later_snapshot_times = [
        name.time.timestamp() - 1 for name in names if name.revision >= last_recovery.revision
    ]
    snapshot_uri = last_recovery.snapshot.uri if last_recovery.snapshot else ""
    return replace(
        last_recovery,
        started_at=min([last_recovery.last_heartbeat or now, *later_snapshot_times]),
        snapshot_uri=snapshot_uri,
    )
