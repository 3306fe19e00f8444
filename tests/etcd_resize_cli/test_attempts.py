"""``status`` does not name a command again that has not changed the problem."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from etcd_resize.errors import REPAIR, Problem
from etcd_resize_cli import commands
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.diagnosis.attempts import SECONDS, Attempts
from etcd_resize_cli.problem import Failed

NO_QUORUM = [Problem("quorum", "no quorum", command=REPAIR)]
STUCK = [Problem("stack", "the rollback has failed", command=f"etcd-resize role && {REPAIR}")]


def after(folder: Path, before: list[Problem], typed: str, now: list[Problem], error: str = "") -> str:
    """What ``status`` says in place of the next command."""
    assert not Attempts(folder).in_vain(before)
    Attempts(folder).note(typed.split(), error)
    return Attempts(folder).in_vain(now)


@pytest.mark.parametrize("typed", ["repair", "--stack c2 repair --yes", "repair --region=eu-west-1"])
def test_a_command_that_has_changed_nothing_is_not_named_again(typed: str, tmp_path: Path) -> None:
    assert after(tmp_path, NO_QUORUM, typed, NO_QUORUM).startswith("etcd-resize repair was run at ")
    assert Attempts(tmp_path).in_vain(NO_QUORUM), "also by the next status"


@pytest.mark.parametrize(
    ("before", "typed", "now"),
    [
        (NO_QUORUM, "repair", [Problem("certificate", "it ends soon", command=REPAIR)]),
        (NO_QUORUM, "restart etcd-2", NO_QUORUM),
        ([], "repair", NO_QUORUM),
        (STUCK, "role", STUCK),
    ],
)
def test_a_command_is_named_if_it_was_not_run_for_this_problem(
    before: list[Problem], typed: str, now: list[Problem], tmp_path: Path
) -> None:
    assert not after(tmp_path, before, typed, now)


def test_the_first_of_two_commands_counts_if_it_has_failed(tmp_path: Path) -> None:
    assert "It ended with:\nAccessDenied\n" in after(tmp_path, STUCK, "role", STUCK, "AccessDenied")


def test_a_problem_that_was_over_is_a_new_one(tmp_path: Path) -> None:
    assert not after(tmp_path, NO_QUORUM, "repair", [])
    assert not Attempts(tmp_path).in_vain(NO_QUORUM)


def test_an_attempt_counts_for_an_hour(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert after(tmp_path, NO_QUORUM, "repair", NO_QUORUM)
    later = time.time() + SECONDS
    monkeypatch.setattr(time, "time", lambda: later)
    assert not Attempts(tmp_path).in_vain(NO_QUORUM)


@pytest.mark.parametrize("content", ["", "[1]", "7", "[[], 1]", '[[], [["etcd-resize repair", []]]]'])
def test_a_damaged_file_is_no_obstacle(content: str, tmp_path: Path) -> None:
    (tmp_path / "attempts.json").write_text(content)
    assert not Attempts(tmp_path).in_vain(NO_QUORUM)
    assert not after(tmp_path / "attempts.json" / "no folder", NO_QUORUM, "repair", NO_QUORUM)


def test_the_command_remembers_its_error_also_without_an_earlier_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(*_: object) -> int:
        raise Failed("the instance does not start")

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(commands, "repair", fails)
    assert main(["--region", "eu-west-1", "--stack", "c2", "repair"]) == 1
    assert "the instance does not start" in Attempts(tmp_path / "etcd-resize/eu-west-1/c2").in_vain(NO_QUORUM)
