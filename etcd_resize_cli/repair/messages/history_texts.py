"""Build the report of ``etcd-resize history``. This module does no I/O."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise

from etcd_resize.model.formats.text import format_name
from etcd_resize.model.probes.key_values import decode_key
from etcd_resize.model.recovery.key_history import (
    Deletion,
    KeyChanges,
    KeyGroup,
    Moment,
    Overwrite,
    SkipReason,
    Summary,
)
from etcd_resize.model.recovery.prefix_restore import RevisionRange
from etcd_resize.model.recovery.snapshot_names import extract_time
from etcd_resize.planning.recovery.history_search import Period
from etcd_resize.planning.recovery.key_history import (
    convert_to_argument,
    find_shared_directory,
    select_changes,
)
from etcd_resize.planning.recovery.prefix_restore import format_key
from etcd_resize_cli.repair.messages.point_in_time_texts import PrefixSelection, format_history_command
from etcd_resize_cli.repair.messages.prefix_restore_texts import format_key_count

MAX_UNCERTAINTY_SECONDS = 150
"""The longest distance between two recorded times for which a change is said to be "at about" the first."""
MIN_SUGGESTED_HOURS = 24
KUBERNETES_PREFIX = b"/registry/"

SKIP_REASON_TEXTS: Mapping[SkipReason, str] = {
    "leased": "keys with a lease",
    "patroni": "Patroni's keys",
    "reserved": "the stack's own keys",
    "rewritten": "keys that were written again later",
}
KUBERNETES_ADVICE = """\
Kubernetes would delete an object's last value again, because that is marked as terminating. The commands for its keys
therefore name a time, and restore the state of one or two minutes before it. They also revive the other objects under
their prefix that were deleted since. An object that was terminating for longer needs a time before kubectl delete.
The objects of a namespace are in several entries. To restore them all at once, take the command with the earliest of
their times, and change its prefix to /registry/."""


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
        yield ""
        if self.prefix:
            yield from self._describe_overwrites(changes)
        else:
            yield "To see overwritten keys, too, add --prefix with their directory."

        yield ""
        yield from self._describe_periods()

    # --- The deletions ---

    def _describe_deletions(self, changes: KeyChanges) -> Iterator[str]:
        if not (changes.deletions or changes.routines or changes.skipped_deletions):
            place = _format_place(self.prefix)
            yield f"No deletion was found{place} in the period below."
            return

        entries = [
            (deletion, snapshot)
            for snapshot, found in self.result.changes.items()
            for deletion in found.deletions
            if deletion in changes.deletions
        ]
        for deletion, snapshot in entries:
            yield from self._describe_deletion(deletion, snapshot)
        if entries:
            yield from self._describe_usage(changes.deletions)

        for routine in changes.routines:
            yield f"{self._describe_summary(routine, 'deleted')} That looks routine. To list them, run:"
            yield f"  {format_history_command(decode_key(routine.directory), self.hours, self.program)}"
        yield from self._describe_omitted_deletions(changes)
        yield from self._describe_skipped(changes.skipped_deletions, "deleted")

    def _describe_usage(self, deletions: Sequence[Deletion]) -> Iterator[str]:
        """Yield the lines that say which commands to run, and in which order."""
        yield "Run only the commands of the entries that were mistakes."
        if len(self.result.changes) > 1:
            yield (
                "A snapshot knows no later changes, so its commands can revive a key that was written and deleted"
                " again since. If you need commands with different snapshots, run those with the newer one first."
            )
        if any(_is_kubernetes_group(group) for deletion in deletions for group in deletion.groups):
            yield KUBERNETES_ADVICE

    def _describe_omitted_deletions(self, changes: KeyChanges) -> Iterator[str]:
        if not changes.omitted_count:
            return

        entries = "entry is" if changes.omitted_count == 1 else "entries are"
        yield f"{changes.omitted_count:,} more {entries} left out. A longer --prefix shows them:"
        for prefix in map(convert_to_argument, map(decode_key, changes.omitted_prefixes)):
            if len(prefix) > len(self.prefix):
                yield f"  {format_history_command(prefix, self.hours, self.program)}"
            else:
                yield "  Some have no longer prefix. To undo one of those, give its time to restore --before."

    def _describe_deletion(self, deletion: Deletion, snapshot: str) -> Iterator[str]:
        verb, pronoun = ("was", "it") if deletion.count == 1 else ("were", "them")
        period = self._format_span(deletion.start, deletion.end or deletion.start, snapshot)
        event = f"{period}, {format_key_count(deletion.count)} {verb} deleted"

        prefixes = [decode_key(group.prefix) for group in deletion.groups]
        directory = find_shared_directory(prefixes) if deletion.names else prefixes[0]
        if len(prefixes) == 1 or (deletion.names and len(directory) > 1):
            event += _format_place(directory)
        else:
            event += f" under {len(prefixes)} prefixes"
        event += _format_names(deletion.names, deletion.count)

        if len(prefixes) == 1:
            yield f"{event}. To restore {pronoun}, run:"
            yield from self._describe_restore(deletion, deletion.groups[0], snapshot)
            return

        yield f"{event}. To restore them, run each of these commands:"
        for prefix, group in zip(prefixes, deletion.groups, strict=True):
            yield f"- {format_key_count(group.count)} under {_format_prefix(prefix)}"
            yield from self._describe_restore(deletion, group, snapshot)

    def _describe_restore(self, deletion: Deletion, group: KeyGroup, snapshot: str) -> Iterator[str]:
        """Yield the command that restores one group of an entry."""
        prefix = decode_key(group.prefix)
        if _is_kubernetes_group(group) and deletion.earlier_time:
            selection = PrefixSelection(prefix)
            yield selection.format_command(snapshot, deletion.earlier_time, self.program)
            return

        revisions = RevisionRange(group.first_revision, group.last_revision)
        yield self._format_restore(snapshot, prefix, deletion.start, revisions)
        if _is_kubernetes_group(group):
            yield (
                "  Warning: this snapshot has no time at which these objects existed, so the command restores their"
                " last values. If Kubernetes deletes them again, name an earlier snapshot, and leave out --before."
            )

    def _describe_summary(self, summary: Summary, change: str) -> str:
        period = self._format_span(summary.start, summary.end, self._find_snapshot(summary.end))
        verb = "was" if summary.count == 1 else "were"
        place = _format_place(decode_key(summary.directory))
        names = _format_names(summary.names, summary.count)
        return f"{period}, {format_key_count(summary.count)} {verb} {change}{place}{names}."

    def _describe_skipped(self, summaries: Sequence[Summary], change: str) -> Iterator[str]:
        for summary in summaries:
            if summary.reason:
                yield f"{self._describe_summary(summary, change)} A restore skips {SKIP_REASON_TEXTS[summary.reason]}."

    def _find_snapshot(self, moment: Moment) -> str:
        """Return the snapshot whose summaries end at a moment."""
        for snapshot, found in self.result.changes.items():
            summaries = (*found.routines, *found.skipped_deletions, *found.skipped_overwrites)
            if any(summary.end == moment for summary in summaries):
                return snapshot
        return next(iter(self.result.changes))

    # --- The overwrites ---

    def _describe_overwrites(self, changes: KeyChanges) -> Iterator[str]:
        if changes.overwrites:
            yield from self._describe_listed_overwrites(changes)
        elif not changes.skipped_overwrites:
            place = _format_place(self.prefix)
            yield f"No overwrite was found{place} in the period below."
        yield from self._describe_skipped(changes.skipped_overwrites, "overwritten")

    def _describe_listed_overwrites(self, changes: KeyChanges) -> Iterator[str]:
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
                " Warning: the command also resets the longer names that the same request has changed, such as"
                f" {format_name(overwrite.other_key)}."
            )

        revision = overwrite.moment.revision
        revisions = RevisionRange(revision, revision)
        yield f"{event} To restore its previous value, run:"
        yield self._format_restore(snapshot, key, overwrite.moment, revisions, overwrite=True)

    def _format_restore(
        self,
        snapshot: str,
        prefix: bytes,
        moment: Moment,
        revisions: RevisionRange,
        *,
        overwrite: bool = False,
    ) -> str:
        """Return the command for a range of revisions."""
        if argument := convert_to_argument(prefix):
            selection = PrefixSelection(argument, overwrite, revisions=revisions)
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

    def _format_span(self, start: Moment, end: Moment, snapshot: str) -> str:
        """Say when the first and the last of some changes were made."""
        if start.previous_time == end.previous_time:
            return self._format_moment(end, snapshot)

        first = (
            f"about {self._format_time(start.previous_time)}" if start.previous_time else "an unknown time"
        )
        latest = end.next_time or extract_time(snapshot)
        is_exact = latest - end.previous_time <= MAX_UNCERTAINTY_SECONDS
        return f"From {first} to {self._format_time(end.previous_time if is_exact else latest)}"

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


def _format_place(prefix: bytes) -> str:
    return f" under {_format_prefix(prefix)}" if prefix else ""


def _format_names(names: Sequence[str], count: int) -> str:
    """Return the names of the first keys in parentheses, or an empty string if the function has sent none."""
    if not names:
        return ""

    introduction = "such as " if count > len(names) else ""
    return f" ({introduction}{', '.join(map(format_name, names))})"


def _is_kubernetes_group(group: KeyGroup) -> bool:
    """Return whether a group with a range has Kubernetes's keys, whose last values may be marked as terminating."""
    return bool(group.last_revision) and decode_key(group.prefix).startswith(KUBERNETES_PREFIX)
