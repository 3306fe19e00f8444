"""Ask the user to confirm a change that cannot be taken back, or give them time to cancel it.

The user may take hours to answer, so a confirmation holds only for what it has shown. No other module reads an answer.
"""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from etcd_resize.errors import EtcdResizeError, Refused, Unavailable
from etcd_resize.model.records import State
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.s3 import stored_state
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.outages import read_through_outage
from etcd_resize_cli.confirmation.terms import Consequence, Terms, compare_states, compare_terms
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.activity import hide_activity
from etcd_resize_cli.terminal.screen import is_in_foreground

ANNOUNCEMENT_SECONDS = 10.0
"""How long the user has to cancel a risky action."""
MAX_LINE_BYTES = 4096
CANCELLED_MESSAGE = "cancelled, so the change was not made"
READ_TIMEOUT_SECONDS = 15.0
"""How long a failed read of the stack or of its stored state is retried."""

_T = TypeVar("_T")


@dataclass(frozen=True)
class Prompt:
    """A question about a stack, which the user answers with the stack's name."""

    account: Account
    stack: Stack
    needs_confirmation: bool
    """Whether to ask at all. It is false if the user has passed ``--yes``."""
    action: str = "do this"
    abort_message: str = "nothing was changed"

    def confirm(self, shown: _T, observe: Callable[[], _T], get_terms: Callable[[_T], Terms]) -> _T:
        """Ask the user to confirm what the caller has printed, and return the observation to act on.

        ``shown`` is the observation from which the caller has printed it. After the answer, ``observe`` repeats that
        observation, and must change nothing. ``get_terms`` says what the command would do after either, and why.

        Raise CommandError if the user declines, if the terms are no longer covered, if an update or a recovery has been
        at work, or if the stack is another one. With ``--yes``, no time passes, so ``shown`` is returned.
        """
        if not self.needs_confirmation:
            return shown

        baseline = _Baseline(self.account, self.stack.name, self.stack)
        _ask_for_stack_name(self.stack.name, self.action, self.abort_message)
        return baseline.observe_again(get_terms(shown), observe, get_terms, self.abort_message)

    def confirm_fixed_terms(self) -> None:
        """Ask the user to confirm a change whose consequences depend on no observation of the cluster."""
        self.confirm(Terms(), Terms, lambda terms: terms)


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

    baseline = _Baseline(account, name)
    yield
    baseline.observe_again(_get_risk_terms(shown), describe_risks, _get_risk_terms, "nothing was changed")


def _get_risk_terms(risks: Iterable[str]) -> Terms:
    return Terms([Consequence("take this risk:", risk) for risk in risks])


class _Baseline:
    """A stack and its stored state at the moment at which the command begins to wait for the user."""

    def __init__(self, account: Account, name: str, expected: Stack | None = None) -> None:
        """Read the stack ``name``. ``expected`` is the stack with which the command has prepared its question."""
        self._account = account
        self._name = name
        self._stack = self._find_stack()
        self._expected = expected or self._stack
        self._state = self._read_state()

    def observe_again(
        self, shown: Terms, observe: Callable[[], _T], get_terms: Callable[[_T], Terms], abort_message: str
    ) -> _T:
        """Return a new observation. Raise CommandError unless the ``shown`` terms cover it."""
        try:
            # The first check keeps the observation away from another stack, and the second covers its duration.
            differences = self._list_changes()
            if not differences:
                current = observe()
                differences = compare_terms(shown, get_terms(current))
            if not differences:
                differences = self._list_changes()
        except (*denials.CALL_ERRORS, EtcdResizeError, KeyboardInterrupt) as error:
            error.add_note(f"The check after your answer has not passed, so {abort_message}.")
            raise

        if differences:
            raise CommandError(_describe_outdated_confirmation(differences, abort_message))
        return current

    def _list_changes(self) -> list[str]:
        """Return a clause if another operation has been at work on the stack."""
        stack = self._find_stack()
        if self._expected is None:
            return [f"a stack with the name {self._name} has been created"] if stack else []
        if stack is None or self._stack is None:
            return [f"the stack {self._name} has been deleted"]
        if stack.id != self._expected.id:
            return [f"the stack {self._name} has been deleted, and another stack has its name"]

        # An operation may also have begun while the command prepared its question.
        has_begun = stack.is_changing and not self._expected.is_changing
        has_changed = (stack.status, stack.updated_at) != (self._stack.status, self._stack.updated_at)
        if has_begun or has_changed:
            return [f"another operation has changed the stack, which is now in {stack.status}"]

        return compare_states(self._state, self._read_state())

    def _find_stack(self) -> Stack | None:
        return read_through_outage(partial(find_stack, self._account, self._name), READ_TIMEOUT_SECONDS)

    def _read_state(self) -> State | None:
        """Return the stored state, or None if it is missing, damaged or denied. An outage is an error."""
        if self._expected is None:
            return None

        read = partial(stored_state.read_state, self._account, self._expected)
        try:
            return read_through_outage(read, READ_TIMEOUT_SECONDS)
        except Unavailable:
            raise
        except (CommandError, Refused) as error:  # A repair or a deletion must work without the state.
            denials.dismiss(error)
            return None


def _describe_outdated_confirmation(differences: Iterable[str], abort_message: str) -> str:
    lines = [f"{abort_message}, because your confirmation no longer holds:"]
    lines += [f"- {difference}" for difference in differences]
    lines.append("To see how the cluster is now, run etcd-resize status")
    return "\n".join(lines)


def _ask_for_stack_name(name: str, action: str, abort_message: str) -> None:
    """Ask the user to type the name of the stack as confirmation. Raise CommandError for any other input."""
    denials.warn_about_skipped_steps()
    print(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    with hide_activity():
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
        with hide_activity():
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
    return is_in_foreground(sys.stdin)
