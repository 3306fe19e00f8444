"""Test what ``etcd-resize logs MEMBER`` prints."""

from __future__ import annotations

import gzip
import io
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from etcd_resize.model import log_keys
from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize_cli.__main__ import build_parser, main
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.diagnosis import command_history, member_logs
from etcd_resize_cli.subcommands import logs as logs_command

STACK = Stack("etcd", "arn", "UPDATE_COMPLETE", {}, {"SnapshotsBucket": "bucket", "MemberLogs": "s3://"})


def format_line(minutes_ago: float, text: str) -> bytes:
    return f"{datetime.now(UTC) - timedelta(minutes=minutes_ago):%Y-%m-%dT%H:%M:%S%z} {text}\n".encode()


@dataclass
class FakeCloud:
    """The bucket, and the response of the maintenance function."""

    stack: Stack = STACK
    objects: dict[str, bytes] = field(default_factory=dict)
    uploads: list[dict[str, str]] = field(default_factory=list)
    invocations: int = 0

    def set_current_log(self, text: bytes) -> None:
        self.objects["current"] = gzip.compress(text)
        self.uploads.append({"Instance": "i-2", "Key": "current"})

    def add_saved_log(self, text: bytes, minutes_ago: float) -> None:
        member = DesiredMember(Identity("etcd", "etcd-2", "10.0.0.2"), "i-1")
        saved_at = datetime.now(UTC).timestamp() - minutes_ago * 60
        key = log_keys.format_log_key(log_keys.SAVED_LOG_FOLDER, member, saved_at, "0")
        self.objects[key] = gzip.compress(text)

    def invoke(self, *_: object) -> dict[str, Any]:
        self.invocations += 1
        return {"Members": ["etcd-1", "etcd-2"], "Logs": self.uploads}

    def list_objects(self, *_: object, **query: str) -> list[dict[str, str]]:
        return [{"Key": key} for key in self.objects if key.startswith(query["Prefix"])]

    def get_object(self, **query: str) -> dict[str, Any]:
        return {"Body": io.BytesIO(self.objects[query["Key"]])}


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> FakeCloud:
    fake = FakeCloud()
    monkeypatch.setattr(Account, "client", lambda *_: fake)
    monkeypatch.setattr(command_history, "record_command_run", lambda *_: None)
    monkeypatch.setattr(logs_command, "get_cluster_stack", lambda *_: fake.stack)
    monkeypatch.setattr("etcd_resize_cli.cloud.invocations.invoke_function", fake.invoke)
    monkeypatch.setattr(member_logs, "paginate", fake.list_objects)
    return fake


def list_messages(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return [line.partition(" ")[2] for line in capsys.readouterr().out.splitlines()]


def test_control_characters_are_escaped_and_other_text_stays(
    cloud: FakeCloud, capsys: pytest.CaptureFixture[str]
) -> None:
    cloud.set_current_log("grüße\t\x1b[2J\r\x07\x00\x7f\x9b\u202e".encode() + b"\xff\n")
    assert main(["logs", "etcd-2"]) == 0
    assert capsys.readouterr().out == "grüße\t\\x1b[2J\\r\\x07\\x00\\x7f\\x9b\\u202e\\xff\n"


def test_part_of_an_hour_is_selected(cloud: FakeCloud, capsys: pytest.CaptureFixture[str]) -> None:
    cloud.set_current_log(format_line(40, "old") + format_line(20, "new") + b" continued\n")
    assert main(["logs", "etcd-2", "--hours", "0.5"]) == 0
    assert list_messages(capsys) == ["new", "continued"]


def test_note_about_missing_lines_is_kept(cloud: FakeCloud, capsys: pytest.CaptureFixture[str]) -> None:
    cloud.set_current_log(b"-- Earlier lines are missing. --\n" + format_line(20, "new"))
    assert main(["logs", "etcd-2", "--hours", "0.5"]) == 0
    assert list_messages(capsys) == ["Earlier lines are missing. --", "new"]


def test_saved_log_of_the_previous_instance_comes_first(
    cloud: FakeCloud, capsys: pytest.CaptureFixture[str]
) -> None:
    cloud.add_saved_log(format_line(90, "started") + format_line(20, "crashed"), 10)
    cloud.set_current_log(format_line(5, "joined"))
    assert main(["logs", "etcd-2"]) == 0
    assert list_messages(capsys) == ["crashed", "joined"]
    assert main(["logs", "etcd-2", "--saved"]) == 0
    assert list_messages(capsys) == ["started", "crashed"]


def test_older_saved_log_is_mentioned(cloud: FakeCloud, capsys: pytest.CaptureFixture[str]) -> None:
    cloud.add_saved_log(format_line(200, "crashed"), 100)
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
@pytest.mark.usefixtures("cloud")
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


def test_failed_upload_fails_the_command(cloud: FakeCloud, capsys: pytest.CaptureFixture[str]) -> None:
    cloud.uploads.append({"Instance": "i-2", "Error": "it does not answer"})
    assert main(["logs", "etcd-2"]) == 1
    assert capsys.readouterr().err == "it does not answer\n"


def test_functions_of_an_earlier_release_are_not_invoked(
    cloud: FakeCloud, capsys: pytest.CaptureFixture[str]
) -> None:
    cloud.stack = replace(STACK, outputs={"SnapshotsBucket": "bucket"})
    assert main(["logs", "etcd-2"]) == 1
    assert "this stack runs an earlier release" in capsys.readouterr().err
    assert cloud.invocations == 0


@pytest.mark.parametrize("data", [b"not gzip", gzip.compress(b"line\n" * 100, mtime=0)[:-12]])
def test_damaged_log_is_reported(cloud: FakeCloud, data: bytes, capsys: pytest.CaptureFixture[str]) -> None:
    cloud.set_current_log(b"")
    cloud.objects["current"] = data
    assert main(["logs", "etcd-2"]) == 1
    assert "the log s3://bucket/current is damaged" in capsys.readouterr().err
