"""Turn the output of the programs in ``bench.libraries.client_programs`` into the figures of ``make bench-clients``."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from bench.figures.page import format_rows

MAX_GAP_SECONDS = 2.0
"""The goal for the time between two successful writes."""
LEADER_CHANGE_TOLERANCE_SECONDS = 1.0
"""How close to the election of a new leader a write must have started to count as dropped by etcd."""
DROPPED_WRITE_PATTERN = re.compile(
    r"proposal dropped|leader changed|timed? ?out|deadline|server stopped", re.IGNORECASE
)
"""The errors of a dropped write. A write that a follower has forwarded waits until its timeout, or until that follower
is removed."""
EVENT_PATTERN = re.compile(r"^(\d+) (written|failed|watched) ?(.*)\n", re.MULTILINE)
TABLE_HEADER = (
    *("Library", "Endpoints", "Failed writes", "Dropped writes", "Longest gap, s", "Lost leases"),
    *("Ended watches", "From two members to one"),
)


@dataclass(frozen=True)
class Event:
    """A line of a program's output."""

    at: float
    kind: str
    detail: str = ""


@dataclass(frozen=True)
class WriteStatistics:
    """The outcome of one client's writes during one step."""

    errors: tuple[str, ...]
    """The errors of the failed writes, without the dropped writes."""
    dropped: int
    """The number of writes that etcd dropped when the leadership moved."""
    longest_gap: float
    """The longest time between two successful writes in seconds, without the gaps that a dropped write caused."""


@dataclass(frozen=True)
class Measurement:
    """What one client saw during one change of the cluster."""

    library: str
    endpoints: str
    can_drain: bool
    """Whether the step is covered by the goal. Of two members, neither can send its clients away before it leaves."""
    writes: WriteStatistics
    lost_lease: bool
    ended_watch: bool

    @property
    def misses_goal(self) -> bool:
        """Return whether the client has noticed a change that it should not have noticed."""
        noticed = bool(self.writes.errors) or self.lost_lease or self.writes.longest_gap > MAX_GAP_SECONDS
        return self.can_drain and noticed

    def __str__(self) -> str:
        remarks = (
            f"longest gap {self.writes.longest_gap:.1f} s",
            f"{len(self.writes.errors)} failed writes" * bool(self.writes.errors),
            f"{self.writes.dropped} dropped writes" * bool(self.writes.dropped),
            "lost its lease" * self.lost_lease,
            "its watch ended" * self.ended_watch,
            *(f"first error: {error:.160}" for error in self.writes.errors[:1]),
        )
        return f"{self.library}, {self.endpoints}: {', '.join(filter(None, remarks))}"


def parse_events(output: str) -> list[Event]:
    """Parse the complete lines of a program's output."""
    return [Event(int(time) / 1000, kind, detail) for time, kind, detail in EVENT_PATTERN.findall(output)]


def summarize_writes(
    events: Iterable[Event], started_at: float, finished_at: float, leader_changes: Sequence[float]
) -> WriteStatistics:
    """Count the failed writes between two points in time, and find the longest gap between the successful ones.

    A write counts as dropped if it is the only failure between two successes, started when a leader was elected,
    and has the error of a dropped write. Further failures show that the client has another problem.
    """
    writes = [event for event in events if started_at < event.at < finished_at and event.kind != "watched"]
    failures = [event for event in writes if event.kind == "failed"]
    successes = [started_at, *(event.at for event in writes if event.kind == "written"), finished_at]
    errors, dropped, longest_gap = list[str](), 0, 0.0
    for before, after in pairwise(successes):
        gap_errors = [failure.detail for failure in failures if before < failure.at <= after]
        leader_changed = any(abs(time - before) <= LEADER_CHANGE_TOLERANCE_SECONDS for time in leader_changes)
        if (
            leader_changed
            and len(gap_errors) == 1
            and DROPPED_WRITE_PATTERN.search(gap_errors[0])
            and after < finished_at
        ):
            dropped += 1
        else:
            errors += gap_errors
            longest_gap = max(longest_gap, after - before)
    return WriteStatistics(tuple(errors), dropped, longest_gap)


def render_table(measurements: Sequence[Measurement]) -> list[str]:
    """Return a Markdown table with the totals of each client. The step to one member has its own column."""
    rows = []
    for client in dict.fromkeys((result.library, result.endpoints) for result in measurements):
        results = [result for result in measurements if (result.library, result.endpoints) == client]
        drained = [result for result in results if result.can_drain]
        rows.append(
            (
                *client,
                str(sum(len(result.writes.errors) for result in drained)),
                str(sum(result.writes.dropped for result in drained)),
                f"{max((result.writes.longest_gap for result in drained), default=0):.1f}",
                str(sum(result.lost_lease for result in drained)),
                str(sum(result.ended_watch for result in drained)),
                _describe_steps_to_one_member([result for result in results if not result.can_drain]),
            )
        )
    return format_rows(TABLE_HEADER, rows)


def _describe_steps_to_one_member(results: Sequence[Measurement]) -> str:
    if not results:
        return "not measured"
    failed = sum(len(result.writes.errors) + result.writes.dropped for result in results)
    gap = max(result.writes.longest_gap for result in results)
    return f"{failed} failed, gap {gap:.1f} s, {sum(result.lost_lease for result in results)} lost leases"
