"""Format tables and ages for the terminal. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.model.text import escape_text

AGE_IN_HOURS_THRESHOLD = 2
"""An age of at least this many hours is shown in hours instead of minutes."""


def format_table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return one line per row, with the cells escaped and left-aligned in columns."""
    rows = [[*map(escape_text, row)] for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def format_age(seconds: float) -> str:
    """Format a number of seconds as whole minutes or, from two hours on, as whole hours."""
    return (
        f"{seconds / 60:.0f} minutes"
        if seconds < AGE_IN_HOURS_THRESHOLD * 3600
        else f"{seconds / 3600:.0f} hours"
    )
