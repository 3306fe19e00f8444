"""Examine a terminal, and fit text to its width without breaking anything that the user may copy."""

from __future__ import annotations

import os
import re
import termios
from typing import Any

from etcd_resize.model.formats.text import QUOTED_TEXT_PATTERN

_PROGRAM = "(?:aws|etcd-resize|etcdctl|etcdutl|eval|export|kubectl|patronictl|pg_ctl|psql|sam|sudo|systemctl|terraform)"
_LINE_START = r"(?:^|(?<=\x1b\[2K)) *"
"""The indentation of a line. While a spinner runs, a line begins with the sequence that erases it."""
_WORD = rf"(?:{QUOTED_TEXT_PATTERN}|`[^`\n]*`|\$\([^)\n]*\)|[^ \n])+"
"""A word as a shell or Markdown sees it, which can have spaces between quotes."""
_PROSE_WORD = r"(?:after|and|before|for|if|or|says|shows|the|to|until|when|which|with)(?!\S)"
_ARGUMENT = rf"(?<![.,;:]) (?!{_PROSE_WORD}){_WORD}"
"""An argument of a command in a sentence. The command ends with its clause, or where the sentence continues."""
CONTROL_SEQUENCE = r"\x1b\[[\d;?]*[A-Za-z]|\r"
_UNBREAKABLE_PATTERN = re.compile(
    "|".join(
        (
            CONTROL_SEQUENCE,
            rf"{_LINE_START}(?:Next: )?{_PROGRAM} (?:{_WORD}| )*",  # A command on its own line.
            rf"""{_LINE_START}[\w"-]+(?: += |: [\["']).*""",  # A setting in TOML, HCL or YAML.
            rf"{_LINE_START}```(?s:.*?)```",  # A block of code in Markdown.
            rf"{_LINE_START}[|#].*",  # A comment, or a heading or a table row in Markdown.
            rf" *\(?{_PROGRAM}(?= )(?:{_ARGUMENT})*",
            rf" *--[\w-]+(?: (?!{_PROSE_WORD}){_WORD})?(?![^ \n])",  # An option with its value.
            rf" *{_WORD}",
            r" +|\n",
        )
    ),
    re.MULTILINE,
)
"""A piece of text that stays on one line, with the spaces before it."""
_INDENTATION_PATTERN = re.compile(r" *(?:- |\w\. |\d\d:\d\d:\d\d  )?")
"""The start of a line, including a list marker or a time, below which its continuation is blank."""


def get_terminal_width(stream: Any) -> int | None:
    """Return the number of columns of the terminal that a stream writes to, or None for a pipe or a file."""
    try:
        return os.get_terminal_size(stream.fileno()).columns or None
    except (AttributeError, OSError, ValueError):
        return None


def is_in_foreground(stream: Any) -> bool:
    """Return whether a stream is a terminal for which this process is not a background job."""
    if stream is None or not stream.isatty():
        return False
    try:
        return os.tcgetpgrp(stream.fileno()) == os.getpgrp()
    except OSError:  # It is not the controlling terminal, so job control does not apply.
        return True


def can_draw_status_line(stream: Any) -> bool:
    """Return whether a stream is a terminal that no other program is using.

    A pager in the same pipeline, and a prompt for a password, turn the terminal's echo off.
    """
    try:
        _, _, _, local_modes, *_ = termios.tcgetattr(stream.fileno())
    except (termios.error, OSError, ValueError):
        return False
    return bool(local_modes & termios.ECHO) and is_in_foreground(stream)


def wrap_text(text: str, width: int | None) -> str:
    """Break the lines that are longer than ``width`` between words, and repeat their indentation.

    A command, a setting or a word is never broken. If it is too long, the terminal continues it in the next row, from
    where it is copied as one line.
    """
    if width is None:
        return text

    pieces = []
    column = 0
    indentation = ""
    for match in _UNBREAKABLE_PATTERN.finditer(text):
        piece = match[0]
        visible = re.sub(CONTROL_SEQUENCE, "", piece)
        is_too_long = column + len(visible.partition("\n")[0]) > width

        if column == 0 and (line_start := _INDENTATION_PATTERN.match(text, match.start())):
            indentation = " " * len(line_start[0])
        elif is_too_long and column > len(indentation) and piece.startswith(" ") and visible.strip():
            piece, visible = (f"\n{indentation}{part.lstrip(' ')}" for part in (piece, visible))

        pieces.append(piece)
        column = len(visible.rpartition("\n")[2]) + (0 if "\n" in visible else column)

    return "".join(pieces)
