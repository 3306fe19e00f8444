"""Test the protocol between the function and the agent, with the real code of both sides and OpenSSL."""

from __future__ import annotations

import os
import socketserver
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.errors import Retryable
from etcd_resize.instance import agent, on_instance
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FAILED, INSTALLING, READY, UNREACHABLE, InstanceStatus
from playground.host.waiting import wait_until
from tests.support.addresses import find_free_port
from tests.support.fake_stack import get_instance_public_key
from tests.support.snapshots import build_snapshot

AGENT_SCRIPT = Path(on_instance.__file__).parent / "talk.sh"
NOW = time.time()
IDENTITY = Identity("etcd", "etcd-1", "127.0.0.1")
JOIN_COMMAND = "ETCD_INITIAL_CLUSTER=etcd-1=http://127.0.0.1:2380\nETCD_INITIAL_CLUSTER_STATE={}\n"


class FakeInstance:
    """A directory with the agent's scripts and stubs for system commands.

    The file ``calls`` records the arguments of each call of systemctl.
    """

    finished_connections = 0
    """The number of connections that the agent has finished handling."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.data, self.calls = folder / "etc", folder / "data", folder / "calls"
        for created in (self.folder, self.data, folder / "bin"):
            created.mkdir()
        for name in ("talk", "data", "restore"):
            (self.folder / f"{name}.sh").write_text(AGENT_SCRIPT.with_name(f"{name}.sh").read_text())
        user = f"{os.getuid()}:{os.getgid()}"
        (self.folder / "settings").write_text(f"UNIT=etcd.service\nDATA={self.data}\nOWNER={user}\n")
        self.stub_command("systemctl", f'echo "$*" >>{self.calls}')
        self.stub_command("journalctl", "echo error validating peerURLs: member count is unequal")
        self.variables = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}

    def stub_command(self, name: str, script: str) -> None:
        path = self.folder.parent / "bin" / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def run(self, *command: str, stdin: str = "") -> str:
        process = subprocess.run(
            command, cwd=self.folder, input=stdin, capture_output=True, text=True, check=True
        )
        return process.stdout


@contextmanager
def serve_agent(instance: FakeInstance, port: int) -> Iterator[None]:
    """Run the agent once for each connection, as systemd does with ``Accept=yes``."""

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            command = ["sh", str(instance.folder / "talk.sh")]
            subprocess.run(
                command, stdin=self.request, stdout=self.request, env=instance.variables, check=False
            )
            instance.finished_connections += 1

    with socketserver.ThreadingTCPServer(("127.0.0.1", port), Connection) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def instance(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeInstance]:
    instance, port = FakeInstance(tmp_path), find_free_port()
    monkeypatch.setattr(agent, "AGENT_PORT", port)
    with serve_agent(instance, port):
        yield instance


def fetch_status() -> InstanceStatus:
    return agent.AgentClient().get_statuses([IDENTITY])[IDENTITY]


def test_agent_reports_installation_state(instance: FakeInstance) -> None:
    assert fetch_status().state == INSTALLING
    (instance.folder / "state").write_text("failed: apt-get: Unable to locate package etcd-server\n")
    assert fetch_status() == InstanceStatus(
        FAILED, last_message="apt-get: Unable to locate package etcd-server"
    )
    (instance.folder / "state").write_text("ready 3.6.17\n")
    assert (fetch_status().state, fetch_status().version, fetch_status().is_waiting_to_be_added) == (
        READY,
        "3.6.17",
        True,
    )


def test_an_instance_is_not_ready_while_it_runs_the_user_s_scripts() -> None:
    status = agent.parse_status("running scripts\netcd: \n")
    assert (status.state, status.not_ready_reason) == (
        INSTALLING,
        "is still running the scripts of BaseUserData",
    )


def test_agent_reports_etcd_exit_count_since_join(instance: FakeInstance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.stub_command("systemctl", "echo 7")  # etcd ended 7 times before its member was added
    assert (fetch_status().joined, fetch_status().exit_count) == (False, 0)
    (instance.data / "member/wal").mkdir(parents=True)
    assert (fetch_status().joined, fetch_status().exit_count) == (True, 0)
    instance.stub_command("systemctl", "echo 9")
    assert fetch_status().exit_count == 2
    instance.stub_command("systemctl", "echo 0")  # as after `systemctl restart`, and after a boot
    assert (fetch_status().joined, fetch_status().exit_count) == (True, 0)
    instance.stub_command("systemctl", "echo 3")
    assert fetch_status().exit_count == 3


def test_an_instance_of_release_0_4_whose_etcd_was_restarted_has_joined() -> None:
    status = agent.parse_status("ready 3.6.17\njoined -7\netcd: \n")
    assert (status.joined, status.exit_count) == (True, 0)


def test_agent_with_stopped_etcd_reports_revision() -> None:
    output = agent.parse_status(
        "ready 3.6.17\njoined 0\nresting 4711\netcd: cannot restore its data: no space left\n"
    )
    assert (output.state, output.stopped, output.revision) == (READY, True, 4711)
    assert output.last_message.startswith("cannot restore")
    output = agent.parse_status("ready 3.6.17\nresting 0\netcd: \n")
    assert (output.stopped, output.revision) == (True, 0)
    assert not agent.parse_status("ready 3.6.17\netcd: resting 5\n").stopped


def test_agent_responds_after_power_loss_emptied_file(instance: FakeInstance) -> None:
    """A power loss can leave a new file empty. If the agent did not respond, its certificate would not be renewed."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "member.pem").write_text(
        "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
    )
    (instance.data / "member/wal").mkdir(parents=True)
    (instance.folder / "joined").touch()
    instance.stub_command("systemctl", "echo 7")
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
    (instance.folder / "prepare").write_text(AGENT_SCRIPT.with_name("prepare.sh").read_text())
    output = r"one\nE: \033[1m\007https://me:secret1@mirror/x?X-Amz-Signature=secret2 Password: secret3"
    output += r" Token=secret4 \n\n"
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare", "sh", "-c", f"printf '{output}'; exit 3")
    assert fetch_status() == InstanceStatus(
        FAILED, last_message="E: [1mhttps://mirror/x Password:... Token=..."
    )
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare", "sh", "-c", "printf %01000d 0; exit 3")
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
    assert not list(instance.folder.glob("order.*"))


