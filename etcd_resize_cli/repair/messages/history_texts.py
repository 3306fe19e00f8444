"""Build the report of ``etcd-resize history``. This module does no I/O."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise

from etcd_resize.model.formats.text import format_name
from etcd_resize.model.probes.key_values import decode_key
from etcd_resize.model.recovery.key_history import Deletion, KeyChanges, Moment, Overwrite
from etcd_resize.model.recovery.snapshot_names import extract_time
from etcd_resize.planning.recovery.history_search import Period
from etcd_resize.planning.recovery.key_history import convert_to_argument, select_changes
from etcd_resize.planning.recovery.prefix_restore import format_key
from etcd_resize_cli.repair.messages.point_in_time_texts import PrefixSelection, format_history_command
from etcd_resize_cli.repair.messages.prefix_restore_texts import format_key_count

MAX_UNCERTAINTY_SECONDS = 150
"""The longest distance between two recorded times for which a change is said to be "at about" the first."""
MIN_SUGGESTED_HOURS = 24


@dataclass(frozen=True)
class SearchResult:
    """The changes that a search has found, and the periods that it has seen."""

    changes: Mapping[str, KeyChanges]
    """The changes by the URI of their snapshot."""
    periods: Sequence[Period]
    """The periods, the newest first."""
    is_current: bool
    """Whether the newest snapshot was taken for this search."""
    has_older_snapshots: bool
    ends_at_recovery: bool


@dataclass(frozen=True)
class HistoryReport:
    """The result of a search, and the user's choices that its commands must repeat."""

    result: SearchResult
    prefix: bytes
    hours: float | None
    program: str
    """The beginning of each command, with the user's stack, region and profile."""
    now: float

    def describe(self) -> Iterator[str]:
        """Yield the lines of the report."""
        changes = select_changes([*self.result.changes.values()], self.prefix)

        yield from self._describe_deletions(changes)
        if self.prefix:
            yield ""
            yield from self._describe_overwrites(changes)

        yield ""
        skipped = f" ({format_key_count(changes.skipped_count)} deleted)" if changes.skipped_count else ""
        yield f"Keys with a lease, Patroni's and the stack's own are left out, because a restore skips them{skipped}."
        yield from self._describe_periods()

    # --- The entries ---

    def _describe_deletions(self, changes: KeyChanges) -> Iterator[str]:
        if not changes.deletions:
            place = f" under {_format_prefix(self.prefix)}" if self.prefix else ""
            yield f"No deletion was found{place} in the period below."
            return

        for snapshot, found in self.result.changes.items():
            for deletion in found.deletions:
                if deletion in changes.deletions:
                    yield from self._describe_deletion(deletion, snapshot)
        yield "Run the commands in this order, newest first. Keys that were deleted on purpose can return."

        if changes.omitted_count:
            entries = "entry is" if changes.omitted_count == 1 else "entries are"
            yield f"{changes.omitted_count:,} smaller {entries} left out. A longer --prefix shows them:"
            for prefix in map(convert_to_argument, map(decode_key, changes.omitted_prefixes)):
                if len(prefix) > len(self.prefix):
                    yield f"  {format_history_command(prefix, self.hours, self.program)}"
                else:
                    yield "  Some have no longer prefix. To undo one of those, give its time to restore --before."

    def _describe_deletion(self, deletion: Deletion, snapshot: str) -> Iterator[str]:
        verb, pronoun = ("was", "it") if deletion.count == 1 else ("were", "them")
        event = f"{self._format_moment(deletion.start, snapshot)}, {format_key_count(deletion.count)} {verb} deleted"
        prefixes = [decode_key(group.prefix) for group in deletion.groups]

        if len(prefixes) == 1:
            yield f"{event} under {_format_prefix(prefixes[0])}. To restore {pronoun}, run:"
            yield self._format_restore(snapshot, prefixes[0], deletion.start)
            return

        yield f"{event} under {len(prefixes)} prefixes. To restore them, run each of these commands:"
        for prefix, group in zip(prefixes, deletion.groups, strict=True):
            yield f"- {format_key_count(group.count)} under {_format_prefix(prefix)}"
            yield self._format_restore(snapshot, prefix, deletion.start)

    def _describe_overwrites(self, changes: KeyChanges) -> Iterator[str]:
        if not changes.overwrites:
            yield f"No overwrite was found under {_format_prefix(self.prefix)} in the period below."
            return

        for snapshot, found in self.result.changes.items():
            for overwrite in found.overwrites:
                if overwrite in changes.overwrites:
                    yield from self._describe_overwrite(overwrite, snapshot)
        yield "Run only the command for the wrong write, because it also discards the key's later values."

        if omitted_count := changes.overwrite_count - len(changes.overwrites):
            overwrites = "overwrite is" if omitted_count == 1 else "overwrites are"
            yield f"{omitted_count:,} older {overwrites} left out. A longer --prefix, like one key's name, shows more."

    def _describe_overwrite(self, overwrite: Overwrite, snapshot: str) -> Iterator[str]:
        key = decode_key(overwrite.key)
        event = f"{self._format_moment(overwrite.moment, snapshot)}, {_format_prefix(key)} was overwritten."
        if overwrite.other_key:
            event += (
                " Warning: the command also resets the other keys that begin with its prefix, such as"
                f" {format_name(overwrite.other_key)}."
            )

        yield f"{event} To restore its previous value, run:"
        yield self._format_restore(snapshot, key, overwrite.moment, overwrite=True)

    def _format_restore(
        self, snapshot: str, prefix: bytes, moment: Moment, *, overwrite: bool = False
    ) -> str:
        if argument := convert_to_argument(prefix):
            selection = PrefixSelection(argument, overwrite, before_revision=moment.revision)
            return selection.format_command(snapshot, None, self.program)
        return (
            "  No command can name a key that begins with a zero byte. Read it with a client library at revision"
            f" {moment.revision - 1}."
        )

    # --- The times ---

    def _describe_periods(self) -> Iterator[str]:
        newest, oldest = self.result.periods[0], self.result.periods[-1]
        if newest == oldest and newest.is_empty:
            yield f"This covers no change, because the history up to {self._format_end(newest)} is compacted."
        else:
            yield f"This covers the period from {self._format_start(oldest)} to {self._format_end(newest)}."

        if not self.result.is_current:
            yield f"The changes after {self._format_end(newest)} are unknown, because no newer snapshot could be taken."
        for later, earlier in pairwise(self.result.periods):
            yield (
                f"It has a gap from {self._format_end(earlier)} to {self._format_start(later)}. The changes in it are"
                " unknown, because no readable snapshot has them."
            )

        if oldest.begins_with_cluster and not self.result.ends_at_recovery:
            return
        if self.result.has_older_snapshots and not oldest.begins_with_cluster:
            hours = max(MIN_SUGGESTED_HOURS, math.ceil(2 * (self.hours or 0)))
            command = format_history_command(self.prefix, hours, self.program)
            yield f"Earlier changes are unknown. To look further back, run {command}"
        elif self.result.ends_at_recovery:
            yield "Earlier changes are unknown, because the search stops at a repair, a restore or a new cluster."
        else:
            yield "Earlier changes are unknown, because no readable snapshot has them."

    def _format_start(self, period: Period) -> str:
        if period.begins_with_cluster and not self.result.ends_at_recovery:
            return "the start of the cluster"
        if period.is_empty:
            return self._format_end(period)

        time = self._format_time(period.start_time) if period.start_time else "an unknown time"
        return f"{time} (revision {period.first_revision})"

    def _format_end(self, period: Period) -> str:
        return f"{self._format_time(period.end_time)} (revision {period.last_revision})"

    def _format_moment(self, moment: Moment, snapshot: str) -> str:
        """Say when a change was made, as exactly as the recorded times and the snapshot's own time allow."""
        latest = moment.next_time or extract_time(snapshot)
        if not moment.previous_time:
            return f"At an unknown time up to {self._format_time(latest)}"
        if latest - moment.previous_time > MAX_UNCERTAINTY_SECONDS:
            return f"Between {self._format_time(moment.previous_time)} and {self._format_time(latest)}"
        return f"At about {self._format_time(moment.previous_time)}"

    def _format_time(self, seconds: float) -> str:
        """Format a time in the local zone, with its date unless that is today."""
        local = datetime.fromtimestamp(seconds).astimezone()
        is_today = local.date() == datetime.fromtimestamp(self.now).astimezone().date()
        return f"{local:%H:%M %Z}" if is_today else f"{local:%Y-%m-%d %H:%M %Z}"


def _format_prefix(prefix: bytes) -> str:
    return format_name(format_key(prefix))
