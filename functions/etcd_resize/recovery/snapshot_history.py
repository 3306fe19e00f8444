"""Find the deletions and the overwrites in the history of a snapshot, for ``etcd-resize history``.

An entry has exactly the keys that ``range_index`` selects for its commands.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby
from operator import itemgetter

from etcd_resize.errors import Refused
from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.bolt import ReadAt
from etcd_resize.model.probes.key_values import HEALTH_KEY, encode_key
from etcd_resize.model.recovery.key_history import (
    KeyChanges,
    Overwrite,
    SkipReason,
    SnapshotHistory,
    Summary,
)
from etcd_resize.planning.access.users import RESERVED_PREFIX
from etcd_resize.planning.recovery import key_history, patroni
from etcd_resize.planning.recovery.deletion_entries import DeleteRequest, group_deletions
from etcd_resize.planning.recovery.deletion_loops import DeletionLoops
from etcd_resize.planning.recovery.key_history import MAX_OVERWRITES, HistoryClock, Tally
from etcd_resize.planning.recovery.prefix_restore import (
    find_patroni_prefixes,
    format_key,
    list_boundary_patroni_markers,
    list_parent_prefixes,
)
from etcd_resize.recovery import snapshot_index
from etcd_resize.recovery.deletion_log import DeletionLog
from etcd_resize.recovery.range_index import build_deletion_filter, choose_restorable_write
from etcd_resize.recovery.snapshot_index import INDEX_ENTRY_BYTES, LENGTH_LIMIT, parse_recorded_time

_LOCATION_LIMIT = 2**72
"""The factor with which a revision and the location of its record are packed into one integer, which saves memory."""
_MAX_SKIPPED_DIRECTORIES = 1000
"""The number of directories beyond which skipped changes are counted under the user's prefix."""
_HEALTH_KEY = HEALTH_KEY.encode()
_RESERVED_PREFIX = RESERVED_PREFIX.encode()


def read_history(read: ReadAt, prefix: bytes, before_revision: int | None) -> SnapshotHistory:
    """Return the changes under a prefix that precede ``before_revision``, or all of them.

    Without a prefix, overwrites are not listed. Raise Refused if the keys would not fit into memory.
    """
    compacted_revision, last_revision = snapshot_file.read_revision_range(read)
    listed_revisions = range(compacted_revision + 1, before_revision or last_revision + 1)

    scanner = _HistoryScanner(read, prefix, listed_revisions)
    scanner.scan()
    clock = scanner.clock

    loops = DeletionLoops(scanner.deletions.iter_first_keys(), clock)
    grouped = group_deletions(scanner.iter_requests(), loops, clock, prefix)
    deletions = tuple(
        replace(deletion, earlier_time=clock.choose_earlier_time(deletion, compacted_revision))
        for deletion in grouped.deletions
    )
    parts = [replace(grouped, deletions=deletions), scanner.list_other_changes()]

    first_time = clock.locate(compacted_revision + 1).next_time
    changes = key_history.select_changes(parts, prefix)
    return SnapshotHistory(compacted_revision, last_revision, first_time, changes)


