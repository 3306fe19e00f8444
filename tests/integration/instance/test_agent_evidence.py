"""Test what the agent reports and can still do when a real etcd fails, or when the disk is full or read-only."""

from __future__ import annotations

import gzip
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance import agent
from etcd_resize.instance.agent import build_join_command
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.planning.recovery.survivors import indicates_damaged_data
from playground.host.waiting import wait_until
from tests.support.fakes.builders.snapshots import build_snapshot
from tests.support.fakes.instance import (
    BUCKET_URL,
    IDENTITY,
    JOIN_COMMAND,
    FakeInstance,
    fetch_status,
    install_agent,
    send_signed_command,
    serve_agent,
)
from tests.support.fakes.services.in_process_proxy import create_proxy_client
from tests.support.processes.addresses import find_free_port
from tests.support.processes.recovery_member import RecoveryMember, serve_folder
from tests.support.processes.tls import Issuer, convert_crl_to_der

pytestmark = pytest.mark.integration


def restart_and_wait_for_error(member: RecoveryMember, text: str) -> InstanceStatus:
    """Start etcd again, and wait until the agent reports a fatal error that contains ``text``."""
    member.machine.run("systemctl", "daemon-reload")
    member.machine.run("systemctl", "restart", "--no-block", "etcd")
    return member.wait_for_status(lambda status: text in (status.fatal_error or ""), f"it reports {text}")


@pytest.mark.long
def test_agent_names_why_etcd_does_not_start_and_uploads_its_log(
    each_etcd: Path, addresses: list[str], tmp_path: Path
) -> None:
    with serve_folder(tmp_path, addresses[8]) as source:
        bucket_url = source("server.pem").partition("server.pem")[0]
        member = RecoveryMember(each_etcd, tmp_path, "etcd-1", addresses[1], f"{bucket_url}etcd/restore/")
        try:
            member.send_command(build_join_command(member.single_member_cluster, "new"))
            member.wait_until_healthy()
            member.put("key")
            status = member.wait_for_status(lambda status: status.fatal_error == "", "it has no error")
            assert 0 < (status.open_files or 0) < (status.max_open_files or 0)

            member.machine.run("systemctl", "stop", "etcd")
            with socket.create_server((addresses[1], 2380)):
                status = restart_and_wait_for_error(member, "address already in use")
                assert (status.port_conflict or "").endswith(" uses port 2380")

            drop_in = member.root / "etc/systemd/system/etcd.service.d/10-user.conf"
            drop_in.write_text("[Service]\nEnvironment=DAEMON_ARGS=--lost=1\n")
            status = restart_and_wait_for_error(member, "flag provided")
            assert status.fatal_error == status.last_message == "flag provided but not defined: -lost"

            (member.data / "member/snap/db").write_bytes(b"-" * 20_000)
            drop_in.unlink()
            status = restart_and_wait_for_error(member, "invalid database")
            assert (status.joined, status.data_lost) == (True, False)

            (tmp_path / "_logs").mkdir()
            create_proxy_client().upload_log(member.identity, f"{bucket_url}_logs/log.gz?signed", 1, None)
            log = gzip.decompress((tmp_path / "_logs/log.gz").read_bytes())
            assert log.index(b"address already in use") < log.index(b"invalid database")
        finally:
            member.machine.terminate()


@pytest.mark.long
def test_stop_does_not_wait_for_an_etcd_that_keeps_exiting(
    etcd: Path, addresses: list[str], tmp_path: Path
) -> None:
    """Each failed start changes the database file, which must not look like progress."""
    member = RecoveryMember(etcd, tmp_path, "etcd-1", addresses[1])
    try:
        member.send_command(build_join_command(member.single_member_cluster, "new"))
        member.wait_until_healthy()
        member.put("first", "intact")
        revision = member.put("second")
        member.machine.run("systemctl", "stop", "etcd")
        with next(member.data.glob("member/wal/*.wal")).open("r+b") as log:
            log.seek(log.read(65536).index(b"intact"))
            log.write(b"broken")
        assert indicates_damaged_data(restart_and_wait_for_error(member, "crc").fatal_error or "")
        assert member.stop_etcd() == revision
    finally:
        member.machine.terminate()


