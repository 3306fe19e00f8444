"""Show a long text in the user's pager, so that the reader begins at its start."""

from __future__ import annotations

import math
import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress

DEFAULT_PAGERS = ("less", "more")
DEFAULT_LESS_OPTIONS = "-FX"
"""The options that leave the text on the screen when less exits, so that the user can copy a command from it."""
LAUNCH_FAILURE_STATUSES = (126, 127)
"""The exit statuses with which a shell reports that it cannot execute or cannot find a program."""
STYLE_PATTERN = re.compile(r"\x1b\[[\d;]*m")


def page_text(text: str) -> None:
    """Show a text in a pager if it does not fit an interactive terminal. Otherwise, or without a pager, print it."""
    with suppress(OSError):
        if _is_interactive() and _exceeds_screen(text) and (pager := _find_pager()):
            status = _run_pager(pager, text)
            if status not in LAUNCH_FAILURE_STATUSES:
                return
    print(text)


def _is_interactive() -> bool:
    """Return whether a pager could read keys and redraw the screen."""
    is_terminal = all(stream and stream.isatty() for stream in (sys.stdin, sys.stdout))
    return is_terminal and os.environ.get("TERM", "") not in {"", "dumb"}


def _exceeds_screen(text: str) -> bool:
    """Return whether the text and the next prompt need more rows than the terminal is known to have."""
    columns, rows = os.get_terminal_size(sys.stdout.fileno())
    if not (columns and rows):
        return False
    lines = STYLE_PATTERN.sub("", text).splitlines()
    return sum(max(math.ceil(len(line) / columns), 1) for line in lines) >= rows


def _find_pager() -> str:
    """Return the pager's shell command, or an empty string if there is none. An empty ``PAGER`` turns paging off."""
    return os.environ.get("PAGER", next(filter(shutil.which, DEFAULT_PAGERS), "")).strip()


def _run_pager(command: str, text: str) -> int:
    """Run the pager until the user quits it, and return its exit status."""
    # Without -R, less would show the escape sequences of the styles.
    environment = {**os.environ, "LESS": f"-R {os.environ.get('LESS', DEFAULT_LESS_OPTIONS)}"}
    # With a pipe, SIGPIPE would kill this process if the user quit before the end of the text.
    with tempfile.TemporaryFile("w+", encoding=sys.stdout.encoding, errors="replace") as file:
        print(text, file=file)
        file.seek(0)
        process = subprocess.Popen(["/bin/sh", "-c", f"trap : INT; {command}"], stdin=file, env=environment)
    while True:
        # The pager handles Ctrl-C itself, and must restore the terminal before the user's prompt returns.
        with suppress(KeyboardInterrupt):
            return process.wait()
