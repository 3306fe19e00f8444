"""Run a command whose user confirms a question only after the world has changed."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize_cli.confirmation import countdown
from tests.support.account.fake_account import FakeAccount
from tests.support.account.terminal import create_late_terminal

OUTDATED = "your confirmation no longer holds"
READ_VERBS = {"describe", "filter", "get", "head", "invoke", "list"}
"""The first words of the calls with which the command observes. The test must check what the functions have done."""


def confirm_late(account: FakeAccount, line: str, meanwhile: Callable[[], object], question: str = "") -> str:
    """Assert that the late confirmation still holds, and return the command's output."""
    terminal = account.run(line, create_late_terminal(meanwhile, question))

    assert terminal.has_answered_late, terminal.output
    assert OUTDATED not in terminal.output
    return terminal.output


def read_late_refusal(
    account: FakeAccount, line: str, meanwhile: Callable[[], object], question: str = ""
) -> str:
    """Assert that the command fails after the late confirmation, and only reads from AWS. Return its message."""

    def change_world() -> None:
        meanwhile()
        account.calls.clear()

    terminal = account.run(line, create_late_terminal(change_world, question))

    assert terminal.has_answered_late, terminal.output
    assert terminal.exit_status == 1, terminal.output
    assert {operation.partition("_")[0] for operation, _ in account.calls} <= READ_VERBS
    return terminal.error


def run_during_countdown(monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], object]) -> None:
    """Put the user at a terminal, and let them stay silent while ``meanwhile`` runs in the first countdown."""
    pending = [meanwhile]

    def wait(_deadline: float) -> bool:
        if pending:
            pending.pop()()
        return False

    monkeypatch.setattr(countdown, "_can_read_terminal", lambda: True)
    monkeypatch.setattr(countdown, "_wait_for_cancellation", wait)
