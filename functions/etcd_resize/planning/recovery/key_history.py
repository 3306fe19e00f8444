"""Decide which entries ``etcd-resize history`` shows, and find their directories and times."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from os.path import commonprefix

from etcd_resize.model.probes.key_values import decode_key, encode_key
from etcd_resize.model.recovery.key_history import (
    Deletion,
    KeyChanges,
    Moment,
    Overwrite,
    SkipReason,
    Summary,
)
from etcd_resize.model.recovery.prefix_restore import RecordedTime
from etcd_resize.planning.recovery.point_in_time import MARGIN_SECONDS, choose_recorded_time
from etcd_resize.planning.recovery.prefix_restore import format_key

MAX_DELETIONS = 10
MAX_DELETIONS_WITH_PREFIX = 100
MAX_OVERWRITES = 20
MAX_OVERWRITES_PER_KEY = 3
"""The limit that keeps a frequently written key from hiding the others. It is lifted if the prefix is that key."""
MAX_SKIPPED_DIRECTORIES = 5
"""The most summaries for each reason why a restore skips keys. The last one covers all remaining directories."""
MAX_NAMES = 3
"""The number of keys that an entry or a summary names."""
MAX_PREFIX_BYTES = 1024
"""The length at which a prefix is cut, so that it fits into the function's response and into a command."""

_NUMBERED_NAME_PATTERN = re.compile(rb"[^/0-9]*[0-9][^/]*")


def convert_to_argument(prefix: bytes) -> bytes:
    """Return the beginning of a prefix that can be an argument of a command, which cannot have a zero byte."""
    return prefix[:MAX_PREFIX_BYTES].partition(b"\0")[0]


def find_shared_prefix(keys: Sequence[bytes]) -> bytes:
    """Return the longest prefix of all these keys."""
    if len(keys) == 1:
        return keys[0]
    return commonprefix([min(keys), max(keys)]) or b""  # noqa: RUF071 - A prefix of etcd can end after any byte.


def extract_directory(key: bytes) -> bytes:
    """Return a key up to its last slash, or its first byte if it has no slash."""
    return key[: key.rfind(b"/") + 1 or 1]


def find_shared_directory(prefixes: Sequence[bytes]) -> bytes:
    """Return the longest prefix of all these prefixes that ends with a slash, or else their shared prefix."""
    shared = find_shared_prefix(prefixes)
    return shared[: shared.rfind(b"/") + 1] or shared


class HistoryClock:
    """The times that the health check has recorded in a history. Each of them begins a window of revisions."""

    def __init__(self) -> None:
        self._times = list[int]()
        self._revisions = list[int]()

    def record(self, time: int, revision: int) -> None:
        """Add the next recorded time, unless it is 0, or a later one has overtaken it."""
        if time > (self._times[-1] if self._times else 0):
            self._times.append(time)
            self._revisions.append(revision)

    def find_window(self, revision: int) -> int:
        """Return how many times were recorded before a revision."""
        return bisect_left(self._revisions, revision)

    def measure_seconds(self, earlier_window: int, later_window: int) -> int:
        """Return the time between the starts of two different windows. The first window ends at its only time."""
        return self._times[later_window - 1] - self._times[max(0, earlier_window - 1)]

    def locate(self, revision: int) -> Moment:
        """Return a revision with the recorded times around it."""
        window = self.find_window(revision)
        previous_time = self._times[window - 1] if window else 0
        next_time = self._times[window] if window < len(self._times) else 0
        return Moment(revision, previous_time, next_time)

    def choose_earlier_time(self, deletion: Deletion, compacted_revision: int) -> int:
        """Return a time for ``restore --before`` that selects a state with an entry's keys, or 0 if none does.

        The time before the entry is preferred. It selects a state that is at least a minute older than the entry.
        """
        start = deletion.start
        for time in (start.previous_time, start.previous_time + MARGIN_SECONDS):
            writes = map(RecordedTime, self._times, self._revisions)
            state = choose_recorded_time(writes, compacted_revision, time)
            if (
                isinstance(state, RecordedTime)
                and deletion.created_revision < state.revision < start.revision
            ):
                return time
        return 0


@dataclass(slots=True)
class Tally:
    """A count of changes, with their first and last revision, and the first keys."""

    count: int = 0
    first_revision: int = 0
    last_revision: int = 0
    keys: list[bytes] = field(default_factory=list)

    def add(self, revision: int, keys: Sequence[bytes]) -> None:
        """Add the keys that a revision has changed. It must not precede the revisions so far."""
        self.count += len(keys)
        self.first_revision = self.first_revision or revision
        self.last_revision = revision
        if len(self.keys) < MAX_NAMES:
            self.keys += [key for key in keys[: MAX_NAMES - len(self.keys)] if key not in self.keys]

    def summarize(self, directory: bytes, clock: HistoryClock, reason: SkipReason | None = None) -> Summary:
        """Return the summary of these changes."""
        start, end = clock.locate(self.first_revision), clock.locate(self.last_revision)
        names = tuple(map(format_key, self.keys))
        return Summary(encode_key(directory), self.count, start, end, names, reason)


