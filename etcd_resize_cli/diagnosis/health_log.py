"""Turn the log of the health function into entries: its checks, its errors, and the minutes without a check.

All functions work on streams, so that the memory does not grow with the period. None does any I/O.
"""

from __future__ import annotations

import json
import re
from bisect import bisect
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Literal

from etcd_resize.model.health.report import HEALTHY
from etcd_resize_cli.cloud.functions.function_logs import LOG_PREFIX_PATTERN

FILTER_PATTERN = (
    '?"seen" ?"[WARNING]" ?"[ERROR]" ?"Traceback" ?"Status: timeout" ?"Status: error" ?"Task timed out"'
    ' ?"Runtime exited"'
)
"""Selects the lines of the reports, whose figures have the key ``seen``, and the warnings and errors."""
CHECK_INTERVAL_SECONDS = 60
MAX_DELAY_SECONDS = 45
"""How late a check may be logged before it counts as missing. A check that waits for silent members takes this long."""
SLOW_WRITE_SECONDS = (0.1, 0.5, 2.0)
"""Checks are merged only if their slowest writes lie between the same limits. etcd warns from the first one on."""

_MEASUREMENT_PATTERN = re.compile(r"[0-9a-f-]{36}|(?<![\w.:-])\d+(?:\.\d+)?(?![\d.])")
"""Matches request IDs and numbers, but not the digits in a name or in an address."""


@dataclass(frozen=True)
class Write:
    """The test write through one member."""

    seconds: float
    member: str
    at: float


@dataclass(frozen=True)
class HealthEntry:
    """A check, an error or a missing check, or a run of similar ones. None means unknown."""

    kind: Literal["check", "error", "gap"]
    first_at: float
    last_at: float
    count: int = 1
    state: str | None = None
    leader: str | None = None
    healthy_members: int | None = None
    members: int | None = None
    slowest_write: Write | None = None
    db_size: int | None = None
    problems: tuple[str, ...] = ()


def parse_events(events: Iterable[Mapping[str, Any]]) -> Iterator[HealthEntry]:
    """Yield the checks and the errors in the log events that ``FILTER_PATTERN`` has selected."""
    pending_members: list[tuple[float, Mapping[str, Any]]] = []
    for event in events:
        at = event["timestamp"] / 1000
        text = event["message"]
        if text.startswith("[INFO]"):
            continue

        try:
            line = json.loads(text)
            figures = line["seen"]
            if line["message"] == "member":
                pending_members = [item for item in pending_members if at - item[0] < CHECK_INTERVAL_SECONDS]
                pending_members.append((at, line))
            else:
                # Two checks can overlap, so their lines are matched by the request ID.
                members = [other for _, other in pending_members if other["request"] == line["request"]]
                pending_members = [item for item in pending_members if item[1] not in members]
                yield _build_check(at, figures, {member["member"]: member["seen"] for member in members})
        except (ValueError, LookupError, TypeError):
            yield HealthEntry("error", at, at, problems=(LOG_PREFIX_PATTERN.sub("", text).strip(),))


def _build_check(
    at: float, report: Mapping[str, Any], members: Mapping[str, Mapping[str, Any]]
) -> HealthEntry:
    """Summarize the logged report of one check, and the figures of its members by name."""
    writes = [
        Write(member["write_seconds"], name, at)
        for name, member in members.items()
        if member.get("write_seconds") is not None
    ]

    problems = [
        *([] if report["state"] == HEALTHY else [report["state"]]),
        *report.get("problems", ()),
        *(cause["text"] for cause in report.get("causes", ())),
        *report.get("warnings", ()),
    ]

    return HealthEntry(
        "check",
        at,
        at,
        state=report["state"],
        leader=next((name for name, member in members.items() if member.get("leader")), None),
        healthy_members=sum(member["healthy"] for member in members.values()) if members else None,
        members=len(members) or None,
        slowest_write=_find_slowest_write(writes),
        db_size=max((member.get("db_size", 0) for member in members.values()), default=0) or None,
        problems=tuple(dict.fromkeys(problems)),
    )


def _find_slowest_write(writes: Sequence[Write | None]) -> Write | None:
    return max(filter(None, writes), key=lambda write: write.seconds, default=None)


def insert_gaps(
    entries: Iterable[HealthEntry], since: float, until: float, *, created_at: float
) -> Iterator[HealthEntry]:
    """Yield the entries from ``since`` on, and a gap wherever checks were due but none was logged.

    No check is due before ``created_at``, the time of the stack's creation.
    """
    # The schedule's phase is unknown, so this is the latest time.
    due_at = max(since, created_at) + CHECK_INTERVAL_SECONDS
    for entry in entries:
        if entry.first_at < since:
            continue

        if gap := _find_gap(due_at, entry.first_at):
            yield gap
            due_at = gap.last_at + CHECK_INTERVAL_SECONDS

        yield entry
        if entry.kind == "check":
            due_at = entry.first_at + CHECK_INTERVAL_SECONDS

    if gap := _find_gap(due_at, until):
        yield gap


def _find_gap(due_at: float, now: float) -> HealthEntry | None:
    """Return the checks from ``due_at`` on that are overdue at the time ``now``, if there are any."""
    count = int((now - due_at - MAX_DELAY_SECONDS) // CHECK_INTERVAL_SECONDS) + 1
    if count < 1:
        return None
    return HealthEntry("gap", due_at, due_at + (count - 1) * CHECK_INTERVAL_SECONDS, count)


def condense_entries(entries: Iterable[HealthEntry], window_seconds: int) -> Iterator[HealthEntry]:
    """Merge each uninterrupted run of similar entries within a window, and yield the runs by their start."""
    for _, window in groupby(entries, key=lambda entry: entry.first_at // window_seconds):
        runs: list[HealthEntry] = []
        open_runs: dict[object, int] = {}
        for entry in window:
            # Any check ends the run of other checks, whereas several errors can recur side by side.
            track = _summarize_condition(entry) if entry.kind == "error" else None
            index = open_runs.get(track)
            if index is not None and _continues_run(entry, runs[index]):
                runs[index] = _extend_run(runs[index], entry)
            else:
                open_runs[track] = len(runs)
                runs.append(entry)

        yield from sorted(runs, key=lambda run: run.first_at)


def _continues_run(entry: HealthEntry, run: HealthEntry) -> bool:
    is_adjacent = entry.first_at - run.last_at < CHECK_INTERVAL_SECONDS + MAX_DELAY_SECONDS
    return is_adjacent and _summarize_condition(entry) == _summarize_condition(run)


def _summarize_condition(entry: HealthEntry) -> tuple[object, ...]:
    """Return what similar entries have in common. The numbers in a problem can change with each check."""
    write = entry.slowest_write
    slowness = bisect(SLOW_WRITE_SECONDS, write.seconds) if write else None
    problems = tuple(_MEASUREMENT_PATTERN.sub("", problem) for problem in entry.problems)
    return entry.kind, entry.leader, entry.healthy_members, entry.members, slowness, problems


def _extend_run(run: HealthEntry, entry: HealthEntry) -> HealthEntry:
    """Add an entry to a run, which keeps the slowest write, the largest database and its first problems."""
    return replace(
        run,
        last_at=entry.last_at,
        count=run.count + entry.count,
        slowest_write=_find_slowest_write([run.slowest_write, entry.slowest_write]),
        db_size=max(run.db_size or 0, entry.db_size or 0) or None,
    )
