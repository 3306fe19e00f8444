"""Find the keys that a range of revisions has changed, and their earlier values, for ``restore --before rA-B``.

Without ``--overwrite``, a range restores a key if the last change of that key in the snapshot is a deletion within
the range. The key gets its last value without a lease since it was last created. Ranges that do not overlap therefore
never restore the same key, and their order does not matter.

With ``--overwrite``, a key that the range has changed gets the value that it had before the range. If the range has
left the key deleted, a later write still protects it. If the range has left it overwritten, a later write does not,
because a wrong value is often written more than once.
"""

from __future__ import annotations

from collections.abc import Callable

from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.bolt import ReadAt
from etcd_resize.model.probes.key_values import GuardedWrite, LiveKey
from etcd_resize.model.recovery.prefix_restore import KeyCategory, RevisionRange
from etcd_resize.planning.recovery import patroni
from etcd_resize.planning.recovery.point_in_time import check_range_is_in_history
from etcd_resize.planning.recovery.prefix_restore import (
    RestoreRules,
    find_patroni_prefixes,
    list_boundary_patroni_markers,
)
from etcd_resize.recovery.snapshot_index import (
    INDEX_ENTRY_BYTES,
    LENGTH_LIMIT,
    SnapshotIndex,
    check_index_size,
    read_value_and_lease,
)

_FILTER_SLOTS = 2**24
"""The size in bytes of the hash filter that selects the keys which are deleted somewhere in the history."""
_NO_VALUE = 0
"""The location of a key that did not exist before the range. No record has the length 0."""
_REWRITTEN = LENGTH_LIMIT
"""The location of a key that was written again after the range had deleted it. Its length is 0, too."""


def choose_restorable_write(previous_write: int | None, write: int, record: bytes) -> int:
    """Return the write whose value a deleted key gets back: the one chosen so far, or the new one with ``record``.

    ``previous_write`` is None if the new write creates the key. The result has a lease only if all writes since the
    creation had one. A restore skips such a key.
    """
    if previous_write is not None and snapshot_file.has_lease(record):
        return previous_write
    return write


def build_deletion_filter(read: ReadAt) -> Callable[[bytes], int]:
    """Return a test that each deleted key and few others pass, so that a large database needs little memory."""
    slots = bytearray(_FILTER_SLOTS)
    for key in snapshot_file.search_deleted_keys(read):
        slots[hash(key) % _FILTER_SLOTS] = 1

    return lambda key: slots[hash(key) % _FILTER_SLOTS]


class RangeIndex(SnapshotIndex):
    """The keys under a prefix that a range of revisions has deleted, or with ``overwrite``, changed."""

    def __init__(self, read: ReadAt, prefix: bytes, revisions: RevisionRange, *, overwrite: bool) -> None:
        """Read the snapshot. Raise Refused if it lacks a part of the range, or if the index exceeds the memory."""
        check_range_is_in_history(revisions, *snapshot_file.read_revision_range(read))

        scanner = _RangeScanner(read, revisions, overwrite=overwrite)
        scanner.scan(prefix)

        super().__init__(read, prefix, scanner.keep_selected_keys(), scanner.patroni_prefixes)
        self._overwritten = scanner.overwritten

    def plan_key(
        self, key: bytes, rules: RestoreRules, live: LiveKey | None
    ) -> tuple[KeyCategory, GuardedWrite | None]:
        """Return the category of one key, and the write that restores it if there is one."""
        if self._locations[key] == _NO_VALUE:
            return "created", None
        if self._locations[key] == _REWRITTEN:
            return "rewritten", None

        value, lease = self.read_value_and_lease(key)
        if key in self._overwritten:
            return rules.plan_key(key, value, lease, live)
        return rules.plan_deleted_key(key, value, lease, live)


