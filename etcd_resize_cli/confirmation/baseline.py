"""Remember a stack before the command waits for the user, and check afterwards that the answer still holds."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeVar

from etcd_resize.errors import EtcdResizeError, Refused, Unavailable
from etcd_resize.model.records import State
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.s3 import stored_state
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.outages import read_through_outage
from etcd_resize_cli.confirmation.terms import Terms, compare_states, compare_terms
from etcd_resize_cli.errors import CommandError

READ_TIMEOUT_SECONDS = 15.0
"""How long a failed read of the stack or of its stored state is retried."""

_T = TypeVar("_T")


class Baseline:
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
