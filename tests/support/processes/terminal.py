"""Run a function whose output goes to a pseudo-terminal."""

from __future__ import annotations

import os
import re
import termios
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout, suppress

COLUMNS = 80
ROWS = 24
ERASED_LINE_PATTERN = re.compile(r"(?:\r[^\r\n]+)+?\r +\r")


def run_on_terminal(
    action: Callable[[], object], columns: int = COLUMNS, encoding: str = "utf-8"
) -> list[str]:
    """Return the lines that an action leaves on a terminal, which excludes the status lines that it has erased."""
    return ERASED_LINE_PATTERN.sub("", record_terminal(action, columns, encoding)).splitlines()


def record_terminal(action: Callable[[], object], columns: int = COLUMNS, encoding: str = "utf-8") -> str:
    """Return all that an action writes to a terminal."""
    screen, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (ROWS, columns))
    with ThreadPoolExecutor(1) as reader:
        output = reader.submit(_read_until_closed, screen)
        with (
            os.fdopen(terminal, "w", encoding=encoding) as stream,
            redirect_stdout(stream),
            redirect_stderr(stream),
        ):
            action()
    return output.result().decode(encoding)


def _read_until_closed(screen: int) -> bytes:
    output = b""
    with os.fdopen(screen, "rb", buffering=0) as reader, suppress(OSError):  # Linux ends the output with EIO.
        while chunk := reader.read(4096):
            output += chunk
    return output
