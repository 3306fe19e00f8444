"""Test the protocol between the function and the agent, with the real code of both sides, without TLS."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance import agent
from etcd_resize.instance.agent_status import parse_status
from etcd_resize.model.instance_status import FAILED, INSTALLING, READY, UNREACHABLE
from playground.host.waiting import wait_until
from tests.support.fakes.builders.snapshots import build_snapshot
from tests.support.fakes.instance import IDENTITY, JOIN_COMMAND, FakeInstance, fetch_status
from tests.support.processes.addresses import find_free_port

pytestmark = pytest.mark.ci  # Most of these tests run the instance's shell programs.


def test_agent_reports_installation_state(instance: FakeInstance) -> None:
    assert fetch_status().state == INSTALLING
    (instance.folder / "state").write_text("failed: apt-get: Unable to locate package etcd-server\n")
    assert (fetch_status().state, fetch_status().last_message) == (
        FAILED,
        "apt-get: Unable to locate package etcd-server",
    )
    (instance.folder / "state").write_text("ready 3.6.17\n")
    assert (fetch_status().state, fetch_status().version, fetch_status().is_waiting_to_be_added) == (
        READY,
        "3.6.17",
        True,
    )


def test_instance_that_does_not_know_its_etcd_version_is_ready(instance: FakeInstance) -> None:
    (instance.folder / "state").write_text("ready \n")
    status = fetch_status()
    assert (status.state, status.version) == (READY, "")


def test_an_instance_is_not_ready_while_it_runs_the_user_s_scripts() -> None:
    status = parse_status("running scripts\netcd: \n")
    assert (status.state, status.not_ready_reason) == (
        INSTALLING,
        "is still running the scripts of BaseUserData",
    )


def test_agent_reports_etcd_exit_count_since_join(instance: FakeInstance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.set_unit_properties(NRestarts=7)  # etcd ended 7 times before its member was added
    assert (fetch_status().joined, fetch_status().exit_count) == (False, 0)
    (instance.data / "member/wal").mkdir(parents=True)
    assert (fetch_status().joined, fetch_status().exit_count) == (True, 0)
    instance.set_unit_properties(NRestarts=9)
    assert fetch_status().exit_count == 2
    instance.set_unit_properties(NRestarts=0)  # as after `systemctl restart`, and after a boot
    assert (fetch_status().joined, fetch_status().exit_count) == (True, 0)
    instance.set_unit_properties(NRestarts=3)
    assert fetch_status().exit_count == 3


def test_agent_with_stopped_etcd_reports_revision() -> None:
    output = parse_status(
        "ready 3.6.17\njoined 0\nresting 4711\netcd: cannot restore its data: no space left\nend\n"
    )
    assert (output.state, output.stopped, output.revision) == (READY, True, 4711)
    assert output.last_message.startswith("cannot restore")
    output = parse_status("ready 3.6.17\nresting 0\netcd: \nend\n")
    assert (output.stopped, output.revision) == (True, 0)
    assert not parse_status("ready 3.6.17\netcd: resting 5\nend\n").stopped


def test_agent_responds_after_power_loss_emptied_file(instance: FakeInstance) -> None:
    """A power loss can leave a new file empty. If the agent did not respond, its certificate would not be renewed."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "member.pem").write_text(
        "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
    )
    (instance.data / "member/wal").mkdir(parents=True)
    (instance.folder / "joined").touch()
    instance.set_unit_properties(NRestarts=7)
    assert (fetch_status().joined, fetch_status().exit_count, bool(fetch_status().certificate)) == (
        True,
        0,
        True,
    )


