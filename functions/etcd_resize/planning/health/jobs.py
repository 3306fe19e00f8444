"""Decide from the logged events of a scheduled job whether its last run has failed."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_resize.errors import Problem
from etcd_resize.model.maintenance.jobs import JobEvent, JobFailure

MAX_RUN_SECONDS = 960.0
"""Lambda's maximum run time, plus a minute for the delivery of the log."""
UNFINISHED_RUN = Problem(
    "unknown", "the function has logged no result, so it may have run out of time or memory"
)


def find_last_failure(events: Iterable[tuple[float, JobEvent]], now: float) -> JobFailure | None:
    """Return the newest failure that no success has followed. ``events`` has times and events, oldest first.

    A function that Lambda kills logs nothing, so a start without an end is a failure once the run must be over.
    """
    failure = None
    start_times = list[float]()
    for logged_at, event in events:
        if event.outcome == "started":
            start_times.append(logged_at)
        elif event.outcome == "skipped":
            start_times = start_times[:-1]
        elif event.outcome in {"succeeded", "failed"}:  # A later release may log other outcomes.
            failure = JobFailure(logged_at, now - logged_at, event.problem) if event.problem else None
            start_times = []
    overdue = [started_at for started_at in start_times if now - started_at > MAX_RUN_SECONDS]
    return JobFailure(overdue[-1], now - overdue[-1], UNFINISHED_RUN) if overdue else failure
