"""Tell the user what a command has left undone if it is interrupted while it waits.

Ctrl-C, expired credentials and a lost connection raise an exception, to which the messages are attached as notes.
SIGTERM ends the process without unwinding the stack, so its handler prints the messages itself.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize_cli.terminal.output import print_to_stderr
from etcd_resize_cli.terminal.signals import die_from_signal, record_signal

EXPIRED_CREDENTIALS_CODES = {"ExpiredToken", "ExpiredTokenException", "RequestExpired"}
"""The error codes with which AWS rejects expired credentials."""
NOT_STARTED_NOTE = "The requested change has not started. To make it, run this command again."

_active_notes: list[str] = []
"""The notes of all blocks that are running, beginning with those of the innermost block."""


@contextmanager
def report_if_interrupted(*messages: str) -> Iterator[None]:
    """Print the non-empty messages after the error if the block is interrupted. Use this only in the main thread.

    Each message names a step that the command would have taken after the block, and says how to complete it.
    """
    notes = [message for message in messages if message]
    _active_notes[:0] = notes
    try:
        yield
    except (KeyboardInterrupt, BotoCoreError, ClientError) as error:
        if not isinstance(error, ClientError) or _have_credentials_expired(error):
            for note in notes:
                error.add_note(note)
        raise
    finally:
        del _active_notes[: len(notes)]


def _have_credentials_expired(error: ClientError) -> bool:
    return error.response.get("Error", {}).get("Code") in EXPIRED_CREDENTIALS_CODES


def print_notes_and_terminate(signal_number: int, _frame: object) -> None:
    """Print what is left undone, and then let the signal end the process as it would without this handler."""
    record_signal(signal_number)
    signal.signal(signal_number, signal.SIG_DFL)
    try:
        for note in _active_notes:
            print_to_stderr(note)
    finally:
        die_from_signal(signal_number)


def handle_unraisable_error(unraisable: sys.UnraisableHookArgs) -> None:
    """Treat Ctrl-C like SIGTERM where Python would ignore its exception, as in a finalizer or the wait for threads."""
    if isinstance(unraisable.exc_value, KeyboardInterrupt):
        print_notes_and_terminate(signal.SIGINT, None)
    else:
        sys.__unraisablehook__(unraisable)