def test_added_member_starts_immediately_and_restarts_if_unresponsive(
    instance: FakeInstance,
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    log, restart = instance.folder.parent / "log", "restart --no-block etcd.service\n"
    instance.stub_command("journalctl", f"cat {log}")

    def count_restarts(*lines: str, later: str = "") -> int:
        """Send the start command, and return how often the agent restarts etcd.

        The line ``later`` is appended to etcd's log after the function has received the response.
        """
        log.write_text("\n".join(lines))
        instance.calls.write_text("")
        ended = instance.finished_connections
        agent.AgentClient().send_command(IDENTITY, agent.build_start_command())
        assert not later or instance.finished_connections == ended, "the function waits for it"
        log.write_text("\n".join([*lines, later]))
        wait_until(lambda: instance.finished_connections > ended, "the program has ended")
        return instance.calls.read_text().count(restart)

    received, ready = '"msg":"applied snapshot"', '"msg":"ready to serve client requests"'
    unequal = '"error":"member count is unequal"'
    assert count_restarts(unequal, later=received) == 2
    (instance.data / "member/wal").mkdir(parents=True)
    assert count_restarts(received, ready, unequal, later=received) == 1
    assert count_restarts(received, ready) == 0
    instance.stub_command("du", r"printf '99999999999\tdb\n'")
    assert count_restarts(unequal, later=received) == 0, "it would read more data than fits into memory"
    assert (instance.data / "member/wal").exists()


@pytest.mark.parametrize(("database_kib", "is_restarted"), [(1024, True), (1024**2, False)])
def test_added_member_gets_more_time_to_serve_if_its_restart_would_be_slow(
    instance: FakeInstance, database_kib: int, *, is_restarted: bool
) -> None:
    """The member begins to serve at the sixth time that the agent reads its log."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.data / "member/wal").mkdir(parents=True)
    polls = instance.folder.parent / "polls"
    instance.stub_command("du", rf"printf '{database_kib}\tdb\n'")
    instance.stub_command(
        "journalctl",
        f"echo >>{polls}; echo applied snapshot; [ $(wc -l <{polls}) -lt 6 ] || echo ready to serve",
    )
    instance.calls.write_text("")
    ended = instance.finished_connections
    agent.AgentClient().send_command(IDENTITY, agent.build_start_command())
    wait_until(lambda: instance.finished_connections > ended, "the program has ended")
    assert ("restart" in instance.calls.read_text()) == is_restarted


def test_start_command_records_the_data_of_an_etcd_that_it_has_interrupted(instance: FakeInstance) -> None:
    """The user etcd cannot write the record, and its etcd does not start with data that is not recorded."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    # etcd creates its log just before the restart reaches it.
    instance.stub_command("systemctl", f'[ "$1" != restart ] || mkdir -p {instance.data}/member/wal')
    instance.stub_command("journalctl", "echo applied snapshot")
    ended = instance.finished_connections
    agent.AgentClient().send_command(IDENTITY, agent.build_start_command())
    wait_until((instance.folder / "joined").exists, "the data is recorded", 10)
    wait_until(lambda: instance.finished_connections > ended, "the program has ended")


def test_incoming_data_is_synced_to_disk_continuously(instance: FakeInstance) -> None:
    """Otherwise, etcd flushes all data at the end, which blocks the writes of members that share the disk."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    written, part = instance.folder.parent / "written", instance.data / "member/snap/tmp123"
    instance.stub_command("sync", f'echo "$*" >>{written}')
    part.parent.mkdir(parents=True)
    part.touch()
    ended = instance.finished_connections
    agent.AgentClient().send_command(IDENTITY, agent.build_start_command())
    wait_until(lambda: written.exists() and written.read_text().count(f"-d {part}\n") > 1, "it is written")
    assert instance.finished_connections == ended
    instance.stub_command("journalctl", "echo ready to serve client requests")
    part.unlink()
    wait_until(lambda: instance.finished_connections > ended, "the program has ended")


def test_file_of_an_interrupted_transfer_is_not_synced(instance: FakeInstance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    written, part = instance.folder.parent / "written", instance.data / "member/snap/tmp123"
    instance.stub_command("sync", f'echo "$*" >>{written}')
    instance.stub_command("journalctl", "echo ready to serve client requests")
    part.parent.mkdir(parents=True)
    part.touch()
    os.utime(part, (0, 0))
    ended = instance.finished_connections
    agent.AgentClient().send_command(IDENTITY, agent.build_start_command())
    wait_until(lambda: instance.finished_connections > ended, "the program has ended")
    assert not written.exists()


def test_etcd_does_not_start_after_its_data_disappeared(instance: FakeInstance) -> None:
    """After an instance is stopped and started, a volume may be unmounted, or an instance store may be empty."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.stub_command("sleep", "true")

    def starts(order: str = "check") -> bool:
        command = ["sh", str(instance.folder / "data.sh"), order]
        return subprocess.run(command, env=instance.variables, check=False).returncode == 0

    (instance.folder / "join").touch()
    assert not starts()  # a power cut has emptied the file that names the cluster
    (instance.folder / "join").write_text(JOIN_COMMAND.format("new"))
    assert starts()  # it has never had any data
    (instance.data / "member/wal").mkdir(parents=True)
    assert starts("mark")
    assert starts()
    assert not fetch_status().data_lost
    (instance.data / "member").rename(instance.data.parent / "elsewhere")
    assert not starts()
    assert (fetch_status().data_lost, fetch_status().joined) == (True, False)
    (instance.data.parent / "elsewhere").rename(instance.data / "member")
    assert starts()
    # The member was removed, and joins again.
    agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    assert starts()


FATAL_ERROR = "error validating peerURLs: member count is unequal"
JSON_LOG_LINE = (
    f'{{"level":"fatal","msg":"discovery failed","error":"{FATAL_ERROR}","stacktrace":"a\\n\\tb"}}'
)
CONSOLE_LOG_LINE = (
    f'2026-12-20T09:07Z\tfatal\tetcdmain/etcd.go:183\tdiscovery failed\t{{"error": "{FATAL_ERROR}"}}'
)
"""The fatal log line as etcd writes it with ETCD_LOG_FORMAT=console."""


@pytest.mark.parametrize(
    ("log", "behind"),
    [
        (JSON_LOG_LINE, "Error: No such container: etcd-member"),
        (CONSOLE_LOG_LINE, "main.main\n\truntime/proc.go:290"),
    ],
)
def test_agent_reports_fatal_error_instead_of_later_output(
    instance: FakeInstance, log: str, behind: str
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.stub_command("journalctl", f"cat <<'END'\n{log}\n{behind}\nEND")
    assert fetch_status().last_message == FATAL_ERROR


STACK_TRACE = "goroutine 156 [running]:\n" + "main.main()\n\truntime/panic.go:859 +0x125\n" * 100
STARTUP_LOG = '{"level":"info","msg":"starting etcd server"}\n' * 80


@pytest.mark.parametrize(
    ("log", "words"),
    [
        (
            f"{JSON_LOG_LINE}\npanic: runtime error: index out of range\n{STACK_TRACE}",
            "panic: runtime error: index out of range",
        ),
        (f"fatal error: runtime: out of memory\n{STACK_TRACE}{STARTUP_LOG}", "fatal error: runtime: out of memory"),
        (f'{{"level":"panic","msg":"no WAL","error":"gone","stacktrace":"a"}}\npanic: no WAL\n{STACK_TRACE}', "gone"),
        (
            f'{JSON_LOG_LINE}\n{{"level":"info","msg":"ready to serve client requests"}}',
            "ready to serve client requests",
        ),
    ],
    ids=["runtime panic", "out of memory", "logged panic", "serves again"],
)  # fmt: skip
def test_crash_reason_is_found_despite_stack_trace_until_etcd_serves_again(
    instance: FakeInstance, log: str, words: str
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.stub_command("journalctl", f"tail -n \"$4\" <<'END'\n{log}\nEND")
    assert fetch_status().last_message == words


def test_installation_error_contains_no_secrets(instance: FakeInstance) -> None:
    output = r"one\nE: \033[1m\007https://me:secret1@mirror/x?X-Amz-Signature=secret2 Password: secret3"
    output += r" Token=secret4 \n\n"
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare.sh", "sh", "-c", f"printf '{output}'; exit 3")
    assert (fetch_status().state, fetch_status().last_message) == (
        FAILED,
        "E: [1mhttps://mirror/x Password:... Token=...",
    )
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare.sh", "sh", "-c", "printf %01000d 0; exit 3")
    assert fetch_status().last_message == "0" * 200


def test_unreachable_agent_is_reported_as_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent, "AGENT_PORT", find_free_port())
    assert fetch_status().state == UNREACHABLE


def test_join_command_starts_etcd_and_moves_old_data_aside(instance: FakeInstance) -> None:
    with pytest.raises(Retryable, match="etcd is not installed yet"):
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.data / "member/wal").mkdir(parents=True)
    with pytest.raises(Retryable, match="this instance already has data of etcd"):
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("new"))
    agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    assert (instance.folder / "join").read_text().startswith(JOIN_COMMAND.format("existing"))
    assert not (instance.data / "member").exists()
    assert Path(f"{instance.data}.left").is_dir()
    (instance.folder / "joined").write_text("0\n")  # it has joined, and its volume is not mounted now
    with pytest.raises(Retryable, match="this instance has lost its data of etcd"):
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("new"))
    changes = [call for call in instance.calls.read_text().splitlines() if not call.startswith("show ")]
    assert changes == ["stop etcd.service", "restart --no-block etcd.service"]
    wait_until(lambda: not list(instance.runtime_dir.glob("request.*")), "the requests are deleted")


