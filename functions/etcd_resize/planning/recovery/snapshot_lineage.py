"""Decide which snapshots a recovery has made obsolete, for a repair and for a deletion."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from enum import Enum, auto

from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names


class Lineage(Enum):
    """How the data of a snapshot relates to the current cluster."""

    CURRENT = auto()
    """It was taken after the last recovery."""
    ORIGIN = auto()
    """The last recovery has started from this data."""
    OBSOLETE = auto()
    """It was taken before the last recovery, and may have data that was discarded then."""
    UNKNOWN = auto()
    """Its name has no time, or it has the data of a diverged member."""


def classify_snapshot(uri: str, last_recovery: RecoveryRecord) -> Lineage:
    """Return how a snapshot relates to the current cluster. Its time decides, because etcd 3.4 reuses revisions.

    A recovery usually starts from a copy in ``restore/``, which keeps the file name of the original. That name
    identifies the original only if it has a time.
    """
    origin = last_recovery.snapshot_uri
    if snapshot_names.extract_time(uri) > last_recovery.started_at:
        return Lineage.CURRENT
    has_time = snapshot_names.extract_timestamp(uri) is not None
    if uri == origin:
        return Lineage.ORIGIN
    if origin and has_time and snapshot_names.is_same_or_copy(uri, origin):
        return Lineage.ORIGIN
    return Lineage.OBSOLETE if has_time and last_recovery.started_at else Lineage.UNKNOWN


def choose_snapshot_for_undo(revisions: Mapping[str, int]) -> str:
    """Return the one of a restore's last snapshots that has the newest replaced data. The keys are their URIs.

    If members were stopped after a first snapshot, the second can come from a member that lags. One with bumped
    revisions has the data of a new cluster whose first member has failed.
    """
    bumped_revision = min(revisions.values()) + REVISION_BUMP // 2
    of_old_cluster = [uri for uri, revision in revisions.items() if revision < bumped_revision]
    return max(of_old_cluster, key=lambda uri: (revisions[uri], uri))


def replace_expired_origin(last_recovery: RecoveryRecord, uris: Iterable[str]) -> RecoveryRecord:
    """Return the record with the last of ``uris`` that has the same data as its snapshot, if there is one.

    Call this if the record's snapshot cannot be read. A copy in ``restore/`` expires after a day.
    """
    origins = [uri for uri in uris if classify_snapshot(uri, last_recovery) == Lineage.ORIGIN]
    return replace(last_recovery, snapshot_uri=origins[-1]) if origins else last_recovery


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
