"""Test that the journal records, masks and follows the playground's events."""

from __future__ import annotations

from pathlib import Path

from playground.host.journal import Journal


def test_records_are_read_in_order_and_incomplete_line_is_skipped(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal.jsonl", clock=lambda: 12.5)
    assert journal.read_records() == []
    journal.write("machine", what="start")
    journal.write("stack", status="CREATE_COMPLETE")
    with journal.path.open("a") as file:
        file.write('{"half')
    assert journal.read_records() == [
        {"at": 12.5, "kind": "machine", "what": "start"},
        {"at": 12.5, "kind": "stack", "status": "CREATE_COMPLETE"},
    ]


def test_follow_yields_new_records_until_stopped(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal.jsonl")
    journal.write("a")
    over = iter([False, True])
    kinds = []
    for record in journal.follow(should_stop=lambda: next(over)):
        kinds.append(record["kind"])
        if record["kind"] == "a":
            journal.write("b")
    assert kinds == ["a", "b"]


def test_secret_is_masked_in_every_field(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal.jsonl")
    journal.register_secrets_to_mask(['a "quoted" one', ""])
    journal.write(
        "event", properties={"Password": 'a "quoted" one', "User": "root"}, reason='not a "quoted" one!'
    )
    (record,) = journal.read_records()
    assert record["properties"] == {"Password": "****", "User": "root"}
    assert record["reason"] == "not ****!"