class OmittedEntries:
    """A count of entries, and at most 257 prefixes that cover them all. They differ in the byte after the user's."""

    def __init__(self, prefix: bytes) -> None:
        self.count = 0
        self._length = len(prefix) + 1
        self._prefixes = dict[bytes, bytes]()

    def add(self, count: int, prefixes: Iterable[bytes]) -> None:
        """Add a number of entries that lie under these prefixes."""
        self.count += count
        for prefix in prefixes:
            shared = self._prefixes.setdefault(prefix[: self._length], prefix)
            if not prefix.startswith(shared):
                self._prefixes[prefix[: self._length]] = find_shared_prefix([shared, prefix])

    def encode_prefixes(self) -> tuple[str, ...]:
        """Return the prefixes in base64."""
        return tuple(map(encode_key, sorted(self._prefixes.values())))


def select_changes(periods: Sequence[KeyChanges], prefix: bytes) -> KeyChanges:
    """Merge changes that do not overlap, and keep the most notable deletions and the newest overwrites."""
    limit = MAX_DELETIONS_WITH_PREFIX if prefix else MAX_DELETIONS
    deletions = _rank_deletions(deletion for period in periods for deletion in period.deletions)
    selected = sorted(deletions[:limit], key=lambda deletion: deletion.start.revision, reverse=True)
    routines = _merge_by_directory(summary for period in periods for summary in period.routines)

    omitted = OmittedEntries(prefix)
    for period in periods:
        omitted.add(period.omitted_count, map(decode_key, period.omitted_prefixes))
    for deletion in deletions[limit:]:
        omitted.add(1, (decode_key(group.prefix) for group in deletion.groups))
    for routine in routines[limit:]:
        omitted.add(1, [decode_key(routine.directory)])

    return KeyChanges(
        deletions=tuple(selected),
        omitted_count=omitted.count,
        omitted_prefixes=omitted.encode_prefixes(),
        overwrites=_select_overwrites((entry for period in periods for entry in period.overwrites), prefix),
        overwrite_count=sum(period.overwrite_count for period in periods),
        routines=tuple(routines[:limit]),
        skipped_deletions=_select_skipped(entry for period in periods for entry in period.skipped_deletions),
        skipped_overwrites=_select_skipped(
            entry for period in periods for entry in period.skipped_overwrites
        ),
    )


def _rank_deletions(deletions: Iterable[Deletion]) -> list[Deletion]:
    """Sort entries by their size, but let the families of directories take turns, so that none fills the list."""
    family_sizes = Counter[bytes]()
    turns = []
    for deletion in sorted(deletions, key=lambda entry: (entry.count, entry.start.revision), reverse=True):
        family = _find_family(deletion)
        family_sizes[family] += 1
        turns.append((family_sizes[family], deletion))

    turns.sort(key=lambda turn: turn[0])
    return [deletion for _, deletion in turns]


def _find_family(deletion: Deletion) -> bytes:
    """Return what an entry's directory has in common with similar ones: its name without numbers, or its parent."""
    directory = find_shared_directory([decode_key(group.prefix) for group in deletion.groups])
    pattern = _NUMBERED_NAME_PATTERN.sub(b"*", directory)
    if pattern != directory:
        return pattern
    return extract_directory(directory.removesuffix(b"/"))


def _merge_by_directory(summaries: Iterable[Summary]) -> list[Summary]:
    """Return one summary for each directory, the largest first."""
    by_directory = defaultdict[str, list[Summary]](list)
    for summary in summaries:
        by_directory[summary.directory].append(summary)

    merged = map(_merge_summaries, by_directory.values())
    return sorted(merged, key=lambda summary: (summary.count, summary.end.revision), reverse=True)


def _merge_summaries(summaries: Sequence[Summary]) -> Summary:
    first = min(summaries, key=lambda summary: summary.start.revision)
    last = max(summaries, key=lambda summary: summary.end.revision)
    directory = find_shared_prefix([decode_key(summary.directory) for summary in summaries])
    count = sum(summary.count for summary in summaries)
    return replace(first, directory=encode_key(directory), count=count, end=last.end)


def _select_skipped(summaries: Iterable[Summary]) -> tuple[Summary, ...]:
    """Return the largest directories for each reason, and one summary of the remaining ones."""
    by_reason = defaultdict[SkipReason | None, list[Summary]](list)
    for summary in summaries:
        by_reason[summary.reason].append(summary)

    selected = list[Summary]()
    for same_reason in by_reason.values():
        merged = _merge_by_directory(same_reason)
        selected += merged[: MAX_SKIPPED_DIRECTORIES - 1]
        if remaining := merged[MAX_SKIPPED_DIRECTORIES - 1 :]:
            selected.append(_merge_summaries(remaining))
    return tuple(selected)


def _select_overwrites(overwrites: Iterable[Overwrite], prefix: bytes) -> tuple[Overwrite, ...]:
    selected = []
    counts = Counter[str]()
    for overwrite in sorted(overwrites, key=lambda overwrite: overwrite.moment.revision, reverse=True):
        counts[overwrite.key] += 1
        if counts[overwrite.key] <= MAX_OVERWRITES_PER_KEY or overwrite.key == encode_key(prefix):
            selected.append(overwrite)
    return tuple(selected[:MAX_OVERWRITES])
