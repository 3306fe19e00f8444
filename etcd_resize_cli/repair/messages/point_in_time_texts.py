"""Build the texts with which ``etcd-resize restore --before`` shows a state, or refuses. This module does no I/O."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_resize.model.formats.text import format_one_line_command
from etcd_resize.model.recovery.prefix_restore import GapCause, HistoryGap, RecordedTime, RevisionRange
from etcd_resize.model.recovery.snapshot_names import extract_time
from etcd_resize.planning.recovery.point_in_time import MAX_AGE_SECONDS, SnapshotTimeline

CAUSE_TEXTS: Mapping[GapCause, str] = {
    "no-time": f"has no recorded time from {MAX_AGE_SECONDS // 60} minutes to 1 minute before it",
    "compaction": "lacks that state, because a compaction has removed its history",
    "recovery": "lacks that state, because its history begins at a repair or a restore of the whole cluster",
}


@dataclass(frozen=True)
class PrefixSelection:
    """The keys that the user wants back."""

    prefix: bytes
    overwrite: bool = False
    before: int | None = None
    """The time before which the keys are read, in seconds since the epoch, or None for the end of a snapshot."""
    before_revision: int | None = None
    """The revision before which the keys are read, as an alternative to ``before``."""
    revisions: RevisionRange | None = None
    """The range whose changes are undone, as another alternative to ``before``."""

    def format_command(self, snapshot: str, before: int | None, program: str = "etcd-resize") -> str:
        """Return the indented command that restores these keys from before a time. ``snapshot`` may be empty."""
        words = [snapshot] if snapshot else []
        words += _list_prefix_words(self.prefix)
        if before:
            words += ["--before", f"{datetime.fromtimestamp(before, UTC):%Y-%m-%dT%H:%M:%SZ}"]
        if self.before_revision is not None:
            words += ["--before", f"r{self.before_revision}"]
        if self.revisions:
            words += ["--before", str(self.revisions)]
        if self.overwrite:
            words.append("--overwrite")
        return f"  {program} restore {format_one_line_command(*words)}"


def _list_prefix_words(prefix: bytes) -> list[str]:
    text = os.fsdecode(prefix)
    # argparse would take a separate word that starts with a hyphen for another option.
    return [f"--prefix={text}"] if text.startswith("-") else ["--prefix", text]


def format_history_command(prefix: bytes, hours: float | None = None, program: str = "etcd-resize") -> str:
    """Return the command that lists the deletions under a prefix, or all of them if it is empty."""
    words = _list_prefix_words(prefix) if prefix else []
    if hours:
        words += ["--hours", f"{hours:g}"]
    return f"{program} {format_one_line_command('history', *words)}"


def describe_history_alternative(prefix: bytes) -> str:
    """Return the line that names ``etcd-resize history`` to a user who has given a time."""
    command = format_history_command(prefix)
    return f"To find the mistake, and undo it without losing the last writes before it, run {command}"


def format_time(seconds: float) -> str:
    """Format a time in the local zone, and also in UTC if that differs."""
    moment = datetime.fromtimestamp(seconds, UTC)
    local = moment.astimezone()
    in_utc = f"{moment:%Y-%m-%d %H:%M:%S} UTC"
    return f"{local:%Y-%m-%d %H:%M:%S %z} ({in_utc})" if local.utcoffset() else in_utc


def describe_state(recorded: RecordedTime) -> str:
    """Return the line that shows the chosen state."""
    if not recorded.time:
        return f"The keys are those of revision {recorded.revision}."
    return f"The keys are those of {format_time(recorded.time)}, at revision {recorded.revision}."


def describe_range(revisions: RevisionRange, *, overwrite: bool) -> str:
    """Return the sentences that say which keys a range selects, and which later changes it does not respect."""
    if overwrite:
        selection = (
            f"The keys are those that were changed in {revisions}. A key that this range has overwritten is reset"
            " even if it has changed again since."
        )
    else:
        selection = f"The keys are those that were deleted in {revisions}."

    return f"{selection} A key that was written and deleted again after this snapshot counts as missing."


def describe_repetition(snapshot: str, selection: PrefixSelection) -> str:
    """Return the advice for choosing the same state again. An age like "20m" would mean a later one by then."""
    return f"To use the same state again later, run:\n{selection.format_command(snapshot, selection.before)}"


def describe_refusal(
    timeline: SnapshotTimeline,
    gaps: Mapping[str, HistoryGap],
    selection: PrefixSelection,
    *,
    has_other_snapshot: bool = False,
) -> Iterator[str]:
    """Yield the lines that say why no state was found, and what works instead. ``gaps`` has each snapshot read.

    ``has_other_snapshot`` means that the user has named a snapshot, although the command would choose another.
    """
    yield f"cannot restore the keys as they were before {format_time(timeline.before)}, so no key was written."
    for snapshot, gap in gaps.items():
        yield f"{snapshot} {CAUSE_TEXTS[gap.cause]}."
    if not gaps:
        yield "A repair or a restore of the whole cluster separates that time from each snapshot that could have it."

    if has_other_snapshot:
        yield "Another snapshot may have that state. To let the command find or take one, leave out the name:"
        yield selection.format_command("", timeline.before)
        return

    earlier_times = {snapshot: gap.earlier_time for snapshot, gap in gaps.items() if gap.earlier_time}
    if earlier_times:
        snapshot = max(earlier_times, key=earlier_times.__getitem__)
        yield "To go back to the nearest earlier time that works, run:"
        yield selection.format_command(snapshot, earlier_times[snapshot])

    if timeline.preceding:
        taken_at = format_time(extract_time(timeline.preceding))
        if timeline.may_have_recovered_since_preceding:
            yield "A repair or a restore may have replaced the data of the last snapshot before that time."
        yield f"To go back to the last snapshot before that time, which was begun at {taken_at}, run:"
        yield selection.format_command(timeline.preceding, None)
    elif not earlier_times:
        yield "No snapshot is known to be from before that time. If you have one, run:"
        yield selection.format_command("SNAPSHOT", None)
