"""Test that ``status`` does not recommend a command again after it has failed to fix the problem."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from etcd_resize.errors import REPAIR_COMMAND, Problem
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.diagnosis.command_history import HISTORY_RETENTION_SECONDS, CommandHistory
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import repair as repair_command
from tests.support.account.fake_account import FakeAccount

NO_QUORUM = [Problem("quorum", "no quorum", command=REPAIR_COMMAND)]
ROLLBACK_FAILED = [
    Problem("stack", "the rollback has failed", command=f"etcd-resize role && {REPAIR_COMMAND}")
]


def simulate_status_after_command(
    folder: Path,
    problems_before: list[Problem],
    command_line: str,
    problems_after: list[Problem],
    error: str = "",
) -> str:
    """Simulate ``status``, a command, and ``status`` again.

    Return the text that the second ``status`` prints instead of the next command, or an empty string if it
    recommends the command as usual.
    """
    assert not CommandHistory(folder).record_problems_and_describe_failed_fix(problems_before)
    CommandHistory(folder).record_run(command_line.split(), error)
    return CommandHistory(folder).record_problems_and_describe_failed_fix(problems_after)


@pytest.mark.parametrize("typed", ["repair", "--stack c2 repair --yes", "repair --region=eu-west-1"])
def test_ineffective_command_is_not_recommended_again(typed: str, tmp_path: Path) -> None:
    assert simulate_status_after_command(tmp_path, NO_QUORUM, typed, NO_QUORUM).startswith(
        "etcd-resize repair was run at "
    )
    assert CommandHistory(tmp_path).record_problems_and_describe_failed_fix(NO_QUORUM), (
        "also by the next status"
    )


@pytest.mark.parametrize(
    ("before", "typed", "now"),
    [
        (NO_QUORUM, "repair", [Problem("certificate", "it ends soon", command=REPAIR_COMMAND)]),
        (NO_QUORUM, "restart etcd-2", NO_QUORUM),
        ([], "repair", NO_QUORUM),
        (ROLLBACK_FAILED, "role", ROLLBACK_FAILED),
    ],
)
def test_command_is_recommended_if_it_was_not_run_for_this_problem(
    before: list[Problem], typed: str, now: list[Problem], tmp_path: Path
) -> None:
    assert not simulate_status_after_command(tmp_path, before, typed, now)


def test_failure_of_first_chained_command_is_reported(tmp_path: Path) -> None:
    assert "It ended with:\nAccessDenied\n" in simulate_status_after_command(
        tmp_path, ROLLBACK_FAILED, "role", ROLLBACK_FAILED, "AccessDenied"
    )


def test_recurring_problem_is_treated_as_new(tmp_path: Path) -> None:
    assert not simulate_status_after_command(tmp_path, NO_QUORUM, "repair", [])
    assert not CommandHistory(tmp_path).record_problems_and_describe_failed_fix(NO_QUORUM)


def test_recorded_command_expires_after_an_hour(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert simulate_status_after_command(tmp_path, NO_QUORUM, "repair", NO_QUORUM)
    later = time.time() + HISTORY_RETENTION_SECONDS
    monkeypatch.setattr(time, "time", lambda: later)
    assert not CommandHistory(tmp_path).record_problems_and_describe_failed_fix(NO_QUORUM)


@pytest.mark.parametrize(
    "content", ["", "[1]", "7", "[[], []]", '["", [], 1]', '["", [], [["etcd-resize repair", []]]]']
)
def test_corrupt_or_unwritable_history_file_is_ignored(content: str, tmp_path: Path) -> None:
    (tmp_path / "attempts.json").write_text(content)
    assert not CommandHistory(tmp_path).record_problems_and_describe_failed_fix(NO_QUORUM)
    assert not simulate_status_after_command(
        tmp_path / "attempts.json" / "no folder", NO_QUORUM, "repair", NO_QUORUM
    )


def test_command_records_its_error_without_an_earlier_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_repair(*_: object) -> int:
        raise CommandError("the instance does not start")

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(repair_command, "run", fail_repair)
    assert main(["--region", "eu-west-1", "--stack", "c2", "repair"]) == 1
    assert "the instance does not start" in CommandHistory(
        tmp_path / "etcd-resize/eu-west-1/c2"
    ).record_problems_and_describe_failed_fix(NO_QUORUM)


def test_command_that_failed_without_its_prerequisite_does_not_hide_the_advice(tmp_path: Path) -> None:
    assert not simulate_status_after_command(tmp_path, ROLLBACK_FAILED, "repair", ROLLBACK_FAILED, "denied")


def test_refusal_by_a_deleted_stack_of_the_same_name_is_not_quoted(account: FakeAccount) -> None:
    earlier = account.cloudformation.add_stack(status="DELETE_FAILED", parameters={"ClusterSize": "1"})
    assert "DELETE_FAILED" in account.run("etcd-resize deploy").output
    earlier.status = "DELETE_COMPLETE"
    account.cloudformation.add_stack(status="ROLLBACK_COMPLETE", parameters={"ClusterSize": "1"})

    output = account.run("etcd-resize status").output

    assert "DELETE_FAILED" not in output
    assert "Next: etcd-resize deploy" in output


@pytest.mark.parametrize(("stack_id", "is_quoted"), [("first", True), ("second", False)])
def test_command_that_describes_no_stack_counts_for_the_last_known_one(
    tmp_path: Path, stack_id: str, *, is_quoted: bool
) -> None:
    CommandHistory(tmp_path, "first").record_problems_and_describe_failed_fix(ROLLBACK_FAILED)
    CommandHistory(tmp_path).record_run(["role"], "AccessDenied")

    message = CommandHistory(tmp_path, stack_id).record_problems_and_describe_failed_fix(ROLLBACK_FAILED)

    assert ("AccessDenied" in message) == is_quoted
