"""Test the evidence in the agent's status, the upload of etcd's log, and the limit on the system's logs."""

from __future__ import annotations

import gzip
import ipaddress
import json
import os
import shlex
import shutil

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance.agent_status import parse_status
from etcd_resize.model.instance_status import UNKNOWN
from tests.support.fakes.instance import BUCKET_URL, IDENTITY, FakeInstance, fetch_status
from tests.support.fakes.services.in_process_proxy import create_proxy_client

pytestmark = pytest.mark.ci  # Most of these tests run the instance's shell programs.

LOG_URL = f"{BUCKET_URL}_logs/etcd/etcd-1.gz?X-Amz-Signature=secret"
HELP_TEXT = "Usage:\n" + "  --a-flag ''\n    Run the stateless etcd v3 gRPC L7 reverse proxy.\n" * 400


def format_log_line(level: str, message: str, **fields: str) -> str:
    return json.dumps({"level": level, "ts": "0", "msg": message, **fields}, separators=(",", ":"))


@pytest.mark.parametrize(
    ("log", "fatal_error"),
    [
        (f"flag provided but not defined: -enable-v2\n{HELP_TEXT}", "flag provided but not defined: -enable-v2"),
        (
            format_log_line("panic", "failed to open database", path="/db", error="invalid database")
            + "\npanic: failed to open database\n\ngoroutine 1 [running]:\n\tbackend.go:189 +0x345",
            "failed to open database: invalid database",
        ),
        (
            format_log_line("warn", "failed to verify flags", error="--election-timeout[5ms] is too short"),
            "failed to verify flags: --election-timeout[5ms] is too short",
        ),
        (format_log_line("warn", "apply request took too long", request='key:"a panic b C | c"'), ""),
        (
            format_log_line("fatal", "discovery failed", error="cannot fetch cluster info from peer urls")
            + "\n" + format_log_line("info", "starting etcd server"),
            "",
        ),
    ],
    ids=["help text", "stack trace", "warning before the exit", "no error", "error before the join"],
)  # fmt: skip
def test_fatal_error_is_the_cause_and_not_the_last_line(
    instance: FakeInstance, log: str, fatal_error: str
) -> None:
    instance.set_log(log)
    assert fetch_status().fatal_error == fatal_error


@pytest.mark.parametrize(
    "log",
    [
        format_log_line("warn", "apply request took too long", request='key:"/secret" "error":"/secret"'),
        format_log_line("panic", "'put' with an unexpected smaller revision", key="/secret"),
        format_log_line("fatal", "failed", error='cannot apply "/a"secret"'),
        '2026-12-20T09:07Z\twarn\tutil.go:1\tslow\t{"request": "key:\\"/secret\\""}',
        '2026-12-20 09:07:00.1 W | etcdserver: read-only range request "key:\\"/secret\\" " took too long',
        f"panic: freepages: key[0]=(hex){b'secret'.hex()} on leaf page(5) needs to be greater",
    ],
)
def test_status_contains_no_key_names(instance: FakeInstance, log: str) -> None:
    instance.mark_installed()
    instance.set_log(log)
    status = fetch_status()
    text = f"{status.last_message} {status.fatal_error}"
    assert status.last_message
    assert ("secret" in text, b"secret".hex() in text) == (False, False)


def test_error_is_dropped_once_etcd_keeps_running(instance: FakeInstance) -> None:
    """Without a quorum, etcd never logs that it is ready to serve."""
    instance.set_log(format_log_line("fatal", "discovery failed", error="no space left on device"))
    instance.set_unit_properties(ActiveState="activating", NRestarts=12, MainPID=0)
    status = fetch_status()
    assert (status.unit_state, status.restarts, status.etcd_uptime_seconds) == ("activating", 12, None)
    assert status.fatal_error == "no space left on device"
    instance.set_unit_properties(MainPID=os.getpid())
    with (instance.folder / "lib/common.sh").open("a") as script:
        script.write("get_uptime_seconds() { echo $(($(cut -d . -f 1 /proc/uptime) + 30)); }\n")
    status = fetch_status()
    assert (status.fatal_error, status.port_conflict) == ("", "")
    assert (status.etcd_uptime_seconds or 0) >= 30


def test_status_has_the_disk_s_figures_and_counts_each_memory_kill_once(instance: FakeInstance) -> None:
    kill = (
        "Out of memory: Killed process 7 (etcd) total-vm:1kB\n"
        "etcd.service: A process of this unit has been killed by the OOM killer.\n"
    )
    instance.set_log(kill * 2 + "Out of memory: Killed process 8 (postgres)")
    status = fetch_status()
    assert (status.memory_kills, status.disk_read_only) == (2, False)
    assert status.disk_total_bytes == status.root_disk_total_bytes == shutil.disk_usage(instance.data).total


