"""Test that ``etcd-resize defragment`` discards history only with the user's consent, and saves it first."""

from __future__ import annotations

import io

import pytest

from etcd_resize.errors import Refused
from tests.support.account.clusters import add_maintenance_function, create_account
from tests.support.account.services import build_error
from tests.support.account.terminal import Terminal
from tests.support.sweep.stack import SweptCluster
from tests.support.sweep.worlds import situations


@pytest.mark.parametrize(
    ("options", "answer", "actions"),
    [
        ("", "", ["defragment"]),
        ("--yes", "", ["defragment"]),
        ("--compact", "", []),
        ("--compact", "no\n", []),
        ("--compact", "etcd\n", ["snapshot", "compact"]),
        ("--compact --yes", "", ["snapshot", "compact"]),
    ],
)
def test_compaction_needs_its_option_and_a_confirmation(
    options: str, answer: str, actions: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    account = create_account("etcd")
    events = add_maintenance_function(account, {"Snapshot": "s3://bucket/etcd/snapshots/a.db"})
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    assert account.run_command("defragment", *options.split()) == (0 if actions else 1)
    assert [event["action"] for event in events] == actions


def test_compaction_names_the_snapshot_that_has_the_history() -> None:
    world = situations.create_healthy_stack()
    older = set(world.bucket.snapshots)

    terminal = SweptCluster(world).account.run("etcd-resize defragment --compact")

    terminal.check_exit_status()
    (snapshot,) = set(world.bucket.snapshots) - older
    assert f"Snapshot: {snapshot}" in terminal.output
    assert world.etcd.history[-5:-3] == ["snapshot etcd-2", "compact"]


@pytest.mark.parametrize(
    ("options", "answers", "is_compacted"),
    [("", ["etcd", "no"], False), ("", ["etcd", "etcd"], True), ("--yes", [], True)],
)
@pytest.mark.parametrize("failure", ["refusal", "lost-response", "empty-response"])
def test_failed_snapshot_needs_a_second_answer_but_does_not_prevent_the_compaction(
    options: str, answers: list[str], failure: str, *, is_compacted: bool
) -> None:
    account = create_account("etcd")
    actions = []

    def refuse_snapshots(event: dict[str, str]) -> dict[str, str]:
        actions.append(event["action"])
        if event["action"] != "snapshot" or failure == "empty-response":
            return {}
        if failure == "lost-response":
            raise build_error("ServiceException", status=500)
        raise Refused("the key is disabled", "enable it")

    account.lambda_.functions["etcd-etcd-upkeep"] = refuse_snapshots
    remaining = list(answers)

    terminal = account.run(
        f"etcd-resize defragment --compact {options}", Terminal(lambda _: remaining.pop(0))
    )

    assert "no snapshot of the history was taken" in terminal.output
    assert "loses for good" in terminal.output
    assert not remaining
    assert actions == (["snapshot", "compact"] if is_compacted else ["snapshot"])
    assert terminal.exit_status == (0 if is_compacted else 1)
