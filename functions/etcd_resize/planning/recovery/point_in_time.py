"""Decide which snapshot and which revision hold the keys as they were before a given time.

etcd stores no times. The health check writes the time of its start into ``HEALTH_KEY`` every minute, so the revisions
of that key are the clock of a snapshot's history. All times are in seconds since the epoch.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from etcd_resize.errors import Refused
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.recovery.prefix_restore import HistoryGap, RecordedTime, RevisionRange
from etcd_resize.model.recovery.snapshot_names import extract_revision, extract_time, is_permanent

WRITE_DEADLINE_SECONDS = 45
"""How long after a recorded time the proxy function may still begin to write it."""
MARGIN_SECONDS = 60
"""How long after a recorded time its write has ended. After ``WRITE_DEADLINE_SECONDS``, this leaves the time for a
refused write, a login at each voter, and a second write."""
MAX_AGE_SECONDS = 300
"""How long before the given time the chosen state may be."""


def choose_recorded_time(
    writes: Iterable[RecordedTime], compacted_revision: int, before: int
) -> RecordedTime | HistoryGap:
    """Return the last recorded time whose revision is certain to precede ``before``, or why none is usable.

    ``writes`` are in the order of their revisions. Only the first write of a time counts, and none that a later time
    has overtaken. The search ends at the first time within the margin, because any later revision may be too late.
    """
    chosen = too_late = None
    for write in writes:
        if write.time > before - MARGIN_SECONDS:
            too_late = write
            break
        if chosen is None or write.time > chosen.time:
            chosen = write

    # The write at the compacted revision is not used either, because a write that has overtaken it may be gone.
    if chosen and chosen.revision > compacted_revision:
        is_recent = chosen.time >= before - MAX_AGE_SECONDS
        return chosen if is_recent else HistoryGap("no-time", earlier_time=chosen.time + MARGIN_SECONDS)

    # A compaction keeps the last write before it, which shows whether it has removed the times in question.
    nearest = chosen or too_late
    if nearest is None or nearest.revision > compacted_revision or nearest.time < before - MAX_AGE_SECONDS:
        return HistoryGap("no-time")
    return HistoryGap("recovery" if count_recoveries(nearest.revision, compacted_revision) else "compaction")


def check_revision_is_in_history(revision: int, compacted_revision: int, last_revision: int) -> None:
    """Raise Refused unless a snapshot has both a revision and the complete state before it."""
    remedy = "run etcd-resize history, which prints each revision with its snapshot"
    if revision > last_revision:
        raise Refused(f"it ends at revision {last_revision}, and so lacks revision {revision}", remedy)
    if revision <= compacted_revision:
        raise Refused(
            f"its history begins after revision {compacted_revision}, and so lacks the state before r{revision}",
            remedy,
        )


def check_range_order(revisions: RevisionRange) -> None:
    """Raise Refused if a range ends before it begins."""
    if revisions.last < revisions.first:
        raise Refused(
            f"the range {revisions} ends before it begins",
            "write both revisions in full, with the earlier one first, like r48214-48230",
        )


def check_range_is_in_history(revisions: RevisionRange, compacted_revision: int, last_revision: int) -> None:
    """Raise Refused unless a snapshot has each revision of a range, and the complete state before it."""
    check_range_order(revisions)
    check_revision_is_in_history(revisions.first, compacted_revision, last_revision)
    check_revision_is_in_history(revisions.last, compacted_revision, last_revision)


def count_recoveries(earlier_revision: int, later_revision: int) -> int:
    """Return how many recoveries two revisions show between them. Each raises the revision, unless etcd is too old."""
    if later_revision < earlier_revision:
        return 1
    return round((later_revision - earlier_revision) / REVISION_BUMP)


@dataclass(frozen=True)
class SnapshotTimeline:
    """The two snapshots of a stack that are nearest to a given time. No other one can have more of its history."""

    before: int
    """The given time."""
    recovered_at: float
    """The start of the last repair or whole restore, or 0 if there was none."""
    preceding: str
    """The URI of the last snapshot before the given time, or empty if there is none."""
    following: str
    """The URI of the first snapshot since the given time, or empty if there is none."""

    @classmethod
    def from_uris(cls, uris: Iterable[str], before: int, recovered_at: float) -> SnapshotTimeline:
        """Find the two snapshots by their names. Those of diverged members and of users have no place in time."""
        named_by_stack = [uri for uri in uris if extract_time(uri) and extract_revision(uri)]
        ordered = sorted(named_by_stack, key=lambda uri: (extract_time(uri), extract_revision(uri)))

        preceding = next((uri for uri in reversed(ordered) if extract_time(uri) < before), "")
        following = next((uri for uri in ordered if extract_time(uri) >= before), "")
        return cls(before, recovered_at, preceding, following)

    @property
    def needs_new_snapshot(self) -> bool:
        """Return whether only the running cluster has the history up to the given time."""
        return not self.following and self.recovered_at < self.before

    @property
    def may_have_recovered_since_preceding(self) -> bool:
        """Return whether a recovery may lie between the preceding snapshot and the given time.

        Only the last recovery has a known time. An earlier one shows in a last snapshot, or in the revisions.
        """
        if is_permanent(self.preceding) or self.is_separated(extract_time(self.preceding)):
            return True
        if not self.following:
            return False

        recoveries = count_recoveries(extract_revision(self.preceding), extract_revision(self.following))
        known_to_be_later = 1 if self.is_separated(extract_time(self.following)) else 0
        return recoveries > known_to_be_later

    def is_separated(self, time: float) -> bool:
        """Return whether the last recovery lies between ``time`` and the given time."""
        return min(time, self.before) <= self.recovered_at < max(time, self.before)

    def list_candidates(self) -> list[str]:
        """Return the snapshots to read, the better one first.

        The preceding snapshot helps if a compaction has removed the state from the following one. If an earlier
        recovery precedes the following one, that recovery has compacted its history.
        """
        candidates = list[str]()
        if self.following and not self.is_separated(extract_time(self.following)):
            candidates.append(self.following)

        is_preceding_recent = extract_time(self.preceding) >= self.before - MAX_AGE_SECONDS
        if self.preceding and is_preceding_recent and not self.may_have_recovered_since_preceding:
            candidates.append(self.preceding)
        return candidates