def test_slow_syncs_in_the_log_are_counted(instance: FakeInstance) -> None:
    instance.set_log("\n".join([format_log_line("warn", "slow fdatasync", took="2s")] * 3))
    assert fetch_status().logged_slow_syncs == 3


def test_figures_are_unknown_if_their_source_fails(instance: FakeInstance) -> None:
    instance.mark_installed()
    for program in ("journalctl", "systemctl"):
        instance.stub_command(program, "exit 1")
    status = fetch_status()
    assert (status.is_known, status.memory_kills, status.restarts, status.unit_state) == (
        True,
        None,
        None,
        None,
    )


def test_unreadable_data_is_unknown_and_not_lost(instance: FakeInstance) -> None:
    instance.mark_installed()
    (instance.folder / "joined").write_text("0\n")
    (instance.data / "member").symlink_to(
        "member"
    )  # Like a failed volume, this is an error other than ENOENT.
    status = fetch_status()
    assert (status.state, status.data_lost) == (UNKNOWN, False)
    assert status.last_message.startswith(f"cannot read {instance.data}: ")


@pytest.mark.parametrize(
    ("value", "name"), [("apt-get", "apt-get"), ("curl -u me:secret", ""), ("$(id)", "")]
)
def test_only_the_name_of_a_running_program_is_accepted(value: str, name: str) -> None:
    assert parse_status(f"running scripts\nrunning-program {value}\nend\n").running_program == name


@pytest.mark.parametrize(
    ("is_member", "hours", "has_boot"), [(False, 1, True), (True, 1, False), (True, 3, True)]
)
def test_log_begins_with_the_boot_unless_a_member_has_booted_before_the_period(
    instance: FakeInstance, hours: int, *, is_member: bool, has_boot: bool
) -> None:
    output = instance.folder / "var/log/cloud-init-output.log"
    output.parent.mkdir(parents=True)
    output.write_text("first words\n" + "-\n" * 1000 + "yum: not found")
    instance.run("touch", "--date=2 hours ago", str(output))
    if is_member:
        (instance.folder / "join").touch()

    create_proxy_client().upload_log(IDENTITY, LOG_URL, hours, None)

    lines = gzip.decompress((instance.folder.parent / "uploaded").read_bytes()).decode().splitlines()
    assert ("yum: not found" in lines, "first words" in lines) == (has_boot, False)
    assert lines[-1].endswith("member count is unequal")


def test_log_is_uploaded_while_systemctl_hangs(instance: FakeInstance) -> None:
    instance.stub_command("systemctl", "sleep 100")
    create_proxy_client().upload_log(IDENTITY, LOG_URL, 1, None)
    assert b"member count" in gzip.decompress((instance.folder.parent / "uploaded").read_bytes())


