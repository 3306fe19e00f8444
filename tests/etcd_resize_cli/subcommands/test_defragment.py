"""Test that ``etcd-resize defragment`` discards history only with the user's consent."""

from __future__ import annotations

import io

import pytest

from tests.support.account.clusters import add_maintenance_function, create_account


@pytest.mark.parametrize(
    ("options", "answer", "actions"),
    [
        ("", "", ["defragment"]),
        ("--yes", "", ["defragment"]),
        ("--compact", "", []),
        ("--compact", "no\n", []),
        ("--compact", "etcd\n", ["compact"]),
        ("--compact --yes", "", ["compact"]),
    ],
)
def test_compaction_needs_its_option_and_a_confirmation(
    options: str, answer: str, actions: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    account = create_account("etcd")
    events = add_maintenance_function(account, {})
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    assert account.run_command("defragment", *options.split()) == (0 if actions else 1)
    assert [event["action"] for event in events] == actions
