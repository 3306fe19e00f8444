"""Implement ``etcd-resize logs health``, which prints the past health checks while it reads them."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.function_logs import stream_log_events
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis import health_log
from etcd_resize_cli.diagnosis.health_log import HealthEntry
from etcd_resize_cli.terminal.formatting import format_count, format_size
from etcd_resize_cli.terminal.output import print_text, print_to_stderr

HOUR_SECONDS = 3600
DAY_SECONDS = 24 * HOUR_SECONDS
MAX_DETAILED_SECONDS = 3 * HOUR_SECONDS
"""The longest period in which each check has its own line."""
MAX_HOURLY_SECONDS = 3 * DAY_SECONDS
"""The longest period that has a line for each hour. A longer one has a line for each day."""
REPORT_LOGGING_SECONDS = 10
"""How long before the line for the cluster a check may have logged those for its members."""


def print_health_checks(account: Account, stack: Stack, since: float, until: float, *, as_json: bool) -> None:
    """Print the checks, the errors and the gaps between two times in seconds since the epoch, oldest first."""
    start = max(since - REPORT_LOGGING_SECONDS, 0)
    events = stream_log_events(
        account, stack, "health", start, until, filterPattern=health_log.FILTER_PATTERN
    )
    entries = health_log.parse_events(events)
    entries = health_log.insert_gaps(entries, since, until, created_at=stack.created_at)

    period = round(until - since)
    is_condensed = period > MAX_DETAILED_SECONDS
    if is_condensed:
        window = HOUR_SECONDS if period <= MAX_HOURLY_SECONDS else DAY_SECONDS
        entries = health_log.condense_entries(entries, window)

    if as_json:
        _print_json(entries)
    else:
        _print_table(entries, stack, is_condensed=is_condensed)

    if is_condensed:
        print_to_stderr(
            "Similar checks are merged. To see each one, choose up to"
            f" {MAX_DETAILED_SECONDS // HOUR_SECONDS} hours with --since and --until."
        )

    if since < stack.created_at:
        print_to_stderr(f"The stack was created at {_to_local_time(stack.created_at):%Y-%m-%d %H:%M:%S}.")

    kept_days = stack.parameters.get("LogRetentionDays", "")
    if kept_days.isdecimal() and int(kept_days) < round((time.time() - since) / DAY_SECONDS, 2):
        print_to_stderr(f"LogRetentionDays keeps the checks for only {format_count(int(kept_days), 'day')}.")


def _print_json(entries: Iterable[HealthEntry]) -> None:
    """Print a JSON list without holding it in memory. After an error, the list stays incomplete."""
    is_first = True
    for entry in entries:
        print_text("[" if is_first else ",", json.dumps(_build_document(entry)), sep="\n", end="")
        is_first = False

    print_text("[]" if is_first else "\n]")


def _build_document(entry: HealthEntry) -> dict[str, Any]:
    """Return the JSON object of an entry."""
    write = entry.slowest_write
    return {
        "kind": entry.kind,
        "time": _format_iso_time(entry.first_at),
        "last_time": _format_iso_time(entry.last_at),
        "count": entry.count,
        "state": entry.state,
        "leader": entry.leader,
        "healthy_members": entry.healthy_members,
        "members": entry.members,
        "write_seconds": write.seconds if write else None,
        "write_member": write.member if write else None,
        "write_time": _format_iso_time(write.at) if write else None,
        "db_size": entry.db_size,
        "problems": entry.problems,
    }


def _format_iso_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _print_table(entries: Iterable[HealthEntry], stack: Stack, *, is_condensed: bool) -> None:
    """Print a line for each entry. The widths are fixed, because the later entries are not known yet."""
    name_width = len(f"{stack.cluster_name}-10")
    widths = {
        "TIME": len("2027-01-04 14:05:00"),
        **({"COUNT": 0} if is_condensed else {}),
        "LEADER": name_width,
        "HEALTHY": 0,
        "SLOWEST WRITE": len("10000 ms ") + name_width + (len(" at 14:05") if is_condensed else 0),
        "DATABASE": 0,
        "PROBLEMS": 0,
    }

    def format_line(cells: dict[str, str]) -> str:
        padded = (cells[title].ljust(max(width, len(title))) for title, width in widths.items())
        return "  ".join(padded).rstrip()

    for number, entry in enumerate(entries):
        if number == 0:  # The header waits for the first entry, because the log may not be readable.
            print_text(format_line({title: title for title in widths}))
        print_text(format_line(_format_cells(entry)))


def _format_cells(entry: HealthEntry) -> dict[str, str]:
    """Return the cells of an entry by the titles of their columns. Times are local, like those of ``--since``."""
    slowest_write = "-"
    if write := entry.slowest_write:
        slowest_write = f"{write.seconds * 1000:5.0f} ms {escape_text(write.member)}"
        if entry.count > 1:
            slowest_write += f" at {_to_local_time(write.at):%H:%M}"

    return {
        "TIME": f"{_to_local_time(entry.first_at):%Y-%m-%d %H:%M:%S}",
        "COUNT": str(entry.count),
        "LEADER": escape_text(entry.leader or "-"),
        "HEALTHY": f"{entry.healthy_members} of {entry.members}" if entry.members else "-",
        "SLOWEST WRITE": slowest_write,
        "DATABASE": format_size(entry.db_size) if entry.db_size else "-",
        "PROBLEMS": _describe_problems(entry),
    }


def _describe_problems(entry: HealthEntry) -> str:
    if entry.kind == "gap":
        return f"the log has no check for {format_count(entry.count, 'minute')}"
    if entry.kind == "error":
        # Lambda separates the lines of a traceback with carriage returns.
        return "the function logged: " + "\n    ".join(entry.problems[0].splitlines())
    return escape_text("; ".join(entry.problems))


def _to_local_time(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds).astimezone()
