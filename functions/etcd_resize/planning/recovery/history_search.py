"""Decide which snapshots ``etcd-resize history`` reads, and which periods they cover.

Each snapshot has the changes since the last compaction before it, so consecutive snapshots overlap or leave a gap.
All times are in seconds since the epoch.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_resize.model.recovery.key_history import SnapshotHistory
from etcd_resize.model.recovery.snapshot_names import (
    extract_revision,
    extract_time,
    is_permanent,
    is_same_or_copy,
    parse_name,
)
from etcd_resize.planning.recovery.point_in_time import count_recoveries


@dataclass(frozen=True)
class SnapshotChain:
    """The snapshots whose revisions belong to the history of the present data."""

    snapshots: tuple[str, ...]
    """Their URIs, the newest first."""
    ends_at_recovery: bool
    """Whether a repair, a whole restore or a new cluster precedes the oldest of them."""


@dataclass(frozen=True)
class Period:
    """A range of revisions in which every change has been seen. A start time of 0 is unknown."""

    first_revision: int
    start_time: float
    last_revision: int
    end_time: float

    @property
    def begins_with_cluster(self) -> bool:
        """Return whether there is no earlier change. The first write to a cluster has revision 2."""
        return self.first_revision <= 2  # noqa: PLR2004

    @property
    def is_empty(self) -> bool:
        """Return whether the history was compacted at the last revision, so that no change is left."""
        return self.first_revision > self.last_revision


def trace_lineage(uris: Iterable[str], recovered_at: float, created_at: float = 0) -> SnapshotChain:
    """Follow the stack's snapshots back to the last recovery, which began at ``recovered_at``, or 0 if there was none.

    The snapshots of users and of diverged members have no place in time, so they are ignored. A permanent snapshot
    is the end of another cluster, unless it was taken after the stack's creation at ``created_at``, which is 0 if
    unknown. The stack also keeps such a copy during an outage.
    """
    named_by_stack = filter(parse_name, set(uris))
    ordered = sorted(named_by_stack, key=lambda uri: (extract_time(uri), extract_revision(uri), uri))

    snapshots = list[str]()
    for uri in reversed(ordered):
        has_revision_jump = snapshots and count_recoveries(
            extract_revision(uri), extract_revision(snapshots[-1])
        )
        ends_other_cluster = is_permanent(uri) and not 0 < created_at < extract_time(uri)
        if ends_other_cluster or extract_time(uri) <= recovered_at or has_revision_jump:
            return SnapshotChain(tuple(snapshots), ends_at_recovery=True)
        if not (snapshots and is_same_or_copy(snapshots[-1], uri)):
            snapshots.append(uri)
    return SnapshotChain(tuple(snapshots), ends_at_recovery=bool(recovered_at))


def choose_older_snapshot(unread: Sequence[str], seen: Period, since: float) -> str:
    """Return the snapshot that extends the oldest period towards ``since``, or an empty string if none is needed.

    ``unread`` has the newest first. The oldest snapshot that adjoins the period reaches furthest back, so those
    after it are skipped.
    """
    if seen.begins_with_cluster or 0 < seen.start_time <= since:
        return ""

    recent = [uri for uri in unread if extract_time(uri) >= since]
    adjoining = [uri for uri in recent if extract_revision(uri) >= seen.first_revision - 1]
    return adjoining[-1] if adjoining else next(iter(recent), "")


def list_periods(histories: Mapping[str, SnapshotHistory], recovered_at: float) -> list[Period]:
    """Return the periods that these snapshots cover, with a gap between each two. Both have the newest first."""
    periods = list[Period]()
    for uri, history in histories.items():
        # A recovery with an old version of etcd keeps the earlier history, but not the writes that it has discarded.
        start_time = max(history.first_time, recovered_at) if history.first_time else 0
        period = Period(history.compacted_revision + 1, start_time, history.last_revision, extract_time(uri))

        if periods and period.last_revision >= periods[-1].first_revision - 1:
            start_time = start_time or min(periods[-1].start_time or period.end_time, period.end_time)
            first_revision = min(period.first_revision, periods[-1].first_revision)
            periods[-1] = replace(periods[-1], first_revision=first_revision, start_time=start_time)
        else:
            periods.append(period)
    return periods