@pytest.fixture
def small_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[FakeInstance, Issuer]]:
    """Yield a member with TLS and its CA. The agent's directory and etcd's data are on one small file system."""
    if os.geteuid():
        pytest.skip("only root can mount a file system")
    instance, issuer, port = FakeInstance(tmp_path), Issuer("etcd", tmp_path / "authority"), find_free_port()
    instance.stub_command("sync", '[ $# = 0 ] || command -p sync "$@"')
    settings = (instance.folder / "settings").read_text()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs", instance.folder], check=True)
    try:
        install_agent(instance.folder)
        instance.data = instance.folder / "volume"
        files = {"settings": settings, "join": JOIN_COMMAND.format("existing"), "joined": "0\n"}
        for name, text in files.items():
            (instance.folder / name).write_text(text)
        for path in issuer.write_member_files(IDENTITY).iterdir():
            (instance.folder / path.name).write_bytes(path.read_bytes())
        instance.add_settings(DATA=instance.data, TLS="yes")
        instance.run("sh", "./prepare.sh", "true")
        instance.set_unit_properties(ActiveState="active")
        (instance.data / "member/wal").mkdir(parents=True)
        (instance.data / "member/snap").mkdir()
        (instance.data / "member/snap/db").write_bytes(build_snapshot())
        os.utime(instance.data / "member/snap/db", (0, 0))
        monkeypatch.setattr(agent, "AGENT_PORT", port)
        with serve_agent(instance, port):
            yield instance, issuer
    finally:
        subprocess.run(["umount", instance.folder], check=True)


def fill_disk(instance: FakeInstance) -> None:
    """Append to a log until the small file system has no space left."""
    assert instance.folder.is_mount()
    with suppress(OSError), (instance.folder / "grown.log").open("ab", buffering=0) as log:
        while log.write(bytes(4096)):
            pass


def check_uploads(instance: FakeInstance, issuer: Issuer) -> None:
    """Check that the instance uploads its log and its database."""
    uploaded = instance.folder.parent / "uploaded"
    instance.set_log("no space left on device")
    create_proxy_client().upload_log(IDENTITY, f"{BUCKET_URL}_logs/log", 1, issuer.issue_client_credentials())
    assert gzip.decompress(uploaded.read_bytes()) == b"no space left on device\n"
    command = agent.build_database_upload_command("data", 10**9, [f"{BUCKET_URL}etcd/restore/data"])
    send_signed_command(IDENTITY, command, issuer.authority.key)
    wait_until(lambda: (upload := fetch_status().upload) and upload.parts == 1, "the database is uploaded")
    assert uploaded.read_bytes().startswith(build_snapshot())


@pytest.mark.ci
def test_agent_responds_and_takes_part_in_a_recovery_on_a_full_disk(
    small_disk: tuple[FakeInstance, Issuer],
) -> None:
    instance, issuer = small_disk
    fill_disk(instance)
    status = fetch_status()
    assert (status.state, status.joined, status.disk_free_bytes, status.disk_read_only) == (
        READY,
        True,
        0,
        False,
    )
    check_uploads(instance, issuer)

    send_signed_command(IDENTITY, agent.build_stop_command(), issuer.authority.key)
    wait_until(lambda: fetch_status().stopped, "etcd is stopped")
    fill_disk(instance)
    send_signed_command(IDENTITY, agent.build_resume_command(), issuer.authority.key)
    wait_until(lambda: "restart --no-block etcd.service" in instance.list_unit_changes(), "etcd is resumed")
    fill_disk(instance)
    crl = issuer.build_crl("etcd-1")
    send_signed_command(IDENTITY, status.certificate + crl, issuer.authority.key)
    assert (instance.folder / "revoked.crl").read_bytes() == convert_crl_to_der(crl)


@pytest.mark.ci
def test_agent_responds_and_uploads_on_a_read_only_disk(small_disk: tuple[FakeInstance, Issuer]) -> None:
    instance, issuer = small_disk
    subprocess.run(["mount", "-o", "remount,ro", instance.folder], check=True)
    status = fetch_status()
    assert (status.state, status.joined, status.disk_read_only) == (READY, True, True)
    check_uploads(instance, issuer)
    # After a reboot, etcd would vote again, because the stop cannot be recorded.
    with pytest.raises(Retryable, match="refused: the disk is full or read-only"):
        send_signed_command(IDENTITY, agent.build_stop_command(), issuer.authority.key)
    assert instance.list_unit_changes() == []
