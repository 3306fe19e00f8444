"""The function and an instance talk to each other. The tests run the real programs of both, and OpenSSL."""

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
from etcd_resize.model.specs import FAILED, INSTALLING, READY, SILENT, InstanceStatus
from playground.host.waiting import wait_until
from tests.support.addresses import free_port
from tests.support.fake_stack import public_key
from tests.support.snapshots import snapshot

PROGRAM = Path(on_instance.__file__).parent / "talk.sh"
NOW = time.time()
ONE = Identity("etcd", "etcd-1", "127.0.0.1")
ORDER = "ETCD_INITIAL_CLUSTER=etcd-1=http://127.0.0.1:2380\nETCD_INITIAL_CLUSTER_STATE={}\n"


class Instance:
    """A folder with the instance's programs, and stand-ins for its commands. ``calls``: how systemctl was called."""

    ended = 0
    """How many connections the program has dealt with."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.data, self.calls = folder / "etc", folder / "data", folder / "calls"
        for created in (self.folder, self.data, folder / "bin"):
            created.mkdir()
        for name in ("talk", "data", "restore"):
            (self.folder / f"{name}.sh").write_text(PROGRAM.with_name(f"{name}.sh").read_text())
        user = f"{os.getuid()}:{os.getgid()}"
        (self.folder / "settings").write_text(f"UNIT=etcd.service\nDATA={self.data}\nOWNER={user}\n")
        self.command("systemctl", f'echo "$*" >>{self.calls}')
        self.command("journalctl", "echo error validating peerURLs: member count is unequal")
        self.variables = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}

    def command(self, name: str, does: str) -> None:
        path = self.folder.parent / "bin" / name
        path.write_text(f"#!/bin/sh\n{does}\n")
        path.chmod(0o755)

    def run(self, *command: str, given: str = "") -> str:
        process = subprocess.run(
            command, cwd=self.folder, input=given, capture_output=True, text=True, check=True
        )
        return process.stdout


@contextmanager
def listening(instance: Instance, port: int) -> Iterator[None]:
    """Run the program once for each connection, as systemd does with ``Accept=yes``."""

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            command = ["sh", str(instance.folder / "talk.sh")]
            subprocess.run(
                command, stdin=self.request, stdout=self.request, env=instance.variables, check=False
            )
            instance.ended += 1

    with socketserver.ThreadingTCPServer(("127.0.0.1", port), Connection) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def instance(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Instance]:
    instance, port = Instance(tmp_path), free_port()
    monkeypatch.setattr(agent, "PORT", port)
    with listening(instance, port):
        yield instance


def said() -> InstanceStatus:
    return agent.Agent().ask([ONE])[ONE]


def test_an_instance_says_how_it_is(instance: Instance) -> None:
    assert said().state == INSTALLING
    (instance.folder / "state").write_text("failed: apt-get: Unable to locate package etcd-server\n")
    assert said() == InstanceStatus(FAILED, words="apt-get: Unable to locate package etcd-server")
    (instance.folder / "state").write_text("ready 3.6.17\n")
    assert (said().state, said().version, said().waits_to_be_added) == (READY, "3.6.17", True)


def test_an_instance_is_not_ready_while_it_runs_the_user_s_scripts() -> None:
    status = agent.read("running scripts\netcd: \n")
    assert (status.state, status.waits) == (INSTALLING, "is still running the scripts of BaseUserData")


def test_it_says_how_often_its_etcd_has_ended_since_it_joined(instance: Instance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.command("systemctl", "echo 7")  # etcd ended 7 times before its member was added
    assert (said().joined, said().ends) == (False, 0)
    (instance.data / "member/wal").mkdir(parents=True)
    assert (said().joined, said().ends) == (True, 0)
    instance.command("systemctl", "echo 9")
    assert said().ends == 2
    instance.command("systemctl", "echo 0")  # as after `systemctl restart`, and after a boot
    assert (said().joined, said().ends) == (True, 0)
    instance.command("systemctl", "echo 3")
    assert said().ends == 3


def test_an_instance_of_release_0_4_whose_etcd_was_restarted_has_joined() -> None:
    status = agent.read("ready 3.6.17\njoined -7\netcd: \n")
    assert (status.joined, status.ends) == (True, 0)


def test_an_instance_that_rests_says_the_revision_of_its_data() -> None:
    output = agent.read(
        "ready 3.6.17\njoined 0\nresting 4711\netcd: cannot restore its data: no space left\n"
    )
    assert (output.state, output.resting, output.revision) == (READY, True, 4711)
    assert output.words.startswith("cannot restore")
    output = agent.read("ready 3.6.17\nresting 0\n")
    assert (output.resting, output.revision) == (True, 0)
    assert not agent.read("ready 3.6.17\netcd: resting 5\n").resting


def test_a_power_cut_that_emptied_a_file_does_not_silence_the_instance(instance: Instance) -> None:
    """After it, a new file can be empty. If the instance gave no answer, its certificate would not be renewed."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "member.pem").write_text(
        "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
    )
    (instance.data / "member/wal").mkdir(parents=True)
    (instance.folder / "joined").touch()
    instance.command("systemctl", "echo 7")
    assert (said().joined, said().ends, bool(said().certificate)) == (True, 0, True)


