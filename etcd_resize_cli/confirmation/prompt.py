"""Ask the user to confirm a change that cannot be taken back.

The user may take hours to answer, so a confirmation holds only for what it has shown. Only this module and
``countdown`` read an answer.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.baseline import Baseline
from etcd_resize_cli.confirmation.terms import Terms, compare_terms
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.activity import hide_activity
from etcd_resize_cli.terminal.output import print_text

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

        baseline = Baseline(self.account, self.stack.name, self.stack)
        _ask_for_stack_name(self.stack.name, self.action, self.abort_message)
        return baseline.observe_again(get_terms(shown), observe, get_terms, self.abort_message)

    def confirm_fixed_terms(self) -> None:
        """Ask the user to confirm a change whose consequences depend on no observation of the cluster.

        Raise CommandError if the user declines, or if the stack or its stored state has changed meanwhile.
        """
        self.confirm(shown=None, observe=_observe_nothing, get_terms=_get_empty_terms)


def confirm_without_stack(
    name: str, action: str, shown: _T, observe: Callable[[], _T], get_terms: Callable[[_T], Terms]
) -> _T:
    """Ask like ``Prompt.confirm`` about the deleted stacks of a name, for which only the terms can be compared."""
    abort_message = Prompt.abort_message
    _ask_for_stack_name(name, action, abort_message)

    current = observe()
    if differences := compare_terms(get_terms(shown), get_terms(current)):
        lines = [f"{abort_message}, because your confirmation no longer holds:"]
        lines += [f"- {difference}" for difference in differences]
        raise CommandError("\n".join([*lines, "To see the new list, run this command again."]))
    return current


def _observe_nothing() -> None:
    """Stand in for the observation of a question that depends on none."""


def _get_empty_terms(_observation: None) -> Terms:
    return Terms()


def _ask_for_stack_name(name: str, action: str, abort_message: str) -> None:
    """Ask the user to type the name of the stack as confirmation. Raise CommandError for any other input."""
    denials.warn_about_skipped_steps()
    print_text(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    with hide_activity():
        user_input = sys.stdin.readline()
    if not user_input:
        raise CommandError(f"\n{abort_message}: without a terminal, add --yes")

    answer = user_input.strip()
    if answer != name:
        raise CommandError(f"{abort_message}: you typed {answer!r}, but the name of the stack is {name}")