def test_log_upload_keeps_the_newest_whole_lines(instance: FakeInstance) -> None:
    lines = [f"{number:05} {'-' * 1000}" for number in range(11_000)]
    instance.set_log("\n".join(lines))
    create_proxy_client().upload_log(IDENTITY, LOG_URL, 3, None)
    note, *uploaded = (
        gzip.decompress((instance.folder.parent / "uploaded").read_bytes()).decode().splitlines()
    )
    assert note.startswith("-- Earlier lines are missing")
    assert uploaded == lines[-(10 * 2**20 // (len(lines[0]) + 1)) :]


@pytest.mark.parametrize(
    "url",
    [
        f"{BUCKET_URL}etcd/restore/log",
        f"{BUCKET_URL}_logs/../other",
        f"{BUCKET_URL}_logs/%2e%2e/other",
        "https://other.invalid/_logs/log",
        LOG_URL.replace("https", "http"),
    ],
)
def test_log_is_uploaded_only_to_its_folder_over_https(instance: FakeInstance, url: str) -> None:
    with pytest.raises(Retryable, match=r"only to the stack's bucket|an HTTPS URL"):
        create_proxy_client().upload_log(IDENTITY, url, 1, None)
    assert not (instance.folder.parent / "uploaded").exists()


def test_failed_log_upload_reports_the_reason_without_the_signature(instance: FakeInstance) -> None:
    instance.stub_command("curl", f"echo 'curl: (22) 403 for {LOG_URL}' >&2; exit 22")
    with pytest.raises(Retryable, match=r"^etcd-1 cannot upload its log: curl: \(22\) 403 for \S+etcd-1.gz$"):
        create_proxy_client().upload_log(IDENTITY, LOG_URL, 1, None)


@pytest.mark.parametrize(("used_percent", "emptied"), [(59, set()), (61, {"syslog", "daemon.log.1"})])
def test_large_system_logs_are_emptied_when_the_disk_fills(
    instance: FakeInstance, used_percent: int, emptied: set[str]
) -> None:
    logs = instance.folder / "var/log"
    logs.mkdir(parents=True)
    for name, megabytes in {"syslog": 51, "daemon.log.1": 51, "auth.log": 1, "application.log": 51}.items():
        with (logs / name).open("wb") as file:
            file.truncate(megabytes * 2**20)
    instance.stub_command("df", f"echo header; echo /dev/root 100 0 0 {used_percent}% /")
    instance.run("sh", "./limit_logs.sh")
    assert {path.name for path in logs.iterdir() if not path.stat().st_size} == emptied


def test_only_peers_that_stop_acknowledging_at_the_peer_port_are_stalled(instance: FakeInstance) -> None:
    own = bytes(reversed(ipaddress.ip_address(IDENTITY.address).packed)).hex().upper()
    connections = [
        (f"{own}:094C 0B014E0A:C17C 01", 4),
        (f"{own}:094C 0B014E0A:C17D 01", 10),
        (f"{own}:094C 0B024E0A:C17C 01", 1),  # A single packet was lost.
        (f"{own}:094C 0B034E0A:C17C 04", 9),  # etcd has closed this connection.
        (f"{own}:094B 0B044E0A:C17C 01", 9),  # This is a client.
        ("0B054E0A:094C 0B064E0A:C17C 01", 9),  # This is another address of the host.
    ]
    table = instance.folder / "tcp"
    table.write_text(
        "".join(f" 0: {ends} 0000001C:00000000 01:00000014 {count:08X} 0\n" for ends, count in connections)
    )
    script = f". ./lib/common.sh; . ./lib/ports.sh; print_stalled_peers {table}"
    assert instance.run("sh", "-c", script) == "stalled-peers 10.78.1.11\n"
    assert fetch_status().stalled_peers == ()


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("true", ()),
        ("rm member/snap/db", ("database",)),
        ("rm member/wal/*", ("wal",)),
        ("rm -r member", ("database", "wal")),
        ("rm member/wal/0.wal", ()),  # etcd purges the segments that it has closed.
        ("rm member/wal/1.wal", ("wal",)),
        ("touch new && mv new member/snap/db", ("database",)),
    ],
)
def test_deleted_files_are_reported_and_prevent_a_drain(
    instance: FakeInstance, command: str, expected: tuple[str, ...]
) -> None:
    instance.mark_installed()
    instance.run("sh", "-c", "echo 0 | tee join joined")
    in_data = f"cd {shlex.quote(str(instance.data))} && "
    instance.run(
        "sh", "-c", f"{in_data}mkdir -p member/snap member/wal && touch member/snap/db member/wal/0.wal"
    )
    instance.set_unit_properties(MainPID=os.getpid())
    with (instance.data / "member/snap/db").open(), (instance.data / "member/wal/1.wal").open("w"):
        instance.run("sh", "-c", in_data + command)
        status = fetch_status()
    assert (status.deleted_files, status.supports_drain) == (expected, not expected)


@pytest.mark.parametrize("name", ['a"b', 'a"b"c', "monkey:1"])
def test_name_of_a_foreign_member_does_not_hide_that_etcd_waits_to_be_added(
    instance: FakeInstance, name: str
) -> None:
    error = (
        f"error validating peerURLs {{Members:[&{{Attributes:{{Name:{name}}}}}]}}: member count is unequal"
    )
    instance.mark_installed()
    instance.set_log(format_log_line("fatal", "discovery failed", error=error))
    assert fetch_status().is_waiting_to_be_added


def test_peers_are_lossy_if_a_tenth_of_the_packets_to_them_is_retransmitted(instance: FakeInstance) -> None:
    own = IDENTITY.address
    sockets = [
        f"ESTAB 0 0 {own}:2380 10.78.1.11:40000\n\t cubic segs_out:900 data_segs_out:100 retrans:1/25",
        f"ESTAB 0 0 {own}:2380 10.78.2.11:40000\n\t cubic bytes_retrans:900 data_segs_out:100 retrans:0/2",
        f"ESTAB 0 0 {own}:40000 10.78.3.11:2380\n\t cubic data_segs_out:4 retrans:0/2",  # These are too few.
    ]
    instance.stub_command("ss", "printf '%s\\n' " + shlex.join(sockets))
    status = fetch_status()
    assert (status.inbound_peer_connections, status.lossy_peers) == (None, ()), "etcd does not listen"
    instance.stub_command(
        "ss", "printf '%s\\n' " + shlex.join([f"LISTEN 0 1 {own}:2380 0.0.0.0:*", *sockets])
    )
    status = fetch_status()
    assert (status.inbound_peer_connections, status.lossy_peers) == (2, ("10.78.1.11",))
