"""Test that a restored etcd rejects the login tokens of the old cluster, so that clients log in again by themselves."""

from __future__ import annotations

import hashlib
import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_resize.instance import on_instance
from etcd_resize.instance.agent import OWN_DATA_SOURCE, REVISION_BUMP, build_join_command
from etcd_resize.model.credentials import User
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.machines.containers import is_member_healthy
from tests.support.patroni.servers import FAST_LOOP_SETTINGS, PATRONI_VERSION_PARAMS, Node, Settings
from tests.support.processes.bare_restore import RestorableEtcd
from tests.support.processes.etcd import require_etcd
from tests.support.processes.recovery_member import TIMEOUT_SECONDS, RecoveryMember, serve_folder

pytestmark = pytest.mark.integration

LOGIN = {"name": "root", "password": "secret"}
WRITES_BEFORE_LOGIN = 200
"""These writes give a token an index that a cluster which starts again at index 1 does not reach during a test."""


def call_etcd(member: RecoveryMember, path: str, body: dict[str, str], token: str = "") -> dict[str, Any]:
    """Call etcd's JSON API, and return the response, even if it is an error."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(
        f"http://{member.identity.address}:2379/v3/{path}", json.dumps(body).encode(), headers
    )
    try:
        with urllib.request.urlopen(request, timeout=20) as response:  # noqa: S310 - This is the test's etcd.
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


@pytest.fixture
def source(addresses: list[str], tmp_path: Path) -> Iterator[Callable[[str], str]]:
    with serve_folder(tmp_path, addresses[0]) as format_source:
        yield format_source


@pytest.fixture
def member(
    each_etcd: Path, addresses: list[str], tmp_path: Path, source: Callable[[str], str]
) -> Iterator[RecoveryMember]:
    """Yield the only member of a cluster with authentication."""
    member = RecoveryMember(each_etcd, tmp_path, "etcd-1", addresses[1])
    try:
        member.send_command(build_join_command(member.single_member_cluster, "new"))
        member.wait_until_healthy()
        for _ in range(WRITES_BEFORE_LOGIN):
            member.put("key")
        call_etcd(member, "auth/user/add", LOGIN)
        call_etcd(member, "auth/user/grant", {"user": "root", "role": "root"})
        assert "header" in call_etcd(member, "auth/enable", {})
        yield member
    finally:
        member.machine.terminate()


@pytest.fixture
def etcdctl(each_etcd: Path, member: RecoveryMember) -> list[str]:
    """Return the beginning of a command line that runs etcdctl as root."""
    options = [f"--endpoints={member.identity.client_url}", "--dial-timeout=30s", "--command-timeout=30s"]
    return [str(each_etcd.with_name("etcdctl")), "--user=root:secret", *options]


def run(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def recover(member: RecoveryMember, data: str, number: int = 1) -> None:
    """Stop the member, and start a new cluster from the data, as the recovery with this number would."""
    member.stop_etcd()
    member.start_recovery(f"{data} {number * REVISION_BUMP}", f"token-{number}")
    member.wait_until_healthy()


@pytest.mark.ci
def test_old_token_is_rejected_after_each_recovery(
    member: RecoveryMember, etcdctl: list[str], source: Callable[[str], str], tmp_path: Path
) -> None:
    run(*etcdctl, "snapshot", "save", tmp_path / "snapshot.db")
    for number, data in enumerate([OWN_DATA_SOURCE, source("snapshot.db"), source("snapshot.db")], start=1):
        token = call_etcd(member, "auth/authenticate", LOGIN)["token"]
        recover(member, data, number)
        assert "invalid auth token" in call_etcd(member, "kv/range", {"key": "YQ=="}, token)["message"]
    run(*etcdctl, "put", "later", "write")
    member.power_cycle()
    member.wait_until_healthy()
    assert run(*etcdctl, "get", "--prefix", "").split() == ["key", "value", "later", "write"]


@pytest.mark.long
def test_go_client_logs_in_again(member: RecoveryMember, etcdctl: list[str]) -> None:
    """``etcdctl txn`` logs in, and then waits for its input, so it sends the transaction with the old token."""

    def read_index() -> int:
        return int(call_etcd(member, "maintenance/status", {}, token)["raftAppliedIndex"])

    token = call_etcd(member, "auth/authenticate", LOGIN)["token"]
    index = read_index()
    with subprocess.Popen(
        [*etcdctl, "txn"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as client:
        try:
            wait_until(lambda: read_index() > index, "etcdctl has logged in")
            recover(member, OWN_DATA_SOURCE)
            output, _ = client.communicate("\nput after restore\n\n\n", TIMEOUT_SECONDS)
        finally:
            client.kill()
    assert output.split() == ["SUCCESS", "OK"]


@pytest.mark.long
@pytest.mark.parametrize("version", PATRONI_VERSION_PARAMS)
def test_patroni_logs_in_again(
    member: RecoveryMember,
    etcdctl: list[str],
    version: str,
    addresses: list[str],
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> None:
    connection = {"hosts": [f"{member.identity.address}:2379"], "use_proxies": True}
    section = yaml.safe_dump({"etcd3": connection | {"username": "root", "password": "secret"}})
    node = Node(Settings("orders", section, version, FAST_LOOP_SETTINGS), tmp_path / "node", addresses[2])
    request.addfinalizer(node.tear_down)
    node.launch()
    node.wait_for_role("primary")
    recover(member, OWN_DATA_SOURCE)
    run(*etcdctl, "del", "/service/orders/leader")
    wait_until(
        lambda: run(*etcdctl, "get", "/service/orders/leader", "--print-value-only") == "node",
        "Patroni takes the lock again",
        TIMEOUT_SECONDS,
        interval=2,  # Each poll logs in, which advances the raft index.
    )
    node.wait_for_role("primary")


def raise_raft_index(member_folder: Path) -> None:
    """Run the agent's function on a directory that etcdutl has written."""
    script = 'is_number() { [ "$1" -ge 0 ]; }; . ./lib/raft_index.sh; raise_raft_index "$0"'
    subprocess.run(["sh", "-c", script, member_folder], cwd=Path(on_instance.__file__).parent, check=True)


