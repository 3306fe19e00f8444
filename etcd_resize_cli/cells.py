"""Tables and ages, as the command prints them. PURE."""

from __future__ import annotations

from collections.abc import Sequence

HOURS = 2
"""From so many hours on, an age is given in hours."""


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """A line for each row, in columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def age(seconds: float) -> str:
    """In minutes or in hours."""
    return f"{seconds / 60:.0f} minutes" if seconds < HOURS * 3600 else f"{seconds / 3600:.0f} hours"
