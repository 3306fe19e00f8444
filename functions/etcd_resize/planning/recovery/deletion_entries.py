"""Decide which deletions form one entry of ``etcd-resize history``, and which commands undo that entry.

A command restores the deleted keys under one prefix within one range of revisions. A command therefore never grows
over the key of another entry. The other rules of the grouping only keep unrelated deletions apart.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.recovery.key_history import Deletion, KeyChanges, KeyGroup
from etcd_resize.planning.recovery.deletion_loops import DeletionLoops
from etcd_resize.planning.recovery.key_history import (
    MAX_DELETIONS_WITH_PREFIX,
    MAX_NAMES,
    HistoryClock,
    OmittedEntries,
    Tally,
    convert_to_argument,
    extract_directory,
    find_shared_prefix,
    select_changes,
)
from etcd_resize.planning.recovery.prefix_restore import format_key

MAX_PAUSE_SECONDS = 90
"""The longest distance between the recorded times of two consecutive deletions in one entry."""
MAX_ENTRY_SECONDS = 600
"""The duration beyond which deletions without a pause count as routine."""
MAX_ENTRIES_PER_DIRECTORY = 3
"""The number of entries beyond which the deletions in a directory count as routine."""
OUTLIER_FACTOR = 10
"""How many times as large as the others a deletion must be to stand apart from them."""
MAX_TOP_LEVELS = 10
"""The number of top-level prefixes in a request beyond which its keys are grouped by their first byte instead."""
MAX_COMMANDS = 40
"""The number of commands at which an entry ends."""
MAX_INTERRUPTIONS = 2
"""How often the keys of other entries may end a command, before its entry avoids their prefix."""

_Kind: TypeAlias = Literal["single", "batch", "loop"]


@dataclass(slots=True)
class DeleteRequest:
    """The restorable keys that one revision has deleted."""

    revision: int
    keys: Sequence[bytes]
    written_at: int
    """The last revision that has created one of the keys. The keys join no entry that had begun by then."""


def group_deletions(
    requests: Iterable[DeleteRequest], loops: DeletionLoops, clock: HistoryClock, prefix: bytes
) -> KeyChanges:
    """Return the entries under the user's prefix. The oldest request must come first."""
    grouper = _DeletionGrouper(loops, clock, prefix)
    for request in requests:
        grouper.add_request(request)
    return select_changes(grouper.list_changes(), prefix)


@dataclass(slots=True)
class _Command:
    """The keys that one prefix and one range of revisions select."""

    prefix: bytes
    count: int
    first_revision: int
    last_revision: int
    unsafe_length: int = -1
    """The length up to which the beginning of the prefix also matches a key that another entry has deleted since."""


@dataclass(slots=True)
class _Entry:
    """Deletions that belong together."""

    first_revision: int
    first_window: int
    created_revision: int
    last_revision: int = 0
    last_window: int = 0
    count: int = 0
    request_count: int = 0
    names: list[bytes] = field(default_factory=list)
    commands: list[_Command] = field(default_factory=list)
    growing: dict[bytes, _Command] = field(default_factory=dict)
    """The commands that can take further keys, by the beginning of those keys."""
    interruptions: int = 0
    min_length: int = 0
    """The number of bytes that the keys of one command must share, so that it avoids the keys of other entries."""

    def add_request(self, request: DeleteRequest, shared: bytes, window: int) -> None:
        """Add the keys of a request, which have the prefix ``shared``."""
        keys = request.keys
        self.last_revision = request.revision
        self.last_window = window
        self.count += len(keys)
        self.request_count += 1
        self.created_revision = min(self.created_revision, request.written_at)
        if len(self.names) < MAX_NAMES:
            self.names += keys[: MAX_NAMES - len(self.names)]

        if shared not in {b"", b"/"}:
            self._add_keys(shared[:1], shared, len(keys))
            return
        for group, members in _divide_by_top_level(keys).items():
            self._add_keys(group, convert_to_argument(find_shared_prefix(members)), len(members))

    def _add_keys(self, group: bytes, prefix: bytes, count: int) -> None:
        """Extend a command by the keys of the last revision, or begin another one if that would be inexact."""
        if self.min_length > len(group):
            group = prefix[: self.min_length]

        if command := self.growing.get(group):
            shared = command.prefix
            if not prefix.startswith(shared):
                shared = find_shared_prefix([shared, prefix])
            if len(shared) > command.unsafe_length:
                command.prefix = shared
                command.count += count
                command.last_revision = self.last_revision
                return

            self.interruptions += 1
            if self.interruptions > MAX_INTERRUPTIONS and command.unsafe_length < len(prefix):
                self.min_length = max(self.min_length, command.unsafe_length + 1)
                group = prefix[: self.min_length]

        self.growing[group] = _Command(prefix, count, self.last_revision, self.last_revision)
        self.commands.append(self.growing[group])

    def exclude_key(self, key: bytes) -> None:
        """Keep the commands from growing over a key of another entry."""
        for command in self.growing.values():
            if key.startswith(command.prefix[: command.unsafe_length + 1]):
                command.unsafe_length = len(find_shared_prefix([command.prefix, key]))


def _divide_by_top_level(keys: Sequence[bytes]) -> dict[bytes, list[bytes]]:
    """Group keys by their first directory, such as ``/config/``, or by their first byte if there are too many."""
    groups = defaultdict[bytes, list[bytes]](list)
    for key in keys:
        groups[key[: key.find(b"/", 1) + 1 or 1]].append(key)
        if len(groups) > MAX_TOP_LEVELS:
            break
    else:
        return groups

    groups.clear()
    for key in keys:
        groups[key[:1]].append(key)
    return groups


