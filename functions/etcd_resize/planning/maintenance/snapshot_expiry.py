"""Decide whether the bucket's lifecycle rule is about to delete the snapshot with a cluster's newest data."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.recovery.plans import select_candidate_snapshots
from etcd_resize.planning.recovery.snapshot_lineage import Lineage, classify_snapshot, replace_expired_origin

DAY_SECONDS = 86400
EXPIRY_MARGIN_SECONDS = DAY_SECONDS
"""How long before the end of its retention a snapshot counts as expiring. At most half of the retention is used."""


def select_expiring_snapshots(
    uris: Sequence[str], last_recovery: RecoveryRecord, retention_days: float, now: float
) -> list[str]:
    """Return the snapshots that a repair would try, newest first, if the newest one is about to expire.

    The first one that is intact is worth keeping. The list ends before a snapshot that is already kept.
    """
    if _is_newest_data_permanent(uris, last_recovery):
        return []

    candidates = select_candidate_snapshots(uris, replace_expired_origin(last_recovery, uris))
    permanent = list(filter(snapshot_names.is_permanent, uris))

    expiring = list[str]()
    for candidate in candidates:
        # The origin of a recovery can be in another bucket, or have a name that the lifecycle rule does not match.
        if candidate not in uris or not _is_expiring(candidate, retention_days, now):
            break
        if any(snapshot_names.is_same_or_copy(uri, candidate) for uri in permanent):
            break
        expiring.append(candidate)
    return expiring


def _is_newest_data_permanent(uris: Sequence[str], last_recovery: RecoveryRecord) -> bool:
    """Return whether the current cluster's newest data never expires, even if a repair would not start from it."""
    current = [uri for uri in uris if classify_snapshot(uri, last_recovery) == Lineage.CURRENT]
    current.sort(key=snapshot_names.extract_time)
    return bool(current) and snapshot_names.is_permanent(snapshot_names.choose_newest(current))


def _is_expiring(uri: str, retention_days: float, now: float) -> bool:
    taken_at = snapshot_names.extract_time(uri)
    if not taken_at or snapshot_names.is_permanent(uri):
        return False

    retention = retention_days * DAY_SECONDS
    margin = min(EXPIRY_MARGIN_SECONDS, retention / 2)
    return now >= taken_at + retention - margin