@pytest.mark.long
def test_edited_data_survives_raft_snapshots_crashes_and_upgrades(
    addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    binaries = [require_etcd(version) for version in tools.SUPPORTED_ETCD_VERSIONS]
    cluster = RestorableEtcd(binaries[0], tmp_path, addresses[0])
    process, folder = cluster.process, tmp_path / "etcd-1.data/member"
    request.addfinalizer(process.kill)
    cluster.run_etcdctl("user", "add", "root:secret")
    cluster.run_etcdctl("auth", "enable")
    cluster.user = User("root", "secret")
    cluster.start_from(cluster.stop(), before_start=lambda: raise_raft_index(folder))
    process._environment["ETCD_SNAPSHOT_COUNT"] = "3"
    keys = list[str]()
    for binary in [*binaries, binaries[-1]]:
        process.kill()
        process._binary = binary
        process.start()
        wait_until(lambda: is_member_healthy(addresses[0]), f"{binary} serves")
        assert cluster.run_etcdctl("get", "--prefix", "key", "--keys-only").split() == keys
        for _ in range(3):
            keys.append(f"key-{len(keys):02}")
            cluster.run_etcdctl("put", keys[-1], "value")
    (endpoint,) = json.loads(cluster.run_etcdctl("endpoint", "status", "--write-out=json"))
    assert endpoint["Status"]["raftIndex"] > REVISION_BUMP
    assert "saved snapshot" in (tmp_path / "etcd-1.log").read_text()


@pytest.mark.ci
def test_only_intact_data_with_authentication_is_edited(
    etcd: Path,
    addresses: list[str],
    tmp_path: Path,
    request: pytest.FixtureRequest,
    capfd: pytest.CaptureFixture[str],
) -> None:
    cluster = RestorableEtcd(etcd, tmp_path, addresses[0])
    request.addfinalizer(cluster.process.kill)
    without_users = cluster.take_snapshot()
    cluster.run_etcdctl("user", "add", "root:secret")
    cluster.run_etcdctl("auth", "enable")
    with_users = cluster.stop()

    def is_edited(name: str, snapshot: bytes, damaged_file: str = "") -> bool:
        file, folder = tmp_path / f"{name}.db", tmp_path / name / "member"
        file.write_bytes(snapshot)
        run(etcd.with_name("etcdutl"), "snapshot", "restore", file, f"--data-dir={folder.parent}")
        if damaged_file:
            with next(folder.glob(damaged_file)).open("r+b") as damaged:
                damaged.seek(40)
                damaged.write(b"damage")

        def hash_files() -> dict[Path, bytes]:
            return {path: hashlib.sha256(path.read_bytes()).digest() for path in folder.glob("*/*")}

        before = hash_files()
        raise_raft_index(folder)
        return hash_files() != before

    assert is_edited("intact", with_users)
    assert not is_edited("without-users", without_users)
    assert "not raised" not in capfd.readouterr().out
    assert not is_edited("unknown-log", with_users, "wal/*.wal")
    assert "not raised, because the write-ahead log is not as expected" in capfd.readouterr().out
    assert not is_edited("unknown-snapshot", with_users, "snap/*.snap")
    assert "not raised, because the raft snapshot is not as expected" in capfd.readouterr().out
