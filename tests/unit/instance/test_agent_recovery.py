"""Test that the real agent keeps a member's data when it stops, restores and resumes etcd.

The agents of ``FakeStack`` and ``SimulatedStack`` take this behaviour for granted.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_resize.instance import agent
from tests.support.fakes.instance import BUCKET_URL, JOIN_COMMAND, FakeInstance

OLD_JOIN_COMMAND = JOIN_COMMAND.format("existing")
RESTORE_COMMAND = agent.build_join_command(
    "etcd-1=http://127.0.0.1:2380", "new", restore=f"{agent.OWN_DATA_SOURCE} 1000", token="etcd-1"
)
STOP_CALL, START_CALL = "stop etcd.service", "restart --no-block etcd.service"


def create_data_directory(path: Path, content: str) -> None:
    """Create a member's data, with a database that has not changed for a long time."""
    for name in ("wal", "snap"):
        (path / name).mkdir(parents=True)
    (path / "snap/db").write_text(content)
    os.utime(path / "snap/db", (0, 0))


def read_database(member: FakeInstance) -> str:
    return (member.data / "member/snap/db").read_text()


def run_command(member: FakeInstance, command: str) -> str:
    """Run a command to its end, and return the agent's response."""
    return member.run("sh", "./agent.sh", stdin=command).strip()


@pytest.fixture
def member(tmp_path: Path) -> FakeInstance:
    """Return the instance of a member whose etcd is running."""
    member = FakeInstance(tmp_path)
    member.mark_installed()
    member.set_unit_properties(ActiveState="active")
    member.stub_command("sleep", "")
    restored = member.data / "draft/new/member/snap"
    member.stub_command(
        "etcdutl", f"case $* in *--data-dir*) mkdir -p {restored} && printf new >{restored}/db ;; esac"
    )
    (member.folder / "join").write_text(OLD_JOIN_COMMAND)
    (member.folder / "joined").write_text("0\n")
    create_data_directory(member.data / "member", "old")
    return member


def test_stopped_member_cannot_start_at_boot_until_it_is_resumed(member: FakeInstance) -> None:
    run_command(member, agent.build_stop_command())
    assert not (member.folder / "join").exists()
    run_command(member, agent.build_resume_command())
    assert (member.folder / "join").read_text() == OLD_JOIN_COMMAND
    assert (read_database(member), member.list_unit_changes()) == ("old", [STOP_CALL, START_CALL])


def test_crashed_member_replays_its_log_before_it_is_stopped(member: FakeInstance) -> None:
    member.set_unit_properties(ActiveState="failed")
    member.stub_command("journalctl", f"grep -qs restart {member.calls} && echo starting etcd server")
    run_command(member, agent.build_stop_command())
    assert member.list_unit_changes() == [START_CALL, STOP_CALL]


def test_resume_does_not_restart_a_running_member(member: FakeInstance) -> None:
    assert run_command(member, agent.build_resume_command()) == "taken"
    assert member.list_unit_changes() == []


def interrupt_restore(member: FakeInstance) -> None:
    """Leave the files of a restore that has lost the power after it has replaced the member's data."""
    run_command(member, agent.build_stop_command())
    (member.folder / "join.restoring").write_text(RESTORE_COMMAND)
    (member.data / "member").rename(f"{member.data}.left")
    create_data_directory(member.data / "member", "new")


def test_resume_brings_back_the_data_that_an_interrupted_restore_has_moved_aside(
    member: FakeInstance,
) -> None:
    interrupt_restore(member)
    run_command(member, agent.build_resume_command())
    assert (read_database(member), (member.folder / "join").read_text()) == ("old", OLD_JOIN_COMMAND)


def test_resume_leaves_a_member_in_the_new_cluster_that_it_has_started(member: FakeInstance) -> None:
    run_command(member, agent.build_stop_command())
    run_command(member, RESTORE_COMMAND)
    # A power cut at the end of the restore can leave this file behind.
    (member.folder / "join.stopped").write_text(OLD_JOIN_COMMAND)
    run_command(member, agent.build_resume_command())
    assert read_database(member) == "new"
    assert "STATE=new" in (member.folder / "join").read_text()


@pytest.mark.parametrize("command", [RESTORE_COMMAND, OLD_JOIN_COMMAND], ids=["restore", "join"])
def test_data_is_not_replaced_while_etcd_may_be_running(member: FakeInstance, command: str) -> None:
    run_command(member, agent.build_stop_command())
    member.stub_command("systemctl", '[ "$1" != stop ]')
    run_command(member, command)
    assert read_database(member) == "old"
    assert not (member.folder / "join").exists()


def test_stopped_member_does_not_give_up_its_data_for_an_empty_cluster(member: FakeInstance) -> None:
    run_command(member, agent.build_stop_command())
    assert "already has data" in run_command(member, JOIN_COMMAND.format("new"))
    assert read_database(member) == "old"


def test_malformed_restore_source_does_not_start_an_empty_cluster(tmp_path: Path) -> None:
    instance = FakeInstance(tmp_path)
    instance.mark_installed()
    response = run_command(instance, f"{JOIN_COMMAND.format('new')}RESTORE=snapshot.db\n")
    assert response == "refused: the command does not say what to restore"
    assert instance.list_unit_changes() == []


@pytest.mark.parametrize(("log", "restarts"), [("ready to serve", 1), ("permanently removed", 0)])
def test_drained_member_starts_again_unless_it_was_removed(
    member: FakeInstance, log: str, restarts: int
) -> None:
    member.set_log(log)
    run_command(member, agent.build_graceful_shutdown_command())
    assert member.list_unit_changes().count(START_CALL) == restarts


@pytest.mark.parametrize(
    "command", [RESTORE_COMMAND, agent.build_resume_command()], ids=["restore", "resume"]
)
def test_etcd_stays_stopped_if_its_own_data_cannot_be_moved_back(member: FakeInstance, command: str) -> None:
    interrupt_restore(member)
    member.fail_command("mv", "*/data.left?*")
    response_and_status = run_command(member, command) + run_command(member, "")
    assert "the member's own data cannot be moved back" in response_and_status
    assert Path(f"{member.data}.left/snap/db").read_text() == "old"
    assert START_CALL not in member.list_unit_changes()


@pytest.mark.parametrize("file", ["join.restoring", "join"])
def test_restore_that_cannot_store_its_progress_fails_and_can_be_undone(
    member: FakeInstance, file: str
) -> None:
    run_command(member, agent.build_stop_command())
    member.fail_command("mv", f"join.restoring*{file}")
    run_command(member, RESTORE_COMMAND)
    assert "cannot restore data: the disk is full or read-only" in run_command(member, "")
    assert START_CALL not in member.list_unit_changes()
    run_command(member, agent.build_resume_command())
    assert (read_database(member), (member.folder / "join").read_text()) == ("old", OLD_JOIN_COMMAND)


def test_snapshot_with_another_checksum_is_not_restored(member: FakeInstance) -> None:
    member.stub_command("curl", 'until [ "$1" = -o ]; do shift; done; printf truncated >"$2"')
    run_command(member, agent.build_stop_command())
    run_command(member, RESTORE_COMMAND.replace(agent.OWN_DATA_SOURCE, f"{BUCKET_URL}snapshot.db {'0' * 64}"))
    assert "cannot restore snapshot.db: its sha256 is" in run_command(member, "")
    assert read_database(member) == "old"
    assert START_CALL not in member.list_unit_changes()