@pytest.mark.parametrize(("created", "kept"), [("snap", "old"), ("wal", "new")])
def test_repeated_join_command_keeps_the_old_data_unless_etcd_has_become_a_member(
    instance: FakeInstance, created: str, kept: str
) -> None:
    """Regression test: the files of a mere attempt to join replaced the data that had been moved aside."""
    instance.mark_installed()
    for name, folder in (("old", "wal"), ("new", created)):
        (instance.data / "member" / folder).mkdir(parents=True)
        (instance.data / "member" / name).touch()
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
        assert not (instance.data / "member").exists()
    assert Path(f"{instance.data}.left", kept).exists()


def test_etcd_s_heap_is_limited_to_a_part_of_the_memory_unless_the_user_has_a_limit(
    instance: FakeInstance,
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    limit = (instance.folder / "join").read_text().removeprefix(JOIN_COMMAND.format("existing"))
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 1024
    assert limit == f"GOMEMLIMIT={memory * 7 // 10}KiB\n"
    instance.set_unit_properties(Environment="ETCD_NAME=etcd-1 GOMEMLIMIT=1GiB")
    agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    assert (instance.folder / "join").read_text() == JOIN_COMMAND.format("existing")


@pytest.mark.parametrize(
    "database", [b"", b"-" * 20_000, build_snapshot()[:4096], build_snapshot()[:4096] + b"\1" * 20_000]
)
def test_unreadable_database_is_reported_as_revision_0(instance: FakeInstance, database: bytes) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    file = instance.data / "member/snap/db"
    file.parent.mkdir(parents=True)
    file.write_bytes(database)
    os.utime(file, (0, 0))
    agent.AgentClient().send_command(IDENTITY, agent.build_stop_command())
    wait_until(lambda: fetch_status().stopped, "it rests")
    assert fetch_status().revision == 0


def test_recovering_instance_reports_stopped_only_after_failure(instance: FakeInstance) -> None:
    """If it reported that etcd is stopped, another member could bootstrap too, which would create two clusters."""
    go = instance.folder.parent / "go"
    restore = f"until [ -e {go} ]; do sleep 0.05; done; echo no space left; exit 1"
    instance.stub_command("etcdutl", f"case $* in version | *--help) exit ;; esac; {restore}")
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "revision").write_text("7\n")
    (instance.data / "member/snap").mkdir(parents=True)
    (instance.data / "member/snap/db").touch()
    assert (fetch_status().stopped, fetch_status().revision) == (True, 7)
    order = agent.build_join_command("etcd-1=http://127.0.0.1:2380", "new", restore="data - 5", token="t-1")
    agent.AgentClient().send_command(IDENTITY, order)
    try:
        assert (fetch_status().stopped, fetch_status().last_message) == (False, "is restoring data")
        agent.AgentClient().send_command(IDENTITY, order)
        with pytest.raises(Retryable, match="the last command is not complete yet"):
            agent.AgentClient().send_command(IDENTITY, order.replace("t-1", "t-2"))
    finally:
        go.touch()
    wait_until(lambda: fetch_status().stopped, "it rests again")
    assert (fetch_status().revision, fetch_status().last_message) == (7, "cannot restore data: no space left")


