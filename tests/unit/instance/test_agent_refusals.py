"""Test that the real agent refuses the commands that it cannot run safely. curl and systemctl are stubs.

The refusals that concern signatures and certificates are in ``test_agent_tls.py``.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.instance import agent
from tests.support.fakes.instance import BUCKET_URL, JOIN_COMMAND, FakeInstance

pytestmark = pytest.mark.ci  # These tests run the instance's shell programs.

PART_URL, LOG_URL = f"{BUCKET_URL}etcd/restore/part", f"{BUCKET_URL}_logs/etcd-1.gz"
FOREIGN_URL = "https://other.invalid/etcd/restore/part"
SNAPSHOT_SOURCE = f"{BUCKET_URL}snapshot.db {'0' * 64} 1000"
COMMANDS = {
    "bootstrap": JOIN_COMMAND.format("new"),
    "join": JOIN_COMMAND.format("existing"),
    "log": agent.build_log_upload_command(1, LOG_URL),
    "resume": agent.build_resume_command(),
    "stage": agent.build_stage_command("name", "etcd-1=http://127.0.0.1:2380", "token", SNAPSHOT_SOURCE),
    "stop": agent.build_stop_command(),
}
DISK_REASON, BUCKET_REASON = "the disk is full or read-only", "the data is sent only to the stack's bucket"


@pytest.fixture
def new_instance(tmp_path: Path) -> FakeInstance:
    """Return an instance that has installed etcd, but has not joined a cluster."""
    instance = FakeInstance(tmp_path)
    instance.mark_installed()
    instance.stub_command("sleep", "")
    instance.runtime_dir.mkdir()
    return instance


@pytest.fixture
def member(new_instance: FakeInstance) -> FakeInstance:
    """Return the instance of the member that has bootstrapped the cluster."""
    (new_instance.folder / "join").write_text(COMMANDS["bootstrap"])
    for name in ("wal", "snap"):
        (new_instance.data / "member" / name).mkdir(parents=True)
    (new_instance.data / "member/snap/db").write_text("data")
    return new_instance


def assert_refused(instance: FakeInstance, command: str, reason: str) -> None:
    """Assert that the agent refuses a command, without touching etcd or its data, and without any transfer."""
    data_files = sorted(instance.data.rglob("*"))
    assert instance.run("sh", "./agent.sh", stdin=command) == f"refused: {reason}\n"
    assert instance.list_unit_changes() == []
    assert sorted(instance.data.rglob("*")) == data_files
    assert not (instance.folder.parent / "uploaded").exists()


@contextmanager
def hold_lock(instance: FakeInstance, name: str) -> Iterator[None]:
    """Hold one of the agent's locks, as another command would, and make each wait for a lock time out at once."""
    instance.stub_command("flock", f'shift $(($# - 1)); exec {shutil.which("flock")} --nonblock "$1"')
    with (instance.runtime_dir / name).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@pytest.mark.parametrize("position", range(3))
def test_database_is_not_uploaded_if_any_part_would_leave_the_bucket(
    member: FakeInstance, position: int
) -> None:
    urls = [PART_URL, PART_URL]
    urls.insert(position, FOREIGN_URL)
    assert_refused(member, agent.build_database_upload_command("name", 12, urls), BUCKET_REASON)


@pytest.mark.parametrize(
    "url",
    [LOG_URL, f"{FOREIGN_URL}/{PART_URL}", f"{PART_URL}/../..", f"{PART_URL}/%2e%2e", f"{PART_URL}/%2E%2E"],
)
def test_database_is_uploaded_only_below_its_prefix(member: FakeInstance, url: str) -> None:
    assert_refused(member, agent.build_database_upload_command("name", 1000, [url]), BUCKET_REASON)


def test_missing_prefix_does_not_allow_every_url(member: FakeInstance) -> None:
    member.add_settings(UPLOADS="")
    assert_refused(member, agent.build_database_upload_command("name", 1000, [FOREIGN_URL]), BUCKET_REASON)


@pytest.mark.parametrize("url", [FOREIGN_URL, PART_URL])
def test_log_is_uploaded_only_below_its_prefix(member: FakeInstance, url: str) -> None:
    assert_refused(member, agent.build_log_upload_command(1, url), BUCKET_REASON)


