"""Test how the agent stops etcd, and then recovers the cluster from the instance's own data or from a snapshot."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path

import pytest

from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.agent import (
    OWN_DATA_SOURCE,
    REVISION_BUMP,
    build_join_command,
    build_stage_command,
    build_stop_command,
)
from etcd_resize.instance.instance_files import RUNTIME_DIR
from etcd_resize.model.instance_status import STAGING_FAILED, STAGING_READY, STAGING_RUNNING, StagingResult
from etcd_resize.planning.recovery.survivors import may_indicate_damaged_data
from playground.host.waiting import wait_until
from playground.machines import machines
from tests.support.fakes.services import in_process_proxy
from tests.support.processes.membership_changes import add_learner_with_retries, promote_with_retries
from tests.support.processes.recovery_member import TIMEOUT_SECONDS, RecoveryMember, serve_folder

pytestmark = pytest.mark.integration

RESTORE_OWN_DATA = f"{OWN_DATA_SOURCE} {REVISION_BUMP}"

DELAYED_COMMIT_SETTING = "ETCD_BACKEND_BATCH_INTERVAL=1h"

StartCluster = Callable[[int], list[RecoveryMember]]


@pytest.fixture
def make(each_etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[StartCluster]:
    """Yield a function that bootstraps a new cluster of the given size."""
    with ExitStack() as cleanup:

        def start_cluster(size: int) -> list[RecoveryMember]:
            members = list[RecoveryMember]()
            for number in range(1, size + 1):
                members.append(RecoveryMember(each_etcd, tmp_path, f"etcd-{number}", addresses[number]))
                cleanup.callback(members[-1].machine.terminate)
            for member in members:
                member.send_command(
                    build_join_command(",".join(each.single_member_cluster for each in members), "new")
                )
            for member in members:
                member.wait_until_healthy()
            return members

        yield start_cluster


@pytest.mark.long
def test_cluster_without_a_quorum_recovers_from_the_data_of_one_member(make: StartCluster) -> None:
    first, second, dead = make(3)
    written = first.put("key")
    dead.machine.terminate()
    assert (first.stop_etcd(), second.stop_etcd()) == (written, written)

    first.send_command(build_stop_command())
    machines.restart(first.machine._get_machine_state())  # This simulates a reboot.
    first.machine.run("systemctl", "restart", "etcd")
    assert first.machine.run("systemctl", "is-active", "etcd") == (3, "inactive\n")
    assert first.read_status().revision == written

    first.start_recovery(RESTORE_OWN_DATA)
    first.wait_until_healthy()
    status = first.wait_for_status(
        lambda status: status.joined and not status.stopped, "it does not rest any more"
    )
    assert first.get("key") == "value"
    assert first.put("next") == written + REVISION_BUMP + 1
    assert (first.previous_data / "snap/db").exists()
    pid = first.machine.run("systemctl", "show", "-p", "MainPID", "etcd")
    first.start_recovery(RESTORE_OWN_DATA)
    assert first.machine.run("systemctl", "show", "-p", "MainPID", "etcd") == pid
    assert (status.exit_count, first.read_status().exit_count) == (0, 0)

    with closing(EtcdClient([first.identity.client_url])) as gateway:
        second.send_command(
            build_join_command(f"{first.single_member_cluster},{second.single_member_cluster}", "existing")
        )
        second.wait_for_status(lambda status: status.is_waiting_to_be_added, "etcd waits to be added")
        add_learner_with_retries(gateway, second.identity.peer_url)
        second.wait_until_healthy()
        learner = gateway.observe_cluster().find_member_by_url(second.identity.peer_url)
        assert learner
        promote_with_retries(gateway, learner)
    assert second.get("next") == "value"
    assert (second.previous_data / "snap/db").exists()


def test_crashed_member_has_its_last_writes_after_etcd_is_stopped(make: StartCluster) -> None:
    """etcd appends writes to its log immediately, but commits them to its database later."""
    members = make(3)
    for member in members:
        member.machine.run(
            "sh", "-c", f"mkdir -p /etc/default; echo {DELAYED_COMMIT_SETTING} >/etc/default/etcd"
        )
        member.machine.run("systemctl", "restart", "etcd")
    written = [members[0].put(f"key-{number}") for number in range(50)][-1]
    for member in members:
        member.machine.run("rm", "/etc/default/etcd")
        machines.kill(member.machine._get_machine_state())
    machines.restart(members[0].machine._get_machine_state())
    assert written - 5 <= members[0].stop_etcd() <= written


@pytest.fixture
def source(addresses: list[str], tmp_path: Path) -> Iterator[Callable[[str], str]]:
    with serve_folder(tmp_path, addresses[8]) as source:
        yield source


@pytest.mark.ci
def test_instance_restores_a_snapshot_only_if_its_checksum_matches(
    source: Callable[[str], str], make: StartCluster, each_etcd: Path, addresses: list[str], tmp_path: Path
) -> None:
    (member,) = make(1)
    written = member.put("key")
    arguments = ["--endpoints", member.identity.client_url, "snapshot", "save", str(tmp_path / "snapshot.db")]
    subprocess.run([each_etcd.parent / "etcdctl", *arguments], check=True, capture_output=True)
    member.put("later")

    new = RecoveryMember(each_etcd, tmp_path, "etcd-9", addresses[0])
    try:
        url, sha256 = source("snapshot.db").split()
        new.start_recovery(f"{url} {'0' * 64} {REVISION_BUMP}")
        assert (
            new.wait_for_restore_error()
            == f"cannot restore snapshot.db: its sha256 is {sha256[:16]}..., wanted {'0' * 16}..."
        )
        assert (new.read_status().stopped, new.read_status().revision) == (True, 0)
        new.start_recovery(f"{url} {sha256} {REVISION_BUMP}")
        new.wait_until_healthy()
        assert (new.get("key"), new.get("later")) == ("value", "")
        assert new.put("next") == written + REVISION_BUMP + 1
    finally:
        new.machine.terminate()

    member.stop_etcd()  # An existing member can also be restored from a snapshot.
    (tmp_path / "damaged.db").write_bytes(b"-" * 4096)
    member.start_recovery(f"{source('damaged.db')} {REVISION_BUMP}")
    assert member.wait_for_restore_error().startswith("cannot restore damaged.db: ")
    member.start_recovery(f"{source('snapshot.db')} {REVISION_BUMP}")
    member.wait_until_healthy()
    assert (member.get("key"), member.get("later")) == ("value", "")


def stage_snapshot(member: RecoveryMember, name: str, restore: str) -> StagingResult:
    """Make the member stage a snapshot for the token ``token-1``, and return the result."""
    member.send_command(build_stage_command(name, member.single_member_cluster, "token-1", restore))
    result = member.wait_for_status(
        lambda status: bool(status.staging and status.staging.state != STAGING_RUNNING),
        "the staging has ended",
    ).staging
    assert result
    assert result.name == name
    return result


@pytest.mark.ci
def test_instance_stages_a_snapshot_while_etcd_serves_and_starts_from_it_without_a_download(
    source: Callable[[str], str], make: StartCluster, each_etcd: Path, tmp_path: Path
) -> None:
    (member,), snapshot = make(1), tmp_path / "snapshot.db"
    member.machine.run("sh", "-c", f"mkdir -p /etc/default; echo {DELAYED_COMMIT_SETTING} >/etc/default/etcd")
    member.machine.run("systemctl", "restart", "etcd")
    written = member.put("key")
    arguments = ["--endpoints", member.identity.client_url, "snapshot", "save", str(snapshot)]
    subprocess.run([each_etcd.parent / "etcdctl", *arguments], check=True, capture_output=True)
    pid = member.machine.run("systemctl", "show", "-p", "MainPID", "etcd")

    damaged = bytes(len(snapshot.read_bytes()) - hashlib.sha256().digest_size)
    (tmp_path / "damaged.db").write_bytes(damaged + hashlib.sha256(damaged).digest())
    failure = stage_snapshot(member, "first", f"{source('damaged.db')} {REVISION_BUMP}")
    assert (failure.state, may_indicate_damaged_data(failure.problem)) == (STAGING_FAILED, True), failure
    assert [path.name for path in member.data.iterdir()] == ["member"]

    restore = f"{source('snapshot.db')} {REVISION_BUMP}"
    assert stage_snapshot(member, "second", restore).state == STAGING_READY
    assert member.machine.run("systemctl", "show", "-p", "MainPID", "etcd") == pid
    snapshot.unlink()

    last_revision = member.put("later")  # etcd commits this write to its database only when it stops.
    member.send_command(build_stop_command(is_serving=True))
    assert member.wait_for_status(lambda status: status.stopped, "etcd is stopped").revision == last_revision
    member.start_recovery(restore)
    member.wait_until_healthy()
    assert (member.get("key"), member.get("later")) == ("value", "")
    assert member.put("next") == written + REVISION_BUMP + 1
    assert [path.name for path in member.data.iterdir()] == ["member"]
    assert (member.previous_data / "snap/db").exists()


@pytest.mark.long
def test_repeated_command_resumes_a_recovery_after_a_power_failure(make: StartCluster) -> None:
    (member,) = make(1)
    for number in range(3):
        member.put(f"key-{number}")
        member.stop_etcd()
        steps = (
            member.root / "etc/etcd-resize/join.restoring",
            member.data / "draft/new",
            member.previous_data,
        )
        member.start_recovery(RESTORE_OWN_DATA, f"token-{number}")
        wait_until(steps[number].exists, "it has begun", TIMEOUT_SECONDS)
        member.power_cycle()
        member.start_recovery(RESTORE_OWN_DATA, f"token-{number}")
        member.wait_until_healthy()
        assert member.get(f"key-{number}") == "value"


@pytest.mark.long
def test_recovery_on_a_full_volume_keeps_the_data_and_succeeds_once_there_is_space(
    each_etcd: Path, addresses: list[str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The volume is mounted at etcd's data directory, so the old data must also stay in that directory."""
    if os.geteuid():
        pytest.skip("only root can mount a volume")
    folder = tmp_path_factory.mktemp("full")  # The message with the path is cut at 200 characters.
    member = RecoveryMember(each_etcd, folder, "etcd-1", addresses[0])

    def resize_volume(megabytes: int) -> None:
        options = ["-t", "tmpfs", "-o", f"size={megabytes}m{',remount' * member.data.is_mount()}"]
        subprocess.run(["mount", *options, "tmpfs", member.data], check=True)

    resize_volume(400)
    try:
        member.send_command(build_join_command(member.single_member_cluster, "new"))
        member.wait_until_healthy()
        written = member.put("key")
        member.stop_etcd()
        resize_volume(shutil.disk_usage(member.data).used // 1024**2 + 8)
        member.start_recovery(RESTORE_OWN_DATA)
        assert member.wait_for_restore_error().endswith("no space left on device")
        assert (member.read_status().stopped, member.read_status().revision) == (True, written)
        assert [path.name for path in member.data.iterdir()] == ["member"]
        resize_volume(400)
        member.start_recovery(RESTORE_OWN_DATA)
        member.wait_until_healthy()
        assert member.get("key") == "value"
        assert {path.name for path in member.data.iterdir()} == {"member", "left"}
    finally:
        member.machine.terminate()
        subprocess.run(["umount", member.data], check=True)


@pytest.mark.long
def test_a_member_without_tls_shuts_down_before_its_removal_and_stays_down(make: StartCluster) -> None:
    started = make(3)
    gateway = in_process_proxy.create_proxy_client().connect(
        [member.identity.client_url for member in started], None, None
    )
    view = gateway.view()
    follower = next(voter for voter in view.voters if voter != view.leader)
    leaving = next(member for member in started if member.identity.name == follower.name)
    log = leaving.machine.folder / "etcd.log"
    connected = time.monotonic() + 5  # Until then, etcd refuses a removal.
    wait_until(lambda: time.monotonic() > connected, "the members have been connected for long enough")
    assert leaving.read_status().supports_drain

    gateway.remove(follower, leaving.identity)
    wait_until(
        lambda: leaving.machine.run("systemctl", "is-active", "etcd")[1] == "inactive\n", "it has ended"
    )
    wait_until(
        lambda: leaving.machine.run("flock", "-n", f"{RUNTIME_DIR}/lock", "true")[0] == 0,
        "the order is done",
    )
    assert len(gateway.view().members) == 2
    assert leaving.machine.run("systemctl", "is-active", "etcd") == (3, "inactive\n")
    log_events = re.findall(
        "ready to serve|received signal|permanently removed", log.read_text(encoding="utf-8")
    )
    assert [step for step, _ in groupby(log_events)] == [
        "ready to serve",
        "received signal",
        "permanently removed",
    ]