@pytest.mark.parametrize(
    "wrong", ["rm -rf /", "ETCD_INITIAL_CLUSTER=$(reboot)\nETCD_INITIAL_CLUSTER_STATE=new\n"]
)
def test_malformed_command_is_refused(instance: FakeInstance, wrong: str) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    with pytest.raises(Retryable, match=r"refused: the command (is unknown|does not say which cluster)"):
        agent.AgentClient().send_command(IDENTITY, wrong)
    assert not instance.calls.exists()


def test_crashed_check_does_not_count_as_passed(instance: FakeInstance) -> None:
    instance.mark_installed()
    (instance.folder / "check.sh").write_text("exit 2\n")
    with pytest.raises(Retryable, match="has failed with status 2"):
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))


def test_installation_fails_if_the_key_cannot_be_created(instance: FakeInstance) -> None:
    instance.add_settings(TLS="yes")
    (instance.folder / "member-key.pem").touch()
    instance.stub_command("openssl", "echo unknown curve >&2; exit 1")
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare.sh", "true")
    assert (fetch_status().state, fetch_status().last_message) == (FAILED, "unknown curve")


@pytest.mark.parametrize(
    ("tool", "script"), [("systemctl", '[ "$1" != stop ]'), ("sync", "[ ! -e join.stopped ]")]
)
def test_failed_stop_is_not_reported_and_can_be_repeated(
    instance: FakeInstance, tool: str, script: str
) -> None:
    """A recovery would start a second cluster beside an etcd that still runs, or that a power cut can start."""
    instance.mark_installed()
    (instance.folder / "join").write_text(JOIN_COMMAND.format("existing"))
    instance.stub_command(tool, script)
    agent.AgentClient().send_command(IDENTITY, agent.build_stop_command())
    wait_until(lambda: instance.finished_connections, "the command has ended")
    assert not fetch_status().stopped
    instance.stub_command(tool, "")
    agent.AgentClient().send_command(IDENTITY, agent.build_stop_command())
    wait_until(lambda: fetch_status().stopped, "etcd is stopped")


def test_etcd_does_not_start_after_the_files_of_its_log_were_deleted(instance: FakeInstance) -> None:
    """The first member would otherwise start a cluster of its own, beside the one that it has left."""
    instance.stub_command("sleep", "true")
    for name in (
        "wal/0.wal",
        "wal/0.tmp",
        "snap/db",
    ):  # etcd allocates its next log file in advance, as 0.tmp.
        (instance.data / "member" / name).parent.mkdir(parents=True, exist_ok=True)
        (instance.data / "member" / name).touch()
    instance.run("sh", "./data.sh", "check")
    (instance.data / "member/wal/0.wal").unlink()
    with pytest.raises(subprocess.CalledProcessError) as failure:
        instance.run("sh", "./data.sh", "check")
    assert "the files of its write-ahead log are missing" in failure.value.stdout