def test_an_etcd_that_was_added_starts_at_once_and_once_more_if_it_does_not_answer(
    instance: Instance,
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    log, restart = instance.folder.parent / "log", "restart --no-block etcd.service\n"
    instance.command("journalctl", f"cat {log}")

    def restarts(*lines: str, later: str = "") -> int:
        """How often etcd is restarted. When the function has its answer, the line ``later`` comes into its log."""
        log.write_text("\n".join(lines))
        instance.calls.write_text("")
        ended = instance.ended
        agent.Agent().order(ONE, agent.to_start())
        assert not later or instance.ended == ended, "the function waits for it"
        log.write_text("\n".join([*lines, later]))
        wait_until(lambda: instance.ended > ended, "the program has ended")
        return instance.calls.read_text().count(restart)

    received, ready = '"msg":"applied snapshot"', '"msg":"ready to serve client requests"'
    unequal = '"error":"member count is unequal"'
    assert restarts(unequal, later=received) == 2
    (instance.data / "member/wal").mkdir(parents=True)
    assert restarts(received, ready, unequal, later=received) == 1
    assert restarts(received, ready) == 0
    instance.command("du", r"printf '99999999999\tdb\n'")
    assert restarts(unequal, later=received) == 0, "it would read more data than fits into memory"
    assert (instance.data / "member/wal").exists()


def test_data_is_written_to_the_disk_while_it_arrives(instance: Instance) -> None:
    """Otherwise, etcd writes all of it at the end, and the members that share the disk cannot write meanwhile."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    written, part = instance.folder.parent / "written", instance.data / "member/snap/tmp123"
    instance.command("sync", f'echo "$*" >>{written}')
    part.parent.mkdir(parents=True)
    part.touch()
    ended = instance.ended
    agent.Agent().order(ONE, agent.to_start())
    wait_until(lambda: written.exists() and written.read_text().count(f"-d {part}\n") > 1, "it is written")
    assert instance.ended == ended
    instance.command("journalctl", "echo ready to serve client requests")
    part.unlink()
    wait_until(lambda: instance.ended > ended, "the program has ended")


def test_etcd_does_not_start_without_the_data_that_it_had(instance: Instance) -> None:
    """After a stop and a start, a volume may not be mounted, or an instance store is empty."""
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.command("sleep", "true")

    def starts(order: str = "check") -> bool:
        command = ["sh", str(instance.folder / "data.sh"), order]
        return subprocess.run(command, env=instance.variables, check=False).returncode == 0

    (instance.folder / "join").touch()
    assert not starts()  # a power cut has emptied the file that names the cluster
    (instance.folder / "join").write_text(ORDER.format("new"))
    assert starts()  # it has never had any data
    (instance.data / "member/wal").mkdir(parents=True)
    assert starts("mark")
    assert starts()
    assert not said().gone
    (instance.data / "member").rename(instance.data.parent / "elsewhere")
    assert not starts()
    assert (said().gone, said().joined) == (True, False)
    (instance.data.parent / "elsewhere").rename(instance.data / "member")
    assert starts()
    agent.Agent().order(ONE, ORDER.format("existing"))  # its member was removed, and joins again
    assert starts()


REASON = "error validating peerURLs: member count is unequal"
AS_JSON = f'{{"level":"fatal","msg":"discovery failed","error":"{REASON}","stacktrace":"a\\n\\tb"}}'
ON_A_CONSOLE = f'2026-12-20T09:07Z\tfatal\tetcdmain/etcd.go:183\tdiscovery failed\t{{"error": "{REASON}"}}'
"""The same line with ETCD_LOG_FORMAT=console."""


@pytest.mark.parametrize(
    ("log", "behind"),
    [(AS_JSON, "Error: No such container: etcd-member"), (ON_A_CONSOLE, "main.main\n\truntime/proc.go:290")],
)
def test_it_says_why_its_etcd_ended_and_not_what_was_written_behind_it(
    instance: Instance, log: str, behind: str
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.command("journalctl", f"cat <<'END'\n{log}\n{behind}\nEND")
    assert said().words == REASON


TRACE = "goroutine 156 [running]:\n" + "main.main()\n\truntime/panic.go:859 +0x125\n" * 100
STARTING = '{"level":"info","msg":"starting etcd server"}\n' * 80


@pytest.mark.parametrize(
    ("log", "words"),
    [
        (f"{AS_JSON}\npanic: runtime error: index out of range\n{TRACE}", "panic: runtime error: index out of range"),
        (f"fatal error: runtime: out of memory\n{TRACE}{STARTING}", "fatal error: runtime: out of memory"),
        (f'{{"level":"panic","msg":"no WAL","error":"gone","stacktrace":"a"}}\npanic: no WAL\n{TRACE}', "gone"),
        (f'{AS_JSON}\n{{"level":"info","msg":"ready to serve client requests"}}', "ready to serve client requests"),
    ],
    ids=["runtime panic", "out of memory", "logged panic", "serves again"],
)  # fmt: skip
def test_the_reason_is_found_behind_a_stack_trace_until_etcd_serves_again(
    instance: Instance, log: str, words: str
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    instance.command("journalctl", f"tail -n \"$4\" <<'END'\n{log}\nEND")
    assert said().words == words


def test_the_last_words_of_an_instance_that_cannot_install_etcd_have_no_secret(instance: Instance) -> None:
    (instance.folder / "prepare").write_text(PROGRAM.with_name("prepare.sh").read_text())
    output = r"one\nE: \033[1m\007https://me:secret1@mirror/x?X-Amz-Signature=secret2 Password: secret3"
    output += r" Token=secret4 \n\n"
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare", "sh", "-c", f"printf '{output}'; exit 3")
    assert said() == InstanceStatus(FAILED, words="E: [1mhttps://mirror/x Password:... Token=...")
    with pytest.raises(subprocess.CalledProcessError):
        instance.run("sh", "./prepare", "sh", "-c", "printf %01000d 0; exit 3")
    assert said().words == "0" * 200


def test_nobody_there_is_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent, "PORT", free_port())
    assert said().state == SILENT


def test_an_order_starts_etcd_and_moves_old_data_aside(instance: Instance) -> None:
    with pytest.raises(Retryable, match="etcd is not installed yet"):
        agent.Agent().order(ONE, ORDER.format("existing"))
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.data / "member/wal").mkdir(parents=True)
    with pytest.raises(Retryable, match="this instance already has data of etcd"):
        agent.Agent().order(ONE, ORDER.format("new"))
    agent.Agent().order(ONE, ORDER.format("existing"))
    assert (instance.folder / "join").read_text().startswith(ORDER.format("existing"))
    assert not (instance.data / "member").exists()
    assert Path(f"{instance.data}.left").is_dir()
    (instance.folder / "joined").write_text("0\n")  # it has joined, and its volume is not mounted now
    with pytest.raises(Retryable, match="this instance has lost its data of etcd"):
        agent.Agent().order(ONE, ORDER.format("new"))
    changes = [call for call in instance.calls.read_text().splitlines() if not call.startswith("show ")]
    assert changes == ["stop etcd.service", "restart --no-block etcd.service"]
    assert not list(instance.folder.glob("order.*"))


def test_etcd_s_heap_is_limited_to_a_part_of_the_memory_unless_the_user_has_a_limit(
    instance: Instance,
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    agent.Agent().order(ONE, ORDER.format("existing"))
    limit = (instance.folder / "join").read_text().removeprefix(ORDER.format("existing"))
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 1024
    assert limit == f"GOMEMLIMIT={memory * 7 // 10}KiB\n"
    instance.command("systemctl", "echo Environment=ETCD_NAME=etcd-1 GOMEMLIMIT=1GiB")
    agent.Agent().order(ONE, ORDER.format("existing"))
    assert (instance.folder / "join").read_text() == ORDER.format("existing")


@pytest.mark.parametrize(
    "database", [b"", b"-" * 20_000, snapshot()[:4096], snapshot()[:4096] + b"\1" * 20_000]
)
def test_an_instance_whose_database_cannot_be_read_rests_at_revision_0(
    instance: Instance, database: bytes
) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    file = instance.data / "member/snap/db"
    file.parent.mkdir(parents=True)
    file.write_bytes(database)
    os.utime(file, (0, 0))
    agent.Agent().order(ONE, agent.to_rest())
    wait_until(lambda: said().resting, "it rests")
    assert said().revision == 0


def test_an_instance_that_begins_anew_does_not_rest_until_it_has_failed(instance: Instance) -> None:
    """If it said so, another member could begin, and there would be two clusters."""
    go = instance.folder.parent / "go"
    restore = f"until [ -e {go} ]; do sleep 0.05; done; echo no space left; exit 1"
    instance.command("etcdutl", f"case $* in version | *--help) exit ;; esac; {restore}")
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "revision").write_text("7\n")
    (instance.data / "member/snap").mkdir(parents=True)
    (instance.data / "member/snap/db").touch()
    assert (said().resting, said().revision) == (True, 7)
    order = agent.to_join("etcd-1=http://127.0.0.1:2380", "new", restore="data - 5", token="t-1")
    agent.Agent().order(ONE, order)
    assert (said().resting, said().words) == (False, "is restoring data")
    agent.Agent().order(ONE, order)
    with pytest.raises(Retryable, match="the last order is not complete yet"):
        agent.Agent().order(ONE, order.replace("t-1", "t-2"))
    go.touch()
    wait_until(lambda: said().resting, "it rests again")
    assert (said().revision, said().words) == (7, "cannot restore data: no space left")


@pytest.mark.parametrize(
    "wrong", ["rm -rf /", "ETCD_INITIAL_CLUSTER=$(reboot)\nETCD_INITIAL_CLUSTER_STATE=new\n"]
)
def test_what_is_no_order_is_refused(instance: Instance, wrong: str) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    with pytest.raises(Retryable, match="refused: the order does not say which cluster"):
        agent.Agent().order(ONE, wrong)
    assert not instance.calls.exists()


def test_with_tls_only_a_certificate_for_its_own_key_is_an_order(instance: Instance) -> None:
    (instance.folder / "state").write_text("ready 3.6.17\n")
    authority, other = pki.new_authority("etcd", NOW), pki.new_authority("etcd", NOW)
    (instance.folder / "ca.pem").write_text(authority.certificate)
    instance.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "member-key.pem")
    assert said().key == instance.run("openssl", "pkey", "-in", "member-key.pem", "-pubout")
    revoked = pki.revocation(authority, {}, NOW)
    for signer, refusal in ((other, "the certificate is not for this instance"), (authority, "")):
        order = ORDER.format("existing") + pki.for_member(signer, ONE, said().key, NOW).certificate + revoked
        if refusal:
            with pytest.raises(Retryable, match=refusal):
                agent.Agent().order(ONE, order)
        else:
            agent.Agent().order(ONE, order)
    strangers = pki.for_member(authority, ONE, public_key(), NOW).certificate
    with pytest.raises(Retryable, match="the certificate is not for this instance"):
        agent.Agent().order(ONE, ORDER.format("existing") + strangers + revoked)
    assert instance.calls.read_text().count("restart") == 1


@pytest.fixture
def member(instance: Instance) -> pki.Authority:
    """Let the instance join a cluster with TLS. Returns the cluster's authority."""
    authority = pki.new_authority("etcd", NOW)
    (instance.folder / "state").write_text("ready 3.6.17\n")
    (instance.folder / "ca.pem").write_text(authority.certificate)
    instance.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "member-key.pem")
    signed = pki.for_member(authority, ONE, said().key, NOW)
    agent.Agent().order(
        ONE, ORDER.format("existing") + signed.certificate + pki.revocation(authority, {}, NOW)
    )
    (instance.data / "member/wal").mkdir(parents=True)
    return authority