def test_database_that_needs_more_parts_is_not_reported_as_uploaded(member: FakeInstance) -> None:
    member.run("sh", "./agent.sh", stdin=agent.build_database_upload_command("name", 12, [PART_URL]))
    assert "sent: name 0 0 the database is too large" in member.run("sh", "./agent.sh")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("SEND=name", "the command does not say what to upload"),
        (f"SEND=name 0 {PART_URL}", "the command does not say what to upload"),
        (f"LOG=0 {LOG_URL}", "the command needs a number of hours and an HTTPS URL"),
        (f"LOG=1 {LOG_URL.replace('https', 'http')}", "the command needs a number of hours and an HTTPS URL"),
        (JOIN_COMMAND.format("other"), "the command does not say which cluster"),
        ("-----BEGIN CERTIFICATE-----", "this instance does not use TLS"),
    ],
)
def test_invalid_command_is_refused(member: FakeInstance, command: str, reason: str) -> None:
    assert_refused(member, f"{command}\n", reason)


@pytest.mark.parametrize(
    ("command", "program", "arguments", "reason"),
    [
        ("stop", "cat", "settings", DISK_REASON),
        ("join", "cat", "settings", DISK_REASON),
        ("bootstrap", "sync", ".", DISK_REASON),
        ("join", "systemctl", "stop*", "the old data cannot be moved away"),
        ("log", "curl", "*", "the bucket did not respond in time"),
    ],
)
def test_member_is_left_running_if_a_step_of_the_command_fails(
    member: FakeInstance, command: str, program: str, arguments: str, reason: str
) -> None:
    member.fail_command(program, arguments)
    assert_refused(member, COMMANDS[command], reason)


@pytest.mark.parametrize(
    ("program", "arguments", "reason"),
    [
        ("mv", "*/obstacles", "the instance could not be checked"),
        ("mv", "*join", DISK_REASON),
        ("systemctl", "restart*", "systemd cannot start etcd.service"),
    ],
)
def test_join_is_refused_if_one_of_its_steps_fails(
    new_instance: FakeInstance, program: str, arguments: str, reason: str
) -> None:
    new_instance.fail_command(program, arguments)
    assert_refused(new_instance, COMMANDS["join"], reason)


@pytest.mark.parametrize(
    ("command", "program", "script"),
    [
        ("stop", "mktemp", 'mkdir "$2"; echo "$2"; exit 1'),
        ("stop", "mktemp", 'mkdir "$2"; echo "$2"; mkdir "$2/command"'),
        ("stage", "mv", "exit 1"),
        ("log", "gzip", "exit 1"),
    ],
    ids=["request directory", "command file", "staging result", "log archive"],
)
def test_command_is_refused_if_it_cannot_write_to_the_runtime_directory(
    member: FakeInstance, command: str, program: str, script: str
) -> None:
    member.stub_command(program, script)
    assert_refused(member, COMMANDS[command], f"cannot write to {member.runtime_dir}")


def test_challenge_is_not_issued_unless_it_is_stored(member: FakeInstance) -> None:
    member.fail_command("touch")
    assert member.run("sh", "./agent.sh", stdin="CHALLENGE\n").startswith("failed: cannot store a challenge")


def test_only_one_log_is_uploaded_at_a_time(member: FakeInstance) -> None:
    with hold_lock(member, "log-upload.lock"):
        assert_refused(member, COMMANDS["log"], "another upload of the log is still running")


def test_resume_is_refused_if_the_join_file_cannot_be_put_back(member: FakeInstance) -> None:
    (member.folder / "join").rename(member.folder / "join.stopped")
    member.fail_command("mv")
    assert_refused(member, COMMANDS["resume"], "the disk is read-only")


def test_resume_on_a_read_only_disk_is_refused_before_it_waits_for_another_command(
    member: FakeInstance,
) -> None:
    (member.folder / "join").rename(member.folder / "join.stopped")
    # With this capability, root could write to any directory.
    wrapper = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-all"] if os.geteuid() == 0 else []
    member.folder.chmod(0o555)
    try:
        with hold_lock(member, "lock"):
            response = member.run(*wrapper, "sh", "./agent.sh", stdin=COMMANDS["resume"])
    finally:
        member.folder.chmod(0o755)
    assert response == "refused: the disk is read-only\n"


def test_new_instance_does_not_restore_unless_it_can_record_that_etcd_is_stopped(
    new_instance: FakeInstance,
) -> None:
    new_instance.fail_command("mv", "*revision")
    new_instance.run("sh", "./agent.sh", stdin=f"{COMMANDS['bootstrap']}RESTORE={SNAPSHOT_SOURCE}\n")
    assert f"cannot restore snapshot.db: {DISK_REASON}" in new_instance.run("sh", "./agent.sh")
    assert new_instance.list_unit_changes() == []
