"""Test what ``etcd-resize logs MEMBER`` prints."""

from __future__ import annotations

import gzip
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import pytest

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.maintenance import log_keys
from etcd_resize_cli.__main__ import build_parser, main
from tests.support.account.advice import find_advice
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, build_error
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack, get_instance
from tests.support.fakes.stacks.stack import FakeStack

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

    def add_saved_log(self, text: bytes, minutes_ago: float, name: str = "etcd-2") -> None:
        member = DesiredMember(Identity("etcd", name, "10.0.0.2"), "i-1")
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
        ("provider", "resize"),
        ("proxy", "inside"),
        ("maintenance", "upkeep"),
        ("network", "net"),
    ],
)
def test_both_names_of_a_function_select_the_same_log(name: str, suffix: str) -> None:
    for typed in (name, suffix):
        assert build_parser().parse_args(f"logs {typed}".split()).source == suffix


def test_log_of_the_provider_function_is_the_default(account: FakeAccount) -> None:
    add_cluster(account)
    account.responses["filter_log_events"] = {"events": []}

    account.run("etcd-resize logs")

    (request,) = account.list_requests("filter_log_events")
    assert request["logGroupName"] == "/aws/lambda/etcd-etcd-resize"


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


def add_failed_creation(account: FakeAccount, *, has_bucket: bool = True) -> StackRecord:
    """Add a stack whose creation has rolled back. It has no outputs, and only its events name the bucket."""
    stack = account.cloudformation.add_stack(parameters={"ClusterSize": "2"})
    stack.set_status("CREATE_IN_PROGRESS")
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", "CREATE_FAILED", "it hangs"))
    stack.set_status("ROLLBACK_IN_PROGRESS")
    if has_bucket:
        stack.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", "bucket", "DELETE_SKIPPED"))
    stack.set_status("ROLLBACK_COMPLETE")
    return stack


@pytest.mark.parametrize("status", ["ROLLBACK_COMPLETE", "DELETE_IN_PROGRESS", "DELETE_COMPLETE"])
def test_saved_log_outlives_a_failed_creation(account: FakeAccount, status: str) -> None:
    add_failed_creation(account).set_status(status)
    MemberLogs(account.s3.store.objects).add_saved_log(b"yum: \x1b[2Jnot found\n", 0)

    terminal = account.run("etcd-resize logs etcd-2 --saved")

    assert (terminal.exit_status, terminal.stdout) == (0, "yum: \\x1b[2Jnot found\n")


def test_creation_that_failed_before_its_bucket_has_no_saved_log(account: FakeAccount) -> None:
    add_failed_creation(account, has_bucket=False)
    assert "there is no saved log of etcd-2" in account.run("etcd-resize logs etcd-2 --saved").stderr


def test_deleted_bucket_is_named(account: FakeAccount) -> None:
    add_failed_creation(account)
    account.responses["list_objects_v2"] = build_error("NoSuchBucket", "no such bucket")
    assert "the bucket bucket has been deleted" in account.run("etcd-resize logs etcd-2 --saved").stderr


@pytest.mark.parametrize(("minutes_ago", "is_named"), [(0, True), (60, False)])
def test_why_names_only_the_logs_of_the_failure(
    account: FakeAccount, minutes_ago: int, *, is_named: bool
) -> None:
    add_failed_creation(account)
    MemberLogs(account.s3.store.objects).add_saved_log(b"yum: not found\n", minutes_ago)
    assert ("etcd-resize logs etcd-2 --saved" in account.run("etcd-resize why").stdout) == is_named


def create_cluster(world: FakeStack) -> SimulatedCluster:
    cluster = SimulatedCluster(world)
    assert cluster.account.run("etcd-resize status").exit_status == 0
    return cluster


def fail_growth_with_saved_logs(cluster: SimulatedCluster) -> None:
    cluster.stack.update(cluster.stack.parameters | {"ClusterSize": "5"})

    minutes_ago = (NOW.timestamp() - cluster.account.clock.now) / 60
    for name in ("etcd-4", "etcd-5"):
        MemberLogs(cluster.account.s3.store.objects).add_saved_log(b"booted\n", minutes_ago, name)


def test_why_names_the_logs_of_the_new_members_that_have_failed() -> None:
    cluster = create_cluster(create_stack(3))
    cluster.world.install_error = "no space left"
    fail_growth_with_saved_logs(cluster)

    output = cluster.account.run("etcd-resize why").stdout

    assert "etcd-resize logs etcd-4 --saved" in output
    assert "etcd-resize logs etcd-5 --saved" in output


def test_why_leads_to_the_dead_member_that_has_blocked_a_growth() -> None:
    world = create_stack(3)
    cluster = create_cluster(world)
    world.set_power(get_instance(world, 2), is_powered=False)
    fail_growth_with_saved_logs(cluster)

    output = cluster.account.run("etcd-resize why").stdout
    assert "--saved" not in output

    for line in (find_advice(output), "etcd-resize resize 5 --yes"):
        terminal = cluster.account.run(line)
        assert terminal.exit_status == 0, terminal.output
    assert len(cluster.world.list_member_names()) == 5


def test_why_works_without_access_to_the_logs(account: FakeAccount) -> None:
    add_failed_creation(account)
    account.responses["list_objects_v2"] = ACCESS_DENIED

    terminal = account.run("etcd-resize why")

    assert terminal.exit_status == 0
    assert "it hangs" in terminal.stdout


def test_id_selects_the_log_of_a_stack_that_was_created_again(account: FakeAccount) -> None:
    failed = add_failed_creation(account)
    failed.set_status("DELETE_COMPLETE")
    account.cloudformation.add_stack(outputs={"SnapshotsBucket": "new-bucket"})
    MemberLogs(account.s3.store.objects).add_saved_log(b"yum: not found\n", 0)

    terminal = account.run(f"etcd-resize logs etcd-2 --saved --stack {failed.id}")

    assert terminal.stdout == "yum: not found\n"
    assert [request["Bucket"] for request in account.list_requests("get_object")] == ["bucket"]