@dataclass(slots=True)
class _Series:
    """The entries of one kind in one directory. Only the last one can grow."""

    directory: bytes
    kind: _Kind
    omitted: OmittedEntries
    total: Tally = field(default_factory=Tally)
    entries: list[_Entry] = field(default_factory=list)
    is_constant: bool = False
    """Whether an entry has ended only because it had lasted too long."""

    def begin_entry(self, revision: int, window: int) -> None:
        """Begin another entry. To limit the memory, only count the smallest ones of a long series."""
        if len(self.entries) >= 2 * MAX_DELETIONS_WITH_PREFIX:
            self.entries.sort(key=lambda entry: (entry.count, entry.first_revision))
            smallest = self.entries[:MAX_DELETIONS_WITH_PREFIX]
            prefixes = [command.prefix for entry in smallest for command in entry.commands]
            self.omitted.add(len(smallest), prefixes)
            del self.entries[:MAX_DELETIONS_WITH_PREFIX]

        self.entries.append(_Entry(revision, window, created_revision=revision))

    @property
    def entry_count(self) -> int:
        """Return the number of all entries, including those that are only counted."""
        return len(self.entries) + self.omitted.count

    def list_outliers(self) -> list[_Entry]:
        """Return the entries that are much larger than the average of the others."""
        return [
            entry
            for entry in self.entries
            if entry.count * (self.entry_count - 1) >= OUTLIER_FACTOR * (self.total.count - entry.count)
        ]


class _DeletionGrouper:
    """A collector that merges requests into entries."""

    def __init__(self, loops: DeletionLoops, clock: HistoryClock, prefix: bytes) -> None:
        self._loops = loops
        self._clock = clock
        self._prefix = prefix
        self._series = dict[bytes, dict[_Kind, _Series]]()
        self._directory_lengths = set[int]()

    def add_request(self, request: DeleteRequest) -> None:
        """Add the deletions of the next revision."""
        shared = convert_to_argument(find_shared_prefix(request.keys))
        window = self._clock.find_window(request.revision)
        series = self._choose_series(request, extract_directory(shared), window)

        if not (series.entries and self._continues_entry(series, request, window)):
            series.begin_entry(request.revision, window)
        series.entries[-1].add_request(request, shared, window)
        series.total.add(request.revision, request.keys)

        self._exclude_from_other_entries(request, series)

    def _choose_series(self, request: DeleteRequest, directory: bytes, window: int) -> _Series:
        kind: _Kind = "single" if len(request.keys) == 1 else "batch"
        loop_prefix = self._loops.find_prefix(window, directory)
        if loop_prefix is not None:
            directory, kind = loop_prefix, "loop"

        by_kind = self._series.setdefault(directory, {})
        if kind not in by_kind:
            by_kind[kind] = _Series(directory, kind, OmittedEntries(self._prefix))
            self._directory_lengths.add(len(directory))
        return by_kind[kind]

    def _continues_entry(self, series: _Series, request: DeleteRequest, window: int) -> bool:
        """Return whether a request belongs to the last entry of a series, and note if that entry is too long."""
        entry = series.entries[-1]
        if request.written_at >= entry.first_revision or len(entry.commands) >= MAX_COMMANDS:
            return False

        if series.kind == "batch":
            size_ratio = len(request.keys) * entry.request_count / entry.count
            if not 1 / OUTLIER_FACTOR < size_ratio < OUTLIER_FACTOR:
                return False

        if window == entry.last_window:
            return True
        if self._clock.measure_seconds(entry.last_window, window) > MAX_PAUSE_SECONDS:
            return False
        if self._clock.measure_seconds(entry.first_window, window) > MAX_ENTRY_SECONDS:
            series.is_constant = True
            return False

        # The details of a directory show each deletion of a slow consumer by itself.
        return entry.count > 1 or not (self._prefix and self._is_selected(series))

    def _exclude_from_other_entries(self, request: DeleteRequest, own: _Series) -> None:
        """Tell the entries in the directories around each key that the key is not theirs."""
        for length in self._directory_lengths:
            for key in request.keys:
                by_kind = self._series.get(key[:length])
                if by_kind is None:
                    continue
                for series in by_kind.values():
                    if series is not own:
                        series.entries[-1].exclude_key(key)

    def _is_selected(self, series: _Series) -> bool:
        """Return whether the user's prefix names the directory of a series, or something in it."""
        return self._prefix.startswith(series.directory.removesuffix(b"/") or series.directory)

    def list_changes(self) -> list[KeyChanges]:
        """Return the entries of each series. A routine series has only its summary and its outliers."""
        return [self._convert_series(series) for kinds in self._series.values() for series in kinds.values()]

    def _convert_series(self, series: _Series) -> KeyChanges:
        is_routine = series.is_constant or series.entry_count > MAX_ENTRIES_PER_DIRECTORY
        if not is_routine or self._is_selected(series):
            deletions = tuple(map(self._convert_entry, series.entries))
            return KeyChanges(deletions, series.omitted.count, series.omitted.encode_prefixes())

        outliers = series.list_outliers()
        series.total.count -= sum(entry.count for entry in outliers)
        summary = series.total.summarize(series.directory, self._clock)
        return KeyChanges(tuple(map(self._convert_entry, outliers)), routines=(summary,))

    def _convert_entry(self, entry: _Entry) -> Deletion:
        groups = []
        for command in sorted(entry.commands, key=lambda command: command.prefix):
            revisions = (command.first_revision, command.last_revision)
            groups.append(KeyGroup(encode_key(command.prefix), command.count, *revisions))

        return Deletion(
            start=self._clock.locate(entry.first_revision),
            groups=tuple(groups),
            end=self._clock.locate(entry.last_revision),
            names=tuple(map(format_key, entry.names)),
            created_revision=entry.created_revision,
        )
