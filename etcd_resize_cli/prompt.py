"""Ask the user to confirm a change that cannot be taken back, or give them time to cancel it."""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Iterable
from contextlib import suppress

from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.errors import CommandError

ANNOUNCEMENT_SECONDS = 10.0
"""How long the user has to cancel a risky action."""
MAX_LINE_BYTES = 4096
CANCELLED_MESSAGE = "cancelled, so the change was not made"


def confirm_with_stack_name(
    name: str, action: str = "do this", abort_message: str = "nothing was changed"
) -> None:
    """Ask the user to type the name of the stack as confirmation. Raise CommandError for any other input."""
    denials.warn_about_skipped_steps()
    print(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    user_input = sys.stdin.readline()
    if not user_input:
        raise CommandError(f"\n{abort_message}: without a terminal, add --yes")
    if user_input.strip() != name:
        raise CommandError(abort_message)


def announce_risks(risks: Iterable[str], *, wait: bool) -> None:
    """Print a warning for each risk. If ``wait`` is set, give a user at a terminal time to cancel.

    Raise CommandError if the user cancels. Without an answer, the command continues, because scripts that run on a
    terminal would hang at a question.
    """
    if not (warnings := [f"Warning: {risk}" for risk in risks]):
        return
    print(*warnings, sep="\n", file=sys.stderr)
    if not (wait and _can_read_terminal()):
        return
    try:
        print(
            f"This starts in {ANNOUNCEMENT_SECONDS:g} seconds. To cancel, press Ctrl-C, or type no and press Enter."
            " The option --yes skips this wait.",
            file=sys.stderr,
        )
        is_cancelled = _wait_for_cancellation(time.monotonic() + ANNOUNCEMENT_SECONDS)
    except KeyboardInterrupt:
        is_cancelled = True
    if is_cancelled:
        raise CommandError(CANCELLED_MESSAGE)


def _wait_for_cancellation(deadline: float) -> bool:
    """Read lines from the terminal until the deadline or an answer, and return whether that answer was no."""
    with suppress(OSError):  # The terminal has been closed.
        while (
            (seconds_left := deadline - time.monotonic()) > 0
            and select.select([sys.stdin], [], [], seconds_left)[0]
            and _can_read_terminal()
            and (line := os.read(sys.stdin.fileno(), MAX_LINE_BYTES))
        ):
            answer = line.decode(errors="replace").strip()
            if answer.lower() in {"n", "no", "y", "yes"}:
                return answer.lower().startswith("n")
            if answer:  # It may be the next of several pasted commands, which the shell will now never see.
                print(f"{answer!r} is neither yes nor no, and is ignored.", file=sys.stderr)
    time.sleep(max(deadline - time.monotonic(), 0))  # After the end of the input, Ctrl-C still works.
    return False


def _can_read_terminal() -> bool:
    """Return whether standard input is a terminal that this process can read. A background job would be stopped."""
    if sys.stdin is None or not sys.stdin.isatty():
        return False
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # It is not the controlling terminal, so job control does not apply.
        return True
