"""Model what ``etcd-resize history`` finds in a snapshot. None of these records contains a value of a key.

Prefixes are in base64. Times are those that the health check has recorded, in seconds since the epoch, or 0 if unknown.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

SkipReason: TypeAlias = Literal["leased", "patroni", "reserved", "rewritten"]
"""The reasons why a restore would skip a key. ``rewritten`` is a key that was written again after its deletion."""


@dataclass(frozen=True)
class Moment:
    """A revision, and the recorded times between which it was written."""

    revision: int
    previous_time: int = 0
    next_time: int = 0


@dataclass(frozen=True)
class KeyGroup:
    """A number of keys, and the longest prefix that they share."""

    prefix: str
    count: int
    first_revision: int
    last_revision: int
    """The end of the range that selects these keys under the prefix."""


@dataclass(frozen=True)
class Deletion:
    """Keys that were deleted together."""

    start: Moment
    groups: tuple[KeyGroup, ...]
    """The keys, divided so that one restore brings back each group."""
    end: Moment | None = None
    names: tuple[str, ...] = ()
    """The printable names of the first keys."""
    created_revision: int = 0
    """A revision at which some of the keys already existed."""
    earlier_time: int = 0
    """A time for ``restore --before`` that selects a state with some of the keys, or 0 if the snapshot has none."""

    @property
    def count(self) -> int:
        """Return the number of deleted keys."""
        return sum(group.count for group in self.groups)


@dataclass(frozen=True)
class Summary:
    """Changes in one directory that are reported without a restore command."""

    directory: str
    count: int
    start: Moment
    end: Moment
    names: tuple[str, ...]
    """The printable names of the first keys."""
    reason: SkipReason | None = None
    """The reason why a restore would skip these keys, or None for routine deletions."""


@dataclass(frozen=True)
class Overwrite:
    """A write that has changed the value of an existing key."""

    moment: Moment
    key: str
    other_key: str = ""
    """The printable name of another key that a restore with this key as its prefix includes, if there is one."""
    has_range: bool = True
    """Always true. Without it, the command of release 0.20 would print a restore that resets other keys, too."""


@dataclass(frozen=True)
class KeyChanges:
    """The largest deletions and the newest overwrites of a period, each with the newest first."""

    deletions: tuple[Deletion, ...] = ()
    omitted_count: int = 0
    """The number of smaller deletions that are left out."""
    omitted_prefixes: tuple[str, ...] = ()
    """The prefixes under which these smaller deletions lie."""
    overwrites: tuple[Overwrite, ...] = ()
    overwrite_count: int = 0
    """The number of all overwrites, including those that are left out."""
    routines: tuple[Summary, ...] = ()
    """The directories with constant deletions."""
    skipped_deletions: tuple[Summary, ...] = ()
    skipped_overwrites: tuple[Summary, ...] = ()


@dataclass(frozen=True)
class SnapshotHistory:
    """The changes that one snapshot has after its last compaction."""

    compacted_revision: int
    """The last revision whose changes are unknown, or 1 if the history reaches back to the cluster's start."""
    last_revision: int
    first_time: int
    """The first time that was recorded after the compaction."""
    changes: KeyChanges
    has_ranges: bool = True
    """Always true. Without it, the command of release 0.20 would advise undoing all entries."""