def test_a_member_takes_renewed_certificates_and_its_etcd_is_left_alone(
    instance: Instance, member: pki.Authority
) -> None:
    files = {path.name: path.read_bytes() for path in instance.folder.iterdir()}
    calls = instance.calls.read_text().count("restart")
    renewed = pki.for_member(member, ONE, said().key, NOW + 60).certificate
    assert said().certificate != renewed
    agent.Agent().order(ONE, renewed + pki.revocation(member, {"abc": 7.0}, NOW))
    assert said().certificate == renewed
    now = {path.name: path.read_bytes() for path in instance.folder.iterdir()}
    assert {name for name in now if now[name] != files.get(name)} == {"member.pem", "revoked.crl", "joined"}
    assert instance.calls.read_text().count("restart") == calls
    assert (instance.data / "member/wal").exists()


def test_a_member_takes_no_certificate_and_no_list_that_its_authority_has_not_signed(
    instance: Instance, member: pki.Authority
) -> None:
    stranger, key = pki.new_authority("etcd", NOW), said().key
    before = (instance.folder / "member.pem").read_bytes(), (instance.folder / "revoked.crl").read_bytes()
    renewed, none = pki.for_member(member, ONE, key, NOW).certificate, pki.revocation(member, {}, NOW)
    forged = pki.for_member(stranger, ONE, key, NOW).certificate
    another = pki.for_member(member, ONE, public_key(), NOW).certificate
    for invalid in (
        forged + none,
        another + none,
        renewed + pki.revocation(stranger, {"abc": 7.0}, NOW),
        none,
        renewed,
    ):
        with pytest.raises(
            Retryable, match=r"refused: the (order has no revocation list|certificate is not for)"
        ):
            agent.Agent().order(ONE, invalid)
    now = (instance.folder / "member.pem").read_bytes(), (instance.folder / "revoked.crl").read_bytes()
    assert now == before


