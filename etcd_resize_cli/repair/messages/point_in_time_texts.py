"""Build the texts with which ``etcd-resize restore --before`` shows a state, or refuses. This module does no I/O."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_resize.model.formats.text import format_command
from etcd_resize.model.recovery.prefix_restore import GapCause, HistoryGap, RecordedTime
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

    def format_command(self, snapshot: str, before: int | None) -> str:
        """Return the indented command that restores these keys from a snapshot, and from before a time."""
        prefix = os.fsdecode(self.prefix)
        # argparse would take a separate word that starts with a hyphen for another option.
        words = [f"--prefix={prefix}"] if prefix.startswith("-") else ["--prefix", prefix]
        if before:
            words += ["--before", f"{datetime.fromtimestamp(before, UTC):%Y-%m-%dT%H:%M:%SZ}"]
        if self.overwrite:
            words.append("--overwrite")
        return f"  etcd-resize restore {format_command(snapshot, *words)}"


def format_time(seconds: float) -> str:
    """Format a time in the local zone, and also in UTC if that differs."""
    moment = datetime.fromtimestamp(seconds, UTC)
    local = moment.astimezone()
    in_utc = f"{moment:%Y-%m-%d %H:%M:%S} UTC"
    return f"{local:%Y-%m-%d %H:%M:%S %z} ({in_utc})" if local.utcoffset() else in_utc


def describe_state(recorded: RecordedTime) -> str:
    """Return the line that shows the chosen state."""
    return f"The keys are those of {format_time(recorded.time)}, at revision {recorded.revision}."


def describe_repetition(snapshot: str, selection: PrefixSelection) -> str:
    """Return the advice for choosing the same state again. An age like "20m" would mean a later one by then."""
    return f"To use the same state again later, run:\n{selection.format_command(snapshot, selection.before)}"


def describe_refusal(
    timeline: SnapshotTimeline, gaps: Mapping[str, HistoryGap], selection: PrefixSelection
) -> Iterator[str]:
    """Yield the lines that say why no state was found, and what works instead. ``gaps`` has each snapshot read."""
    yield f"cannot restore the keys as they were before {format_time(timeline.before)}, so no key was written."
    for snapshot, gap in gaps.items():
        yield f"{snapshot} {CAUSE_TEXTS[gap.cause]}."
    if not gaps:
        yield "A repair or a restore of the whole cluster separates that time from each snapshot that could have it."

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