def test_etcd_s_heap_is_limited_to_a_part_of_the_memory_unless_the_user_has_a_limit(
    instance: FakeInstance,
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing"))
    limit = (instance.folder / "join").read_text().removeprefix(JOIN_COMMAND.format("existing"))
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 1024
    assert limit == f"GOMEMLIMIT={memory * 7 // 10}KiB\n"
    instance.stub_command("systemctl", "echo Environment=ETCD_NAME=etcd-1 GOMEMLIMIT=1GiB")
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
    assert (fetch_status().stopped, fetch_status().last_message) == (False, "is restoring data")
    agent.AgentClient().send_command(IDENTITY, order)
    with pytest.raises(Retryable, match="the last order is not complete yet"):
        agent.AgentClient().send_command(IDENTITY, order.replace("t-1", "t-2"))
    go.touch()
    wait_until(lambda: fetch_status().stopped, "it rests again")
    assert (fetch_status().revision, fetch_status().last_message) == (7, "cannot restore data: no space left")


@pytest.mark.parametrize(
    "wrong", ["rm -rf /", "ETCD_INITIAL_CLUSTER=$(reboot)\nETCD_INITIAL_CLUSTER_STATE=new\n"]
)
def test_malformed_command_is_refused(instance: FakeInstance, wrong: str) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    with pytest.raises(Retryable, match="refused: the order does not say which cluster"):
        agent.AgentClient().send_command(IDENTITY, wrong)
    assert not instance.calls.exists()


def test_tls_command_requires_certificate_for_instance_key(instance: FakeInstance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    authority, other = pki.create_ca("etcd", NOW), pki.create_ca("etcd", NOW)
    (instance.folder / "ca.pem").write_text(authority.certificate)
    instance.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "member-key.pem")
    assert fetch_status().public_key == instance.run("openssl", "pkey", "-in", "member-key.pem", "-pubout")
    revoked = pki.build_crl(authority, {}, NOW)
    for signer, refusal in ((other, "the certificate is not for this instance"), (authority, "")):
        order = (
            JOIN_COMMAND.format("existing")
            + pki.issue_member_certificate(signer, IDENTITY, fetch_status().public_key, NOW).certificate
            + revoked
        )
        if refusal:
            with pytest.raises(Retryable, match=refusal):
                agent.AgentClient().send_command(IDENTITY, order)
        else:
            agent.AgentClient().send_command(IDENTITY, order)
    strangers = pki.issue_member_certificate(authority, IDENTITY, get_instance_public_key(), NOW).certificate
    with pytest.raises(Retryable, match="the certificate is not for this instance"):
        agent.AgentClient().send_command(IDENTITY, JOIN_COMMAND.format("existing") + strangers + revoked)
    assert instance.calls.read_text().count("restart") == 1


@pytest.fixture
def member(instance: FakeInstance) -> pki.CaKeyPair:
    """Make the instance join a TLS cluster, and return the cluster's certificate authority."""
    authority = pki.create_ca("etcd", NOW)
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "ca.pem").write_text(authority.certificate)
    instance.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "member-key.pem")
    signed = pki.issue_member_certificate(authority, IDENTITY, fetch_status().public_key, NOW)
    agent.AgentClient().send_command(
        IDENTITY, JOIN_COMMAND.format("existing") + signed.certificate + pki.build_crl(authority, {}, NOW)
    )
    (instance.data / "member/wal").mkdir(parents=True)
    return authority