class _RangeScanner:
    """One pass over the changes of a snapshot."""

    def __init__(self, read: ReadAt, revisions: RevisionRange, *, overwrite: bool) -> None:
        self.overwritten = set[bytes]()
        """With ``overwrite``, the keys whose last change within the range is a write."""
        self.patroni_prefixes = set[bytes]()

        self._read = read
        self._revisions = revisions
        self._overwrite = overwrite
        self._locations = dict[bytes, int]()
        """The location of each key's restorable write. It is negated once the range has selected that value, because
        a second dictionary would need much memory."""
        self._created = set[bytes]()
        """The keys that the range has created after deleting them, or with ``overwrite``, at any time."""
        self._markers = dict[bytes, int]()
        """The location of the last write of each existing key that may mark a Patroni cluster."""
        self._index_bytes = 0

    def scan(self, prefix: bytes) -> None:
        """Process each change under the prefix, oldest first."""
        first, last = self._revisions.first, self._revisions.last
        outer_markers = set(list_boundary_patroni_markers([prefix]))
        may_be_deleted = None if self._overwrite else build_deletion_filter(self._read)

        for revision, key, offset, record in snapshot_file.iter_changes(self._read):
            if revision > last:
                if record and self._locations.get(key, 0) < 0 and key not in self.overwritten:
                    self._locations[key] = -_REWRITTEN
                continue

            location = offset * LENGTH_LIMIT + len(record)
            is_under_prefix = key.startswith(prefix)
            if (is_under_prefix or key in outer_markers) and patroni.is_patroni_marker_key(key):
                self._track_marker(key, location if record else None)
            if not is_under_prefix or (may_be_deleted and not may_be_deleted(key)):
                continue

            if revision < first:
                self._track_value(key, location, record)
            elif self._overwrite:
                self._select_changed_key(key, location, record)
            else:
                self._select_deleted_key(key, location, record)

    def keep_selected_keys(self) -> dict[bytes, int]:
        """Forget the keys that the range has not selected, and return the locations of the others."""
        unselected = list[bytes]()
        for key, location in self._locations.items():
            if location < 0:
                self._locations[key] = -location
            elif key in self._created:
                self._locations[key] = _NO_VALUE if self._overwrite else _REWRITTEN
            else:
                unselected.append(key)

        for key in unselected:
            del self._locations[key]
        return self._locations

    def _select_deleted_key(self, key: bytes, location: int, record: bytes) -> None:
        """Select the last value of a key that is deleted now. Drop that selection if the key is written again."""
        previous_write = self._locations.get(key, 0)
        if not record:
            if previous_write > 0:
                self._locations[key] = -previous_write
        elif previous_write < 0:
            self._add_key(self._created, key)
            self._locations[key] = location
        else:
            self._track_value(key, location, record)

    def _select_changed_key(self, key: bytes, location: int, record: bytes) -> None:
        """Select the value that a key had before the range. A deleted key that had none gets its last value."""
        if record:
            self._add_key(self.overwritten, key)
        elif key in self.overwritten:
            self.overwritten.discard(key)
            self._index_bytes -= len(key) + INDEX_ENTRY_BYTES

        if key not in self._locations:
            self._add_key(self._created, key)
        if key in self._created:
            self._select_deleted_key(key, location, record)
        else:
            self._locations[key] = -abs(self._locations[key])

    def _track_value(self, key: bytes, location: int, record: bytes) -> None:
        """Remember the restorable write of a key, or forget the key if ``record`` is empty."""
        previous_write = self._locations.get(key)
        if record:
            self._locations[key] = choose_restorable_write(previous_write, location, record)
            if previous_write is None:
                self._count_entry(key)
        elif previous_write is not None:
            del self._locations[key]
            self._index_bytes -= len(key) + INDEX_ENTRY_BYTES

    def _add_key(self, keys: set[bytes], key: bytes) -> None:
        if key not in keys:
            keys.add(key)
            self._count_entry(key)

    def _count_entry(self, key: bytes) -> None:
        self._index_bytes += len(key) + INDEX_ENTRY_BYTES
        check_index_size(self._index_bytes, len(self._locations))

    def _track_marker(self, key: bytes, location: int | None) -> None:
        """Remember the Patroni cluster of a marker key, if it has one. That outlasts the deletion of the key."""
        if location is None:
            self._markers.pop(key, None)
            return

        self._markers[key] = location
        parent = key.rpartition(b"/")[0] + b"/"
        markers = [parent + name.encode() for name in patroni.MARKER_KEY_NAMES]
        if all(marker in self._markers for marker in markers):
            self.patroni_prefixes |= find_patroni_prefixes(
                markers, lambda marker: read_value_and_lease(self._read, self._markers[marker])[0]
            )
