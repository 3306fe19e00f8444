"""Format tables, ages and sizes for the terminal."""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence
from datetime import UTC, datetime

from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.terminal.screen import get_terminal_width

COLUMN_GAP = "  "
KIB = 1024
AGE_IN_HOURS_THRESHOLD = 2
"""An age of at least this many hours is shown in hours instead of minutes."""


def format_table(rows: Sequence[Sequence[str]], *, right_aligned: Collection[int] = ()) -> list[str]:
    """Return the lines of a table with escaped cells. ``right_aligned`` holds the indexes of the numeric columns.

    If standard output is a terminal that is too narrow, the columns that do not fit form another table below, which
    repeats the first column. If even two cells do not fit, each gets its own line.
    """
    rows = [list(map(escape_text, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    limit = get_terminal_width(sys.stdout) or sys.maxsize

    lines: list[str] = []
    for number, group in enumerate(_group_columns(widths, limit)):
        # The first table lists every row. Another one needs only its header and the rows that have a value in it.
        shown = [row for row in rows if not number or any(row[index] for index in group[1:])]
        if number and len(shown) <= 1:
            continue

        lines += [""] if number else []
        for row in shown:
            cells = [
                (str.rjust if index in right_aligned else str.ljust)(row[index], widths[index])
                for index in group
            ]
            line = COLUMN_GAP.join(cells).rstrip()
            lines += (
                [line] if len(line) <= limit else [row[0], *(COLUMN_GAP + row[index] for index in group[1:])]
            )

    return lines


def _group_columns(widths: Sequence[int], limit: int) -> list[list[int]]:
    """Split the indexes of the columns into groups that fit the limit. Each group begins with the first column."""
    groups = [[0]]
    for index in range(1, len(widths)):
        total = sum(widths[member] + len(COLUMN_GAP) for member in groups[-1]) + widths[index]
        if total > limit and groups[-1] != [0]:
            groups.append([0])
        groups[-1].append(index)
    return groups


def format_age(seconds: float) -> str:
    """Format a number of seconds as whole minutes or, from two hours on, as whole hours."""
    if seconds < AGE_IN_HOURS_THRESHOLD * 3600:
        return format_count(round(seconds / 60), "minute")
    return format_count(round(seconds / 3600), "hour")


def format_utc_time(seconds: float) -> str:
    """Format a time, in seconds since the epoch, as a date and a time in UTC."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"


def format_count(count: int, noun: str) -> str:
    """Format a number with a noun whose plural ends in s, like ``1 day`` or ``2 days``."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def format_size(size: float) -> str:
    """Format a number of bytes as whole MiB or, below one MiB, as whole KiB."""
    return f"{size / KIB:.0f} KiB" if size < KIB * KIB else f"{size / KIB**2:.0f} MiB"