def test_renewed_certificate_is_installed_without_restarting_etcd(
    instance: FakeInstance, member: pki.CaKeyPair
) -> None:
    files = {path.name: path.read_bytes() for path in instance.folder.iterdir()}
    calls = instance.calls.read_text().count("restart")
    renewed = pki.issue_member_certificate(member, IDENTITY, fetch_status().public_key, NOW + 60).certificate
    assert fetch_status().certificate != renewed
    agent.AgentClient().send_command(IDENTITY, renewed + pki.build_crl(member, {"abc": 7.0}, NOW))
    assert fetch_status().certificate == renewed
    now = {path.name: path.read_bytes() for path in instance.folder.iterdir()}
    assert {name for name in now if now[name] != files.get(name)} == {"member.pem", "revoked.crl", "joined"}
    assert instance.calls.read_text().count("restart") == calls
    assert (instance.data / "member/wal").exists()


def test_certificate_or_crl_from_foreign_authority_is_refused(
    instance: FakeInstance, member: pki.CaKeyPair
) -> None:
    stranger, key = pki.create_ca("etcd", NOW), fetch_status().public_key
    before = (instance.folder / "member.pem").read_bytes(), (instance.folder / "revoked.crl").read_bytes()
    renewed, none = (
        pki.issue_member_certificate(member, IDENTITY, key, NOW).certificate,
        pki.build_crl(member, {}, NOW),
    )
    forged = pki.issue_member_certificate(stranger, IDENTITY, key, NOW).certificate
    another = pki.issue_member_certificate(member, IDENTITY, get_instance_public_key(), NOW).certificate
    for invalid in (
        forged + none,
        another + none,
        renewed + pki.build_crl(stranger, {"abc": 7.0}, NOW),
        none,
        renewed,
    ):
        with pytest.raises(
            Retryable, match=r"refused: the (order has no revocation list|certificate is not for)"
        ):
            agent.AgentClient().send_command(IDENTITY, invalid)
    now = (instance.folder / "member.pem").read_bytes(), (instance.folder / "revoked.crl").read_bytes()
    assert now == before


def test_crl_is_stored_as_der(instance: FakeInstance, member: pki.CaKeyPair) -> None:
    """From 3.6 on, etcd cannot read a CRL in PEM format, and would refuse every connection."""
    agent.AgentClient().send_command(
        IDENTITY, fetch_status().certificate + pki.build_crl(member, {"a": 7.0}, NOW)
    )
    assert len(x509.load_der_x509_crl((instance.folder / "revoked.crl").read_bytes())) == 1


def test_older_crl_does_not_replace_newer_one(instance: FakeInstance, member: pki.CaKeyPair) -> None:
    own = fetch_status().certificate
    candidate, pair = (pki.build_crl(member, revoked, NOW) for revoked in ({"a": 7.0}, {"a": 7.0, "b": 8.0}))
    agent.AgentClient().send_command(IDENTITY, own + candidate)
    agent.AgentClient().send_command(IDENTITY, own + pair)
    newest = (instance.folder / "revoked.crl").read_bytes()
    for older in (candidate, pki.build_crl(member, {}, NOW)):
        agent.AgentClient().send_command(IDENTITY, own + older)
        assert (instance.folder / "revoked.crl").read_bytes() == newest


def test_new_authorities_need_voucher_from_trusted_authority_and_restart_etcd(
    instance: FakeInstance, member: pki.CaKeyPair
) -> None:
    new, stranger = (pki.create_ca("etcd", NOW, number) for number in (2, 3))
    own, none = fetch_status().certificate, pki.build_crl(member, {}, NOW)

    def build_rotation_command(by: pki.CaKeyPair, authorities: str, called: str = "") -> str:
        voucher = pki.sign_ca_bundle(by, called or authorities, NOW).replace("CERTIFICATE", "VOUCHER")
        return own + none + authorities.replace("CERTIFICATE", "AUTHORITY") + voucher

    pair = member.certificate + new.certificate
    assert fetch_status().authorities == member.certificate
    for forged in (
        build_rotation_command(stranger, pair),
        build_rotation_command(member, member.certificate + stranger.certificate, pair),
        own + none + pair.replace("CERTIFICATE", "AUTHORITY"),
    ):
        with pytest.raises(Retryable, match="the new certificate authorities are not confirmed"):
            agent.AgentClient().send_command(IDENTITY, forged)
    assert fetch_status().authorities == member.certificate
    agent.AgentClient().send_command(IDENTITY, build_rotation_command(member, pair))
    assert fetch_status().authorities == pair
    assert instance.calls.read_text().splitlines()[-1].startswith("show ")
    assert "\nrestart etcd.service\n" in instance.calls.read_text()
    assert (instance.folder / "join").read_text().startswith(JOIN_COMMAND.format("existing"))

    own = pki.issue_member_certificate(new, IDENTITY, fetch_status().public_key, NOW).certificate
    none = pki.build_crl(new, {}, NOW)
    agent.AgentClient().send_command(IDENTITY, build_rotation_command(new, new.certificate))
    assert fetch_status().authorities == new.certificate
    # The member no longer trusts the old CA.
    with pytest.raises(Retryable, match="refused"):
        agent.AgentClient().send_command(IDENTITY, build_rotation_command(member, pair))
