"""Warn about the risks of an action, and give a user at a terminal time to cancel it."""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.baseline import Baseline
from etcd_resize_cli.confirmation.terms import Consequence, Terms
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.activity import hide_activity
from etcd_resize_cli.terminal.output import print_to_stderr
from etcd_resize_cli.terminal.screen import is_in_foreground

ANNOUNCEMENT_SECONDS = 10.0
"""How long the user has to cancel a risky action."""
MAX_LINE_BYTES = 4096
CANCELLED_MESSAGE = "cancelled, so the change was not made"


def announce_risks(risks: Iterable[str], *, wait: bool) -> None:
    """Print a warning for each risk. If ``wait`` is set, give a user at a terminal time to cancel.

    Raise CommandError if the user cancels. Without an answer, the command continues, because scripts that run on a
    terminal would hang at a question.
    """
    if not (warnings := [f"Warning: {risk}" for risk in risks]):
        return
    print_to_stderr(*warnings, sep="\n")

    if not (wait and _can_read_terminal()):
        return

    try:
        print_to_stderr(
            f"This starts in {ANNOUNCEMENT_SECONDS:g} seconds. To cancel, press Ctrl-C, or type no and press Enter."
            " The option --yes skips this wait."
        )
        with hide_activity():
            is_cancelled = _wait_for_cancellation(time.monotonic() + ANNOUNCEMENT_SECONDS)
    except KeyboardInterrupt:
        is_cancelled = True
    if is_cancelled:
        raise CommandError(CANCELLED_MESSAGE)


@contextmanager
def check_after_countdown(
    account: Account,
    name: str,
    describe_risks: Callable[[], Iterable[str]],
    shown: Sequence[str],
    *,
    wait: bool,
) -> Iterator[None]:
    """Treat the silence of the user during the block's ``announce_risks`` like a confirmation of the ``shown`` risks.

    Raise CommandError if ``describe_risks`` then returns another risk, or if the stack ``name`` has been created,
    updated or deleted meanwhile.
    """
    if not (shown and wait and _can_read_terminal()):
        yield
        return

    baseline = Baseline(account, name)
    yield
    baseline.observe_again(_get_risk_terms(shown), describe_risks, _get_risk_terms, "nothing was changed")


def _get_risk_terms(risks: Iterable[str]) -> Terms:
    return Terms([Consequence("take this risk:", risk) for risk in risks])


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
                print_to_stderr(f"{answer!r} is neither yes nor no, and is ignored.")

    time.sleep(max(deadline - time.monotonic(), 0))  # After the end of the input, Ctrl-C still works.
    return False


def _can_read_terminal() -> bool:
    """Return whether standard input is a terminal that this process can read. A background job would be stopped."""
    return is_in_foreground(sys.stdin)
