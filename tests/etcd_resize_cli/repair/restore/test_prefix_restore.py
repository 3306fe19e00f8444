"""Test the arguments, the output and the failures of ``etcd-resize restore --prefix``, with a scripted function."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.probes.key_values import decode_key
from etcd_resize.model.recovery.prefix_restore import (
    Batch,
    KeyTally,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    RevisionRange,
)
from etcd_resize_cli.__main__ import _parse_arguments, main
from etcd_resize_cli.repair.restore import prefix_restore
from etcd_resize_cli.subcommands import restore as restore_command
from tests.support.account.fake_account import FakeAccount
from tests.support.account.late_answers import read_late_refusal
from tests.support.account.services import ACCESS_DENIED

RESTORE = ["--region", "eu-west-1", "restore", "s3://bucket/monday.db"]
EMPTY_PLAN = PrefixRestorePlan(1, 10, "")
PLAN = PrefixRestorePlan(
    1,
    10,
    None,
    {
        "missing": KeyTally(2001, ("/a/1", "/a/[red]2")),
        "different": KeyTally(1, ("/a/3",)),
        "patroni": KeyTally(1, ("/a/pg/sync",)),
    },
    (Batch("first", 2000, 1), Batch("second", 1, 1)),
)
BEGUN, COMPARED = {"Plan": to_dict(EMPTY_PLAN)}, {"Plan": to_dict(PLAN), "Obstacle": ""}
HALF_WRITTEN = {"Progress": to_dict(PrefixRestoreProgress("", 1, 2000))}


@dataclass
class ScriptedFunction:
    """A provider function that returns or raises the given responses in order, and records the requests."""

    responses: list[Any] = field(default_factory=list)
    requests: list[dict[str, Any]] = field(default_factory=list)

    def invoke(self, event: Mapping[str, Any]) -> Any:
        assert [*event] == ["restore_prefix"]
        self.requests.append(event["restore_prefix"])
        if self.requests[-1]["action"] == "create-secret" and self.responses[0] is BEGUN:
            return {}
        if isinstance(response := self.responses.pop(0), BaseException):
            raise response
        return response


@pytest.fixture(autouse=True)
def function(account: FakeAccount, monkeypatch: pytest.MonkeyPatch) -> ScriptedFunction:
    scripted = ScriptedFunction()
    account.cloudformation.add_stack(parameters={"Tls": "off"}, outputs={"SnapshotsBucket": "bucket"})
    account.lambda_.functions["etcd-etcd-resize"] = scripted.invoke
    for key in ("monday.db", "etcd/client/restore-proof"):
        account.s3.add_object("bucket", key, key.encode())
    monkeypatch.setattr(
        restore_command, "find_project_stack", lambda *_: pytest.fail("this has become a full restore")
    )
    return scripted


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--prefix", ""], "the prefix is empty"),
        (["--prefix="], "the prefix is empty"),
        (["--overwrite"], "--overwrite needs --prefix"),
        (["--before", "20m"], "--before needs --prefix"),
        (["--before", ""], "--before needs --prefix"),
        (["--prefix", "/a/", "--before", ""], "cannot read the time"),
        (["--prefix", "/a/", "--before", "2m", "--before", "3m"], "--before can be given only once"),
        (["--prefix", "/a/", "--before", "r48214-30"], "the range r48214-30 ends before it begins"),
        (["--prefix", "/a/", "--before", "r5-"], "cannot read the revision"),
        (["--prefix", "/a/", "--before", "r5-6-7"], "cannot read the revision"),
        (["--prefix", "/a/", "--before", "r5..7"], "cannot read the revision"),
        (["--prefix", "/a/", "--before", "5-7"], "cannot read the time"),
        (["--prefix", "/a/", "--before", "2010-2020"], "cannot read the time"),
        (["--prefix", "/a/", "--prefix", "/b/"], "--prefix can be given only once"),
        (["--prefix", "/etcd-resize/health"], "belong to the stack"),
        (["--prefix", "/a/", "--leases", "auto"], "leave out --leases"),
        (["--prefix", "/a/", "--abandon", "etcd-1"], "leave out --abandon"),
        (["--prefix", "/a/", "ClusterSize=3"], "leave out ClusterSize=3"),
        (["--prefix", "/a/", "--termination-protection", "on"], "leave out --termination-protection"),
        (["--prefix", "/a/", "--stack", "typo"], "there is no stack typo in eu-west-1"),
    ],
)
def test_invalid_arguments_get_one_message_and_never_start_a_full_restore(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str], arguments: list[str], message: str
) -> None:
    assert main([*RESTORE, "--yes", *arguments]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line
    assert function.requests == []


@pytest.mark.parametrize("snapshot", ["s3://bucket", "s3://bucket/etcd/", "backups/monday.db"])
def test_snapshot_must_be_one_object_in_s3(capsys: pytest.CaptureFixture[str], snapshot: str) -> None:
    assert main(["restore", snapshot, "--prefix", "/a/"]) == 1
    assert "needs the URI of one snapshot" in capsys.readouterr().err


@pytest.mark.parametrize("revision", ["r0", "r5"])
def test_no_key_is_written_if_the_comparison_has_ignored_the_revision(
    account: FakeAccount, function: ScriptedFunction, revision: str
) -> None:
    function.responses = [{}, BEGUN, COMPARED]

    terminal = account.run(
        f"etcd-resize restore s3://bucket/monday.db --prefix /a/ --before {revision} --yes"
    )

    assert (terminal.exit_status, "have ignored --before" in terminal.stderr) == (1, True)
    assert function.requests[-1]["action"] == "compare"


@pytest.mark.parametrize("confirmed", [None, RevisionRange(5, 8)])
@pytest.mark.parametrize("position", [0, 1])
def test_no_key_is_written_unless_each_comparison_confirms_the_range(
    account: FakeAccount, function: ScriptedFunction, confirmed: RevisionRange | None, position: int
) -> None:
    plans = [replace(PLAN, next_key=next_key, revisions=RevisionRange(5, 7)) for next_key in ("L2E=", None)]
    plans[position] = replace(plans[position], revisions=confirmed)
    comparisons = [{**COMPARED, "Plan": to_dict(plan)} for plan in plans]
    function.responses = [{}, BEGUN, *comparisons]

    terminal = account.run("etcd-resize restore s3://bucket/monday.db --prefix /a/ --before R5-r7 --yes")

    assert (terminal.exit_status, "have ignored --before" in terminal.stderr) == (1, True)
    assert function.requests[-1]["revisions"] == {"first": 5, "last": 7}


@pytest.mark.parametrize(
    "options", ["--hours 0", "--hours nan", "--prefix a --prefix b", "--prefix /etcd-resize/"]
)
def test_invalid_arguments_of_history_get_one_message(
    account: FakeAccount, function: ScriptedFunction, options: str
) -> None:
    terminal = account.run(f"etcd-resize history {options}")
    assert (terminal.exit_status, len(terminal.stderr.splitlines()), function.requests) == (1, 1, [])


def test_history_takes_no_snapshot_without_the_proof_of_access(
    account: FakeAccount, function: ScriptedFunction
) -> None:
    function.responses = [{}]
    account.fail_once("get_object", ACCESS_DENIED)

    terminal = account.run("etcd-resize history")

    assert (terminal.exit_status, "cannot prove your access" in terminal.stderr) == (1, True)
    assert len(account.list_requests("invoke")) == 1


def test_denied_copy_names_the_on_call_policy(account: FakeAccount, function: ScriptedFunction) -> None:
    account.cloudformation.find_stack("etcd").outputs["SnapshotsBucket"] = "etcd-snapshots-1"
    account.s3.add_object("etcd-snapshots-1", "etcd/client/restore-proof", b"proof")
    function.responses = [{}, BEGUN]
    account.fail_once("copy_object", ACCESS_DENIED)

    terminal = account.run(f"etcd-resize {' '.join(RESTORE)} --prefix /a/ --yes")

    assert (terminal.exit_status, "role --policy on-call" in terminal.stderr) == (1, True), terminal.stderr


def test_refusal_says_where_the_copy_of_the_snapshot_is(
    account: FakeAccount, function: ScriptedFunction
) -> None:
    function.responses = [{}, BEGUN, {**COMPARED, "Obstacle": "the database is full"}]
    terminal = account.run(f"etcd-resize {' '.join(RESTORE)} --prefix /a/ --yes")
    (copy,) = account.list_requests("copy_object")
    assert terminal.error == "the database is full"
    assert f"remains at s3://{copy['Bucket']}/{copy['Key']} until S3 deletes it" in terminal.stdout


def test_no_key_is_written_if_the_comparison_has_ignored_the_time(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str]
) -> None:
    function.responses = [{}, {**BEGUN, "RecoveredAt": 0}, COMPARED]
    assert main([*RESTORE, "--prefix", "/a/", "--before", "20m", "--yes"]) == 1
    assert "have ignored --before" in capsys.readouterr().err
    assert function.requests[-1]["action"] == "compare"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--before 20m", "--before needs --prefix"),
        ("--prefix /a/ --before 2027-01-04 14:05", "as one argument"),
        ("--prefix /a/ --before 20 minutes ago", "as one argument"),
        ("--prefix /a/ --before r5", "a revision needs the name of its snapshot"),
        ("--prefix /a/ --before r5-7", "a revision needs the name of its snapshot"),
        ("'' --prefix /a/ --before 20m", "is not a location in S3"),
    ],
)
def test_invalid_arguments_without_a_snapshot_get_one_message(
    account: FakeAccount, function: ScriptedFunction, arguments: str, message: str
) -> None:
    terminal = account.run(f"etcd-resize restore {arguments}")
    (line,) = terminal.stderr.splitlines()
    assert (terminal.exit_status, message in line, function.requests) == (1, True, [])


@pytest.mark.parametrize(
    "arguments", ["--yes s3://b/k --abandon etcd-1 A=1", "--stack s --abandon etcd-1 s3://b/k A=1 --yes"]
)
def test_snapshot_can_follow_options(arguments: str) -> None:
    parsed = _parse_arguments(["restore", *arguments.split()])
    assert (parsed.snapshot, parsed.words, parsed.abandon) == ("s3://b/k", ["A=1"], ["etcd-1"])


def test_dry_run_continues_an_unfinished_comparison_and_writes_nothing(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str]
) -> None:
    unfinished = to_dict(replace(PLAN, next_key="L2E="))
    function.responses = [BEGUN, {"Plan": unfinished}, COMPARED]
    assert main([*RESTORE, "--prefix", "/a/\udcff", "--dry-run", "--yes"]) == 0
    assert [request["action"] for request in function.requests] == [
        "create-secret",
        "begin",
        "compare",
        "compare",
    ]
    assert function.requests[-1]["proof"] == hashlib.sha256(b"etcd/client/restore-proof").hexdigest()
    assert function.requests[-1]["plan"] == unfinished
    assert decode_key(function.requests[-1]["prefix"]) == b"/a/\xff"
    printed = capsys.readouterr().out
    assert [line.strip() for line in printed.splitlines()][1:10] == [
        "2,003 keys compared",
        "2,001  missing: will be written",
        "/a/1",
        "/a/[red]2",
        "and 1,999 more",
        "1  different: kept, unless you add --overwrite",
        "/a/3",
        "0  equal",
        "0  only in the cluster: kept",
    ]
    assert "an old sync or failover key" in printed
    assert "not atomic" in printed
    assert "has deleted since then can count as missing" in " ".join(printed.split())


def test_obstacle_is_reported_after_the_preview_and_before_the_question(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str]
) -> None:
    function.responses = [BEGUN, {**COMPARED, "Obstacle": "the keys do not fit"}]
    assert main([*RESTORE, "--prefix", "/a/"]) == 1
    printed, error = capsys.readouterr()
    assert ("2,001  missing" in printed, "Type the name" in printed) == (True, False)
    assert error == "the keys do not fit\n"


def test_plan_without_writes_asks_nothing(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str]
) -> None:
    function.responses = [BEGUN, {**COMPARED, "Plan": to_dict(replace(EMPTY_PLAN, next_key=None))}]
    assert main([*RESTORE, "--prefix", "/a/"]) == 0
    assert capsys.readouterr().out.endswith("There is no key to write: nothing has changed.\n")


def test_writes_continue_until_the_last_batch_and_skipped_keys_are_named(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = PrefixRestoreProgress("", 2, 2000, too_large=KeyTally(1, ("/a/large",)))
    function.responses = [BEGUN, COMPARED, HALF_WRITTEN, {"Progress": to_dict(finished)}]
    monkeypatch.setattr("sys.stdin", io.StringIO("etcd\n"))
    assert main([*RESTORE, "--prefix", "/a/"]) == 0
    assert function.requests[-1]["progress"] == HALF_WRITTEN["Progress"]
    printed = capsys.readouterr().out
    assert "2,000 of 2,001 keys restored\nRestored 2,000 keys.\n" in printed
    assert printed.endswith(" /a/large\n")


@pytest.mark.parametrize("failure", [KeyboardInterrupt(), {"Refused": "the cluster has no quorum"}])
def test_failure_between_batches_says_how_to_continue(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str], failure: object
) -> None:
    function.responses = [BEGUN, COMPARED, HALF_WRITTEN, failure]
    assert main([*RESTORE, "--prefix", "/a/", "--yes"]) == 1
    assert prefix_restore.RESUME_ADVICE in capsys.readouterr().err


def test_no_key_is_written_unless_the_user_confirms(
    function: ScriptedFunction, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    function.responses = [BEGUN, COMPARED]
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    assert main([*RESTORE, "--prefix", "/a/"]) == 1
    assert function.requests[-1]["action"] == "compare"
    assert "nothing was changed" in capsys.readouterr().err


def test_no_key_is_written_if_an_update_has_begun_during_the_question(
    account: FakeAccount, function: ScriptedFunction
) -> None:
    function.responses = [BEGUN, COMPARED]
    stack = account.cloudformation.find_stack("etcd")
    line = f"etcd-resize {' '.join(RESTORE)} --prefix /a/"

    refusal = read_late_refusal(account, line, lambda: stack.set_status("UPDATE_IN_PROGRESS"))

    assert "now in UPDATE_IN_PROGRESS" in refusal
    assert function.requests[-1]["action"] == "compare"
