"""Test what ``restore`` says about its undo, watchers and a deletion. The stack tests run the printed undo."""

from __future__ import annotations

import pytest

from etcd_resize.model.recovery.preview import RecoveryPreview
from etcd_resize_cli.repair.messages.confirmation import describe_restore
from etcd_resize_cli.subcommands.restore import _print_undo_command
from tests.support.account.fake_account import FakeAccount


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ({"earlier": 9}, {"earlier": 9, "first": 5, "lagging": 4}, ["first"]),
        ({"earlier": 9}, {"earlier": 9}, []),
        (None, {"earlier": 9}, []),
        ({}, None, []),
    ],
)
def test_undo_names_only_the_newest_data_that_this_restore_has_saved(
    before: dict[str, int] | None,
    after: dict[str, int] | None,
    expected: list[str],
    capsys: pytest.CaptureFixture[str],
) -> None:
    _print_undo_command(before, after)
    assert capsys.readouterr().out.split()[-1:] == expected


@pytest.mark.parametrize(
    ("version", "expected"), [("3.6.18", False), ("3.5.10", False), ("3.5.9", True), ("", True)]
)
def test_watchers_are_mentioned_unless_etcd_is_known_to_notify_them(version: str, *, expected: bool) -> None:
    assert (
        "clients that watch" in "".join(describe_restore(RecoveryPreview(), "", "auto", version))
    ) == expected


@pytest.mark.parametrize("arguments", ["s3://bucket/etcd/snapshots/last.db ClusterSize=5", "s3://copies/"])
@pytest.mark.parametrize(
    ("status", "advice"),
    [
        ("DELETE_IN_PROGRESS", "wait until the deletion has finished, and then run the same command again"),
        ("DELETE_FAILED", "which finishes the deletion"),
        ("ROLLBACK_IN_PROGRESS", "Run this again when"),
    ],
)
def test_restore_keeps_its_arguments_until_the_stack_is_gone(
    account: FakeAccount, arguments: str, status: str, advice: str
) -> None:
    account.cloudformation.add_stack("etcd", status)

    terminal = account.run(f"etcd-resize restore {arguments}")

    assert terminal.exit_status == 1
    assert advice in terminal.output
    assert "leave out" not in terminal.output
