"""Format tables and ages for the terminal. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence

AGE_IN_HOURS_THRESHOLD = 2
"""An age of at least this many hours is shown in hours instead of minutes."""
_CONTROL_CHARACTER_PATTERN = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""The characters that a terminal interprets, or that reorder the text. Tabs and line feeds are not included."""


def format_table(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return one line per row, with the cells left-aligned in columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def format_age(seconds: float) -> str:
    """Format a number of seconds as whole minutes or, from two hours on, as whole hours."""
    return (
        f"{seconds / 60:.0f} minutes"
        if seconds < AGE_IN_HOURS_THRESHOLD * 3600
        else f"{seconds / 3600:.0f} hours"
    )


def escape_control_characters(text: str) -> str:
    r"""Replace the control characters in untrusted text with visible escapes, such as ``\x1b``."""
    return _CONTROL_CHARACTER_PATTERN.sub(lambda match: match[0].encode("unicode_escape").decode(), text)
