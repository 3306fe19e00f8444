"""Find the keys that a snapshot has under one prefix, without keeping their values in memory."""

from __future__ import annotations

import os
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TypeVar

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.bolt import ReadAt
from etcd_resize.model.probes.key_values import HEALTH_KEY, GuardedWrite, LiveKey
from etcd_resize.model.recovery.prefix_restore import HistoryGap, KeyCategory, RecordedTime
from etcd_resize.planning.recovery.point_in_time import check_revision_is_in_history, choose_recorded_time
from etcd_resize.planning.recovery.prefix_restore import (
    RestoreRules,
    find_patroni_prefixes,
    list_boundary_patroni_markers,
)

MAX_INDEX_BYTES = 220 * 1024**2
"""The memory that the index may use. This is enough for about a million keys, and fits into the function's 512 MB."""
INDEX_ENTRY_BYTES = 180
"""The memory that Python needs for one entry of the index, in addition to the bytes of the key."""
LENGTH_LIMIT = 2**32
"""The factor with which the offset and the length of a record are packed into one integer, which saves memory."""
_MAX_TIME_DIGITS = 10

_T = TypeVar("_T")


class SnapshotIndex:
    """The keys under a prefix that a restore compares, and the locations of their values in a snapshot."""

    keys: list[bytes]
    """The keys in ascending order."""
    patroni_prefixes: set[bytes]
    """The prefixes of the snapshot's Patroni clusters that lie under the indexed prefix, or that contain it."""

    def __init__(
        self,
        read: ReadAt,
        prefix: bytes,
        locations: Mapping[bytes, int],
        patroni_prefixes: set[bytes],
        recorded_time: RecordedTime | None = None,
    ) -> None:
        """Index those keys of ``locations`` that lie under the prefix."""
        self.keys = sorted(key for key in locations if key.startswith(prefix))
        self.patroni_prefixes = patroni_prefixes
        self.recorded_time = recorded_time
        self._read = read
        self._locations = locations

    def select_keys(self, start: bytes, max_count: int, max_bytes: int) -> tuple[list[bytes], bytes]:
        """Return the keys from ``start`` on until a limit is reached, and the key after them or empty bytes."""
        selected = list[bytes]()
        size = 0
        for position in range(bisect_left(self.keys, start), len(self.keys)):
            key = self.keys[position]
            if len(selected) == max_count or size >= max_bytes:
                return selected, key
            selected.append(key)
            size += self._locations[key] % LENGTH_LIMIT
        return selected, b""

    def read_value_and_lease(self, key: bytes) -> tuple[bytes, int]:
        """Return the value of a key, and the ID of its lease or 0."""
        return read_value_and_lease(self._read, self._locations[key])

    def plan_key(
        self, key: bytes, rules: RestoreRules, live: LiveKey | None
    ) -> tuple[KeyCategory, GuardedWrite | None]:
        """Return the category of one key, and the write that restores it if there is one."""
        return rules.plan_key(key, *self.read_value_and_lease(key), live)


def read_value_and_lease(read: ReadAt, location: int) -> tuple[bytes, int]:
    """Return the value in the record at a packed location, and the ID of its lease or 0."""
    return snapshot_file.parse_value_and_lease(read(*divmod(location, LENGTH_LIMIT)))


def check_index_size(index_bytes: int, key_count: int) -> None:
    """Raise Refused if an index does not fit into memory."""
    if index_bytes > MAX_INDEX_BYTES:
        raise Refused(
            f"it has more than {key_count:,} keys under this prefix, which exceeds the function's memory",
            "restore longer prefixes one after another",
        )


def _index_state(read: ReadAt, prefix: bytes, recorded_time: RecordedTime | None = None) -> SnapshotIndex:
    """Index the keys that exist at ``recorded_time``, or at the end. Raise Refused if they exceed the memory."""
    locations = dict[bytes, int]()
    index_bytes = 0
    outer_markers = set(list_boundary_patroni_markers([prefix]))
    revision = recorded_time.revision if recorded_time else None

    for key, offset, length in snapshot_file.iter_record_locations(read, revision):
        if not (key.startswith(prefix) or key in outer_markers):
            continue
        if locations.pop(key, None) is not None:
            index_bytes -= len(key) + INDEX_ENTRY_BYTES
        if length:
            locations[key] = offset * LENGTH_LIMIT + length
            index_bytes += len(key) + INDEX_ENTRY_BYTES
        check_index_size(index_bytes, len(locations))

    patroni_prefixes = find_patroni_prefixes(
        locations, lambda key: read_value_and_lease(read, locations[key])[0]
    )
    return SnapshotIndex(read, prefix, locations, patroni_prefixes, recorded_time)


def parse_recorded_time(value: bytes) -> int:
    """Return the time in a value of the health check's key, or 0 if a client has written something else there."""
    return int(value) if value.isdigit() and len(value) <= _MAX_TIME_DIGITS else 0


def _iter_recorded_times(read: ReadAt) -> Iterator[RecordedTime]:
    """Yield the times that the health check has written, in the order of their revisions."""
    for revision, value in snapshot_file.iter_key_history(read, HEALTH_KEY.encode()):
        if time := parse_recorded_time(value):
            yield RecordedTime(time, revision)


def index_keys(
    read: ReadAt, prefix: bytes, before: int | None = None, before_revision: int | None = None
) -> SnapshotIndex | HistoryGap:
    """Index the keys at the end of a snapshot, or as they were just before a time or a revision.

    If the snapshot lacks the state before the time, return the reason. If it lacks the revision, raise Refused.
    """
    if before_revision is not None:
        check_revision_is_in_history(before_revision, *snapshot_file.read_revision_range(read))
        return _index_state(read, prefix, RecordedTime(0, before_revision - 1))
    if before is None:
        return _index_state(read, prefix)

    compacted_revision, _ = snapshot_file.read_revision_range(read)
    choice = choose_recorded_time(_iter_recorded_times(read), compacted_revision, before)
    return choice if isinstance(choice, HistoryGap) else _index_state(read, prefix, choice)


@contextmanager
def download_and_read_snapshot(
    chunks: Iterable[bytes], source: str, reader: Callable[[ReadAt], _T], purpose: str
) -> Iterator[_T]:
    """Save a snapshot in a temporary file, verify it, and yield what ``reader`` finds in it.

    Raise Refused if the snapshot is unusable. That error names ``source``, and a ``purpose`` like "restore keys".
    """
    context = f"cannot {purpose} from {source}"
    with tempfile.TemporaryFile() as file:

        def read(offset: int, length: int) -> bytes:
            return os.pread(file.fileno(), length, offset)

        try:
            file.writelines(snapshot_file.verify_stream(chunks))
            file.flush()
            snapshot_file.read_snapshot_metadata(read, file.tell())
            result = reader(read)
        except Retryable as error:
            file.flush()
            if refusal := snapshot_file.recognize_other_backup_format(read, file.tell()):
                raise refusal.with_context(context) from error
            raise Refused(f"{source} is damaged, or not a snapshot of etcd", "choose another one") from error
        except OSError as error:
            raise Refused(f"cannot read {source}: {error.strerror}", "choose another snapshot") from error
        except Refused as error:
            raise error.with_context(context) from error
        yield result