def test_etcd_reads_the_list_of_the_revoked_as_der(instance: Instance, member: pki.Authority) -> None:
    """From 3.6 on, etcd reads no PEM there, and would refuse every connection."""
    agent.Agent().order(ONE, said().certificate + pki.revocation(member, {"a": 7.0}, NOW))
    assert len(x509.load_der_x509_crl((instance.folder / "revoked.crl").read_bytes())) == 1


def test_nobody_puts_an_older_list_of_the_revoked_back(instance: Instance, member: pki.Authority) -> None:
    own = said().certificate
    candidate, pair = (pki.revocation(member, revoked, NOW) for revoked in ({"a": 7.0}, {"a": 7.0, "b": 8.0}))
    agent.Agent().order(ONE, own + candidate)
    agent.Agent().order(ONE, own + pair)
    newest = (instance.folder / "revoked.crl").read_bytes()
    for older in (candidate, pki.revocation(member, {}, NOW)):
        agent.Agent().order(ONE, own + older)
        assert (instance.folder / "revoked.crl").read_bytes() == newest


def test_a_member_takes_other_authorities_only_if_one_that_it_trusts_vouches_for_them_and_then_restarts(
    instance: Instance, member: pki.Authority
) -> None:
    new, stranger = (pki.new_authority("etcd", NOW, number) for number in (2, 3))
    own, none = said().certificate, pki.revocation(member, {}, NOW)

    def vouched(by: pki.Authority, authorities: str, called: str = "") -> str:
        voucher = pki.vouch(by, called or authorities, NOW).replace("CERTIFICATE", "VOUCHER")
        return own + none + authorities.replace("CERTIFICATE", "AUTHORITY") + voucher

    pair = member.certificate + new.certificate
    assert said().authorities == member.certificate
    for forged in (
        vouched(stranger, pair),
        vouched(member, member.certificate + stranger.certificate, pair),
        own + none + pair.replace("CERTIFICATE", "AUTHORITY"),
    ):
        with pytest.raises(Retryable, match="the new certificate authorities are not confirmed"):
            agent.Agent().order(ONE, forged)
    assert said().authorities == member.certificate
    agent.Agent().order(ONE, vouched(member, pair))
    assert said().authorities == pair
    assert instance.calls.read_text().splitlines()[-1].startswith("show ")
    assert "\nrestart etcd.service\n" in instance.calls.read_text()
    assert (instance.folder / "join").read_text().startswith(ORDER.format("existing"))

    own = pki.for_member(new, ONE, said().key, NOW).certificate
    none = pki.revocation(new, {}, NOW)
    agent.Agent().order(ONE, vouched(new, new.certificate))
    assert said().authorities == new.certificate
    with pytest.raises(Retryable, match="refused"):
        agent.Agent().order(ONE, vouched(member, pair))  # the member no longer trusts the old one
