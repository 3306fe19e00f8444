"""Test what ``restore`` says about its undo and about watchers. The stack tests run the printed command."""

from __future__ import annotations

import pytest

from etcd_resize.model.recovery.preview import RecoveryPreview
from etcd_resize_cli.repair.messages.confirmation import describe_restore
from etcd_resize_cli.subcommands.restore import _print_undo_command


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
