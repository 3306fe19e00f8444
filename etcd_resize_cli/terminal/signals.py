"""Let the process die from the signal that has interrupted it, but only after its cleanup.

A shell ends its loop or script after Ctrl-C only if the command has died from SIGINT. Any exit status, even 130, tells
it that the command has dealt with the signal. This module loads before all slow imports, so it must have none itself.
"""

from __future__ import annotations

import atexit
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

_received_signals: list[int] = []


@contextmanager
def die_on_interrupt() -> Iterator[None]:
    """Let Ctrl-C end the process at once during the block, without a traceback. Use this only in the main thread."""
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield
        return

    signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def install_interrupt_handler() -> None:
    """Make the process die from Ctrl-C when it exits, even if the command has caught the KeyboardInterrupt.

    The exit handlers that are registered later run first. If SIGINT is ignored, as in a script's background job, it
    stays so.
    """
    atexit.register(_die_from_received_signal)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _raise_interrupt)


def record_signal(signal_number: int) -> None:
    """Record a signal that a handler has caught, so that the process dies from it when it exits."""
    _received_signals.append(signal_number)
    # Ctrl-C also ends the reader of a pipe, such as tee. SIGPIPE would then cut the cleanup short.
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)


def exit_if_interrupted() -> None:
    """Run the exit handlers now if a signal was recorded. A normal exit would first wait for abandoned threads."""
    if _received_signals:
        atexit._run_exitfuncs()  # noqa: SLF001 - There is no public function for this.


def has_received_signal() -> bool:
    """Return whether the process will die from a signal when it exits."""
    return bool(_received_signals)


def die_from_signal(signal_number: int) -> None:
    """Flush the output, and let the signal end the process as it would without a handler."""
    signal.signal(signal_number, signal.SIG_DFL)
    for stream in filter(None, (sys.stdout, sys.stderr)):
        # The stream may be closed, or the signal may have interrupted a write to it.
        with suppress(OSError, ValueError, RuntimeError):
            stream.flush()
    signal.raise_signal(signal_number)


def _raise_interrupt(signal_number: int, _frame: object) -> NoReturn:
    """Handle SIGINT. During a cleanup, raise the first interruption again, so that its message and notes are kept."""
    record_signal(signal_number)

    error = sys.exception()
    if error and any(isinstance(link, KeyboardInterrupt) for link in (error, error.__cause__)):
        raise error
    raise KeyboardInterrupt


def _die_from_received_signal() -> None:
    if _received_signals:
        die_from_signal(_received_signals[0])
