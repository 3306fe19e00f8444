"""Test what ``etcd-resize logs MEMBER`` prints."""

from __future__ import annotations

import gzip
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import pytest

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.maintenance import log_keys
from etcd_resize_cli.__main__ import build_parser, main
from tests.support.account.fake_account import FakeAccount

NOW = datetime.fromtimestamp(FakeAccount().clock.now, UTC)


def format_line(minutes_ago: float, text: str) -> bytes:
    return f"{NOW - timedelta(minutes=minutes_ago):%Y-%m-%dT%H:%M:%S%z} {text}\n".encode()


@dataclass
class MemberLogs:
    """The objects of the bucket, and the uploads that the maintenance function reports."""

    objects: dict[str, bytes]
    uploads: list[dict[str, str]] = field(default_factory=list)

    def set_current_log(self, text: bytes) -> None:
        self.objects["current"] = gzip.compress(text)
        self.uploads.append({"Instance": "i-2", "Key": "current"})

    def add_saved_log(self, text: bytes, minutes_ago: float) -> None:
        member = DesiredMember(Identity("etcd", "etcd-2", "10.0.0.2"), "i-1")
        saved_at = NOW.timestamp() - minutes_ago * 60
        key = log_keys.format_log_key(log_keys.SAVED_LOG_FOLDER, member, saved_at, "0")
        self.objects[key] = gzip.compress(text)


@pytest.fixture
def logs(account: FakeAccount) -> MemberLogs:
    created = MemberLogs(account.s3.store.objects)
    account.cloudformation.add_stack(outputs={"SnapshotsBucket": "bucket", "MemberLogs": "s3://"})
    account.lambda_.functions["etcd-etcd-upkeep"] = lambda _: {
        "Members": ["etcd-1", "etcd-2"],
        "Logs": created.uploads,
    }
    return created


def list_messages(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [line.partition(" ")[2] for line in capsys.readouterr().out.splitlines()]


def test_control_characters_are_escaped_and_other_text_stays(
    logs: MemberLogs, capsys: pytest.CaptureFixture[str]
) -> None:
    logs.set_current_log("grüße\t\x1b[2J\r\x07\x00\x7f\x9b\u202e".encode() + b"\xff\n")
    assert main(["logs", "etcd-2"]) == 0
    assert capsys.readouterr().out == "grüße\t\\x1b[2J\\r\\x07\\x00\\x7f\\x9b\\u202e\\xff\n"


def test_part_of_an_hour_is_selected(logs: MemberLogs, capsys: pytest.CaptureFixture[str]) -> None:
    logs.set_current_log(format_line(40, "old") + format_line(20, "new") + b" continued\n")
    assert main(["logs", "etcd-2", "--hours", "0.5"]) == 0
    assert list_messages(capsys) == ["new", "continued"]


def test_note_about_missing_lines_is_kept(logs: MemberLogs, capsys: pytest.CaptureFixture[str]) -> None:
    logs.set_current_log(b"-- Earlier lines are missing. --\n" + format_line(20, "new"))
    assert main(["logs", "etcd-2", "--hours", "0.5"]) == 0
    assert list_messages(capsys) == ["Earlier lines are missing. --", "new"]


def test_saved_log_of_the_previous_instance_comes_first(
    logs: MemberLogs, capsys: pytest.CaptureFixture[str]
) -> None:
    logs.add_saved_log(format_line(90, "started") + format_line(20, "crashed"), 10)
    logs.set_current_log(format_line(5, "joined"))
    assert main(["logs", "etcd-2"]) == 0
    assert list_messages(capsys) == ["crashed", "joined"]
    assert main(["logs", "etcd-2", "--saved"]) == 0
    assert list_messages(capsys) == ["started", "crashed"]


def test_older_saved_log_is_mentioned(logs: MemberLogs, capsys: pytest.CaptureFixture[str]) -> None:
    logs.add_saved_log(format_line(200, "crashed"), 100)
    assert main(["logs", "etcd-2"]) == 0
    printed = capsys.readouterr()
    assert printed.out == ""
    assert "etcd-resize logs etcd-2 --saved" in printed.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("etcd-9", "there is no member etcd-9: the members are etcd-1, etcd-2"),
        ("etcd-2 --saved", "there is no saved log of etcd-2"),
        ("health --saved", "--saved needs the name of a member"),
        ("etcd-2 --hours nan", "--hours must be a number greater than 0"),
        ("etcd-2 --hours 0", "--hours must be a number greater than 0"),
    ],
)
@pytest.mark.usefixtures("logs")
def test_bad_input_gets_one_message(arguments: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["logs", *arguments.split()]) == 1
    assert capsys.readouterr().err.startswith(message)


def test_misspelled_function_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["logs", "helth"])
    assert "do you mean health?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "suffix"),
    [
        ("", "resize"),
        ("provider", "resize"),
        ("proxy", "inside"),
        ("maintenance", "upkeep"),
        ("network", "net"),
    ],
)
def test_both_names_of_a_function_select_the_same_log(name: str, suffix: str) -> None:
    for typed in (name, suffix):
        assert build_parser().parse_args(f"logs {typed}".split()).source == suffix


def test_failed_upload_fails_the_command(logs: MemberLogs, capsys: pytest.CaptureFixture[str]) -> None:
    logs.uploads.append({"Instance": "i-2", "Error": "it does not answer"})
    assert main(["logs", "etcd-2"]) == 1
    assert capsys.readouterr().err == "it does not answer\n"


@pytest.mark.parametrize("data", [b"not gzip", gzip.compress(b"line\n" * 100, mtime=0)[:-12]])
def test_damaged_log_is_reported(logs: MemberLogs, data: bytes, capsys: pytest.CaptureFixture[str]) -> None:
    logs.set_current_log(b"")
    logs.objects["current"] = data
    assert main(["logs", "etcd-2"]) == 1
    assert "the log s3://bucket/current is damaged" in capsys.readouterr().err
