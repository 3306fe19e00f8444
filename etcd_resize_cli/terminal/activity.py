"""Show what the command is waiting for, whenever a terminal has had no output for a while.

Each call to AWS counts as an activity, so a new command needs no code for this. Use ``report_activity`` for other slow
work, and where the user should read more than the name of a call.
"""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from time import monotonic
from typing import Any, TextIO

from etcd_resize_cli.terminal.output import escape_output
from etcd_resize_cli.terminal.screen import CONTROL_SEQUENCE, can_draw_status_line, get_terminal_width

SILENCE_SECONDS = 1.0
"""How long the terminal stays silent before the line appears."""
REFRESH_SECONDS = 0.2
DEFAULT_COLUMNS = 80


class _Activities:
    """The work that is in progress in any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._descriptions: dict[object, str] = {}
        self._last_call = ""

    def begin(self, key: object, description: str) -> None:
        with self._lock:
            self._descriptions[key] = description

    def end(self, key: object, *, is_call: bool = False) -> None:
        with self._lock:
            description = self._descriptions.pop(key, "")
            if is_call and description:
                self._last_call = description

    def clear(self) -> None:
        with self._lock:
            self._descriptions.clear()
            self._last_call = ""

    def describe(self) -> str:
        """Describe the oldest activity. Between two polls there is none, so describe the last call to AWS."""
        with self._lock:
            return next(iter(self._descriptions.values()), self._last_call)


class _StatusLine:
    """A line below the command's output, which is erased before any other text is written."""

    def __init__(self) -> None:
        # The handler of SIGTERM prints, and can interrupt the thread that holds this lock.
        self._lock = threading.RLock()
        self._stream: TextIO | None = None
        self._width = 0
        self._silent_since = 0.0
        self._is_row_free = True

    def attach(self, stream: TextIO | None) -> None:
        """Draw on this stream from now on, or nowhere if it is None. The cursor must be in a free row."""
        with self._lock:
            self._erase()
            self._stream = stream
            self._silent_since = monotonic()
            self._is_row_free = True

    @contextmanager
    def hide(self) -> Iterator[None]:
        """Draw nothing while the block runs."""
        stream = self._stream
        self.attach(None)
        try:
            yield
        finally:
            self.attach(stream)

    def make_room(self, text: str) -> None:
        """Erase the line for a text that is about to be written."""
        with self._lock:
            self._erase()
            self._silent_since = monotonic()
            if visible := re.sub(CONTROL_SEQUENCE, "", text):
                self._is_row_free = visible.endswith("\n")

    def refresh(self, description: str) -> None:
        """Draw the line, unless there is recent output, or another text such as a spinner has the cursor's row."""
        with self._lock:
            seconds = monotonic() - self._silent_since
            is_due = description and self._is_row_free and seconds >= SILENCE_SECONDS
            if not (is_due and self._stream and can_draw_status_line(self._stream)):
                return

            # A line that reached the next row could not be erased.
            columns = get_terminal_width(self._stream) or DEFAULT_COLUMNS
            line = escape_output(f"{description} ({seconds:.0f} s)").ljust(self._width)[: columns - 1]
            self._width = len(line)
            self._write(f"\r{line}")

    def _erase(self) -> None:
        if self._width:
            self._write(f"\r{' ' * self._width}\r")
            self._width = 0

    def _write(self, text: str) -> None:
        if self._stream:
            with suppress(OSError):  # The terminal has been closed.
                self._stream.write(text)
                self._stream.flush()


class _SharedStream:
    """A standard stream that shares the terminal with the status line."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        _status_line.make_room(text)
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


_activities = _Activities()
_status_line = _StatusLine()


@contextmanager
def show_activity(*, is_enabled: bool) -> Iterator[None]:
    """Show the current activity on standard error during the block, if that is a terminal."""
    if not (is_enabled and sys.stderr and sys.stderr.isatty()):
        yield
        return

    finished = threading.Event()

    def refresh_until_finished() -> None:
        while not finished.wait(REFRESH_SECONDS):
            _status_line.refresh(_activities.describe())

    _activities.clear()
    _status_line.attach(sys.stderr)
    threading.Thread(target=refresh_until_finished, daemon=True).start()
    try:
        with redirect_stdout(_SharedStream(sys.stdout)), redirect_stderr(_SharedStream(sys.stderr)):
            yield
    finally:
        finished.set()
        _status_line.attach(None)


@contextmanager
def hide_activity() -> Iterator[None]:
    """Leave the terminal to the user, who types a line during the block."""
    with _status_line.hide():
        yield


@contextmanager
def report_activity(description: str) -> Iterator[None]:
    """Name the work of the block, like ``taking the snapshot``. The name hides those of the activities inside it."""
    key = object()
    _activities.begin(key, description)
    try:
        yield
    finally:
        _activities.end(key)


def register_handlers(events: Any) -> None:
    """Report each call of a boto3 session's clients as an activity."""
    events.register("before-send", _begin_call)
    events.register("after-call", _end_call)
    events.register("after-call-error", _end_call)


def _begin_call(event_name: str, **_: object) -> None:
    """Handle botocore's event ``before-send``. Until then, a provider of credentials may ask the user for a code."""
    _event, service, operation = event_name.split(".")
    if operation == "GetCallerIdentity":  # It usually runs in the background, and would hide the real work.
        return

    _activities.begin(threading.get_ident(), f"waiting for AWS: {service} {operation}")


def _end_call(**_: object) -> None:
    _activities.end(threading.get_ident(), is_call=True)