class _SkippedChanges:
    """The changes that a restore would skip, by their reason and their directory."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._tallies = dict[tuple[SkipReason, bytes], Tally]()

    def add(self, reason: SkipReason, revision: int, key: bytes) -> None:
        """Count one change. Those with the same reason must come in the order of their revisions."""
        place = reason, key_history.extract_directory(key[: key_history.MAX_PREFIX_BYTES])
        if place not in self._tallies and len(self._tallies) >= _MAX_SKIPPED_DIRECTORIES:
            place = reason, self._prefix

        if place not in self._tallies:
            self._tallies[place] = Tally()
        self._tallies[place].add(revision, [key])

    def summarize(self, clock: HistoryClock) -> tuple[Summary, ...]:
        """Return a summary for each reason and directory."""
        return tuple(
            tally.summarize(directory, clock, reason) for (reason, directory), tally in self._tallies.items()
        )


class _HistoryScanner:
    """One pass over the changes of a snapshot, which remembers the last write of each key that matters."""

    def __init__(self, read: ReadAt, prefix: bytes, listed_revisions: range) -> None:
        self.clock = HistoryClock()
        self.deletions = DeletionLog()

        self._read = read
        self._prefix = prefix
        self._listed_revisions = listed_revisions
        self._patroni_prefixes = set[bytes]()
        self._index_bytes = 0

        self._last_writes = dict[bytes, int]()
        """The location of each existing key's last write. Its revision is that of the creation."""
        self._restorable_writes = dict[bytes, int]()
        """The write that a range would restore, for the keys where that is not the last write."""
        self._skipped_deletions = _SkippedChanges(prefix)

        self._overwrite_count = 0
        self._overwrites = dict[bytes, deque[tuple[int, list[bytes]]]]()
        """The latest overwrites of each key, each with all keys that its revision has changed. The key that was
        overwritten last comes last."""
        self._skipped_overwrites = _SkippedChanges(prefix)
        self._changed_revision = 0
        self._changed_keys = list[bytes]()
        """The existing keys that ``_changed_revision`` has written or deleted."""

    def scan(self) -> None:
        """Process each change, oldest first."""
        prefix = self._prefix
        outer_markers = set(list_boundary_patroni_markers([prefix]))
        may_be_deleted = None if prefix else build_deletion_filter(self._read)

        for revision, key, offset, record in snapshot_file.iter_changes(self._read):
            if may_be_deleted:
                is_relevant = may_be_deleted(key) or patroni.is_patroni_marker_key(key)
            else:
                is_relevant = key.startswith(prefix) or key in outer_markers

            if key == _HEALTH_KEY and record:
                time = parse_recorded_time(snapshot_file.parse_value_and_lease(record)[0])
                self.clock.record(time, revision)
            elif is_relevant and record:
                self._record_write(revision, key, offset, record)
            elif is_relevant:
                self._record_deletion(revision, key)

    def _record_write(self, revision: int, key: bytes, offset: int, record: bytes) -> None:
        previous_write = self._last_writes.get(key)
        written_at = previous_write // _LOCATION_LIMIT if previous_write else revision
        write = written_at * _LOCATION_LIMIT + offset * LENGTH_LIMIT + len(record)
        self._last_writes[key] = write

        if patroni.is_patroni_marker_key(key):
            self._recognize_patroni(key)
        if previous_write is None:
            self._reserve_memory(key)
            return

        if self._prefix and self._is_listed(revision, key):
            self._record_overwrite(revision, key, previous_write, record)
        restorable = self._restorable_writes.pop(key, previous_write)
        if choose_restorable_write(restorable, write, record) != write:
            self._restorable_writes[key] = restorable

    def _reserve_memory(self, key: bytes) -> None:
        """Account for another key in memory, and raise Refused if it does not fit."""
        self._index_bytes += len(key) + INDEX_ENTRY_BYTES
        if self._index_bytes + self.deletions.size > snapshot_index.MAX_INDEX_BYTES:
            key_count = len(self._last_writes) + len(self.deletions.repeated_deletions)
            raise Refused(
                f"the search would have to remember more than {key_count:,} keys, which exceeds the function's"
                " memory",
                "search one part of the keys after another, each with a longer --prefix",
            )

    def _recognize_patroni(self, marker: bytes) -> None:
        """Remember the Patroni cluster of a marker key, if it has one. That outlasts the deletion of the key."""
        parent = marker.rpartition(b"/")[0] + b"/"
        markers = [parent + name.encode() for name in patroni.MARKER_KEY_NAMES]
        if all(key in self._last_writes for key in markers):
            self._patroni_prefixes |= find_patroni_prefixes(
                markers, lambda key: self._read_value_and_lease(self._last_writes[key])[0]
            )

    def _record_overwrite(self, revision: int, key: bytes, previous_write: int, record: bytes) -> None:
        self._note_changed_key(revision, key)

        value, lease = snapshot_file.parse_value_and_lease(record)
        previous_value, previous_lease = self._read_value_and_lease(previous_write)
        if (value, bool(lease)) == (previous_value, bool(previous_lease)):
            return

        if key in self._restorable_writes and not lease:
            _, previous_lease = self._read_value_and_lease(self._restorable_writes[key])
        if reason := self._find_skip_reason(key, is_leased=bool(lease or previous_lease)):
            self._skipped_overwrites.add(reason, revision, key)
            return

        self._overwrite_count += 1
        overwrites = self._overwrites.pop(key, None) or deque(maxlen=MAX_OVERWRITES)
        overwrites.append((revision, self._changed_keys))
        self._overwrites[key] = overwrites
        if len(self._overwrites) > MAX_OVERWRITES:
            del self._overwrites[next(iter(self._overwrites))]

    def _note_changed_key(self, revision: int, key: bytes) -> None:
        if revision != self._changed_revision:
            self._changed_revision = revision
            self._changed_keys = []
        self._changed_keys.append(key)

    def _record_deletion(self, revision: int, key: bytes) -> None:
        last_write = self._last_writes.pop(key, None)
        if last_write is None:
            return

        restorable_write = self._restorable_writes.pop(key, last_write)
        self._index_bytes -= len(key) + INDEX_ENTRY_BYTES
        if self.deletions.mark_deleted(revision, key):
            self._reserve_memory(key)

        if not self._is_listed(revision, key):
            return
        if self._prefix:
            self._note_changed_key(revision, key)

        is_leased = snapshot_file.has_lease(self._read_record(restorable_write))
        if reason := self._find_skip_reason(key, is_leased=is_leased):
            self._skipped_deletions.add(reason, revision, key)
        else:
            self.deletions.append(revision, key, last_write // _LOCATION_LIMIT)

    def _is_listed(self, revision: int, key: bytes) -> bool:
        return revision in self._listed_revisions and key.startswith(self._prefix)

    def _find_skip_reason(self, key: bytes, *, is_leased: bool) -> SkipReason | None:
        if key.startswith(_RESERVED_PREFIX):
            return "reserved"
        if self._patroni_prefixes and not self._patroni_prefixes.isdisjoint(list_parent_prefixes(key)):
            return "patroni"
        return "leased" if is_leased else None

    def _read_record(self, write: int) -> bytes:
        return self._read(*divmod(write % _LOCATION_LIMIT, LENGTH_LIMIT))

    def _read_value_and_lease(self, write: int) -> tuple[bytes, int]:
        return snapshot_file.parse_value_and_lease(self._read_record(write))

    # --- The results of the scan ---

    def iter_requests(self) -> Iterator[DeleteRequest]:
        """Yield the deletions that a restore would undo, by their revision. Call this only once.

        A range leaves a key alone that was written again, so such a deletion is counted as skipped instead.
        """
        repeated = self.deletions.repeated_deletions

        for revision, deletions in groupby(self.deletions, itemgetter(0)):
            keys = list[bytes]()
            last_written_at = 0
            for _, key, written_at in deletions:
                is_rewritten = key in self._last_writes or (key in repeated and repeated[key] > revision)
                if is_rewritten:
                    self._skipped_deletions.add("rewritten", revision, key)
                else:
                    keys.append(key)
                    last_written_at = max(last_written_at, written_at)

            if keys:
                yield DeleteRequest(revision, keys, last_written_at)

    def list_other_changes(self) -> KeyChanges:
        """Return the overwrites, and the changes that a restore would skip. Call this after ``iter_requests``."""
        return KeyChanges(
            overwrites=tuple(self._iter_overwrites()),
            overwrite_count=self._overwrite_count,
            skipped_deletions=self._skipped_deletions.summarize(self.clock),
            skipped_overwrites=self._skipped_overwrites.summarize(self.clock),
        )

    def _iter_overwrites(self) -> Iterator[Overwrite]:
        """Yield the latest overwrites, each with another key that its restore would include."""
        prefixes = {key: key_history.convert_to_argument(key) for key in self._overwrites}

        for key, overwrites in self._overwrites.items():
            encoded = encode_key(key[: key_history.MAX_PREFIX_BYTES])
            for revision, changed_keys in overwrites:
                others = (other for other in changed_keys if other != key and other.startswith(prefixes[key]))
                other_name = format_key(next(others, b""))
                yield Overwrite(self.clock.locate(revision), encoded, other_name)
