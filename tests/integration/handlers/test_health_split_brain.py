"""Compare real members with the stack's records, after some of them were restored, wiped or forced by hand."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.cloudformation.response import build_cluster_attributes
from etcd_resize.engine.stack import Stack
from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.membership import SPLIT_PROBLEM, User, build_peer_url, parse_host
from playground.host.waiting import wait_until
from tests.support.fakes import events
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster
from tests.support.processes.process_stack import create_services_for_cluster

pytestmark = pytest.mark.long


class TamperedCluster:
    """Three real members, the stack that has recorded them, and the changes that an operator can make by hand."""

    def __init__(self, binary: Path, folder: Path, addresses: list[str]) -> None:
        self.binary, self.folder, self.login = binary, folder, []
        members = {f"etcd-{number}": addresses[number] for number in (1, 2, 3)}
        self.cluster = UnmanagedCluster(binary, folder, members)
        self.members = self.cluster.members
        self.services = create_services_for_cluster(self.cluster)
        state, version = self.services.state_store.read_state(events.STATE_PREFIX)
        response = tuple(build_cluster_attributes(self.cluster.wait_until_healthy()).items())
        self.services.state_store.write_state(
            events.STATE_PREFIX, replace(state, response=response, settled=True), version
        )

    @property
    def stack(self) -> Stack:
        return Stack(self.services, events.STATE_PREFIX)

    def run_etcdctl(self, member: EtcdProcess, *arguments: str, check: bool = True) -> bool:
        command = [
            self.binary.with_name("etcdctl"),
            f"--endpoints={member.client_url}",
            *self.login,
            *arguments,
        ]
        return subprocess.run(command, capture_output=True, check=check).returncode == 0

    def wait_until_serving(self, *members: EtcdProcess) -> None:
        wait_until(
            lambda: all(self.run_etcdctl(member, "get", "key", check=False) for member in members),
            "they serve",
        )

    def restore(self, *groups: list[EtcdProcess]) -> None:
        """Restore a snapshot on each group of members, as a cluster of its own."""
        snapshot = str(self.folder / "snapshot.db")
        self.run_etcdctl(self.members[0], "snapshot", "save", snapshot)
        tool = next(filter(Path.exists, map(self.binary.with_name, ("etcdutl", "etcdctl"))))
        for group in groups:
            urls = {member.name: build_peer_url(parse_host(member.client_url)) for member in group}
            initial = ",".join(f"{name}={url}" for name, url in urls.items())
            for member in group:
                data = self.wipe(member)
                options = [f"--name={member.name}", f"--initial-advertise-peer-urls={urls[member.name]}"]
                command = [
                    tool,
                    "snapshot",
                    "restore",
                    snapshot,
                    f"--data-dir={data}",
                    f"--initial-cluster={initial}",
                ]
                subprocess.run([*command, *options], capture_output=True, check=True)
                member.start()
            self.wait_until_serving(*group)

    def wipe(self, member: EtcdProcess) -> Path:
        member.kill()
        shutil.rmtree(data := self.folder / f"{member.name}.data")
        return data

    def compare(self) -> dict[str, str]:
        """Return the kind of each diverged member, according to a health check."""
        report = check_cluster_health(self.stack)
        assert report
        divergences = report.observed.comparison.divergences
        assert all(divergence.revision for divergence in divergences)
        return {divergence.member: divergence.kind for divergence in divergences}

    def take_snapshot(self) -> str:
        return str(run_maintenance_action(self.stack, {"action": "snapshot"}, 3)["Source"])


@pytest.fixture
def tampered(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[TamperedCluster]:
    cluster = TamperedCluster(each_etcd, tmp_path, addresses)
    yield cluster
    cluster.cluster.stop()


def test_restored_member_is_named_and_the_others_get_snapshots(tampered: TamperedCluster) -> None:
    first, *others = tampered.members
    assert tampered.compare() == {}

    tampered.restore([first])
    tampered.wait_until_serving(*others)

    assert tampered.compare() == {"etcd-1": "split"}
    assert tampered.take_snapshot() != "etcd-1"
    first.kill()
    assert tampered.compare() == {"etcd-1": "split"}


@pytest.mark.parametrize("groups", [[[0, 1]], [[0], [1], [2]]], ids=["two together", "all separately"])
def test_restored_majority_gets_no_snapshot(tampered: TamperedCluster, groups: list[list[int]]) -> None:
    tampered.restore(*([tampered.members[index] for index in group] for group in groups))

    assert tampered.compare() == {f"etcd-{index + 1}": "split" for group in groups for index in group}
    with pytest.raises(Refused):
        tampered.take_snapshot()


def test_restored_member_is_found_although_it_lets_tokens_hang(tampered: TamperedCluster) -> None:
    *others, last = tampered.members
    for arguments in ("user add root:secret", "user grant-role root root", "auth enable"):
        tampered.run_etcdctl(last, *arguments.split())
    tampered.login = ["--user=root:secret"]
    for _ in range(10):
        tampered.run_etcdctl(last, "put", "key", "value")
    cluster_id = tampered.stack.state.cluster_id
    tampered.restore([last])
    tampered.wait_until_serving(*others)

    with closing(EtcdClient(tampered.cluster.endpoints, user=User("root", "secret"))) as client:
        view = client.observe_cluster(cluster_id)

    assert {member.name: member.health.problem for member in view.members} == {
        "etcd-1": "",
        "etcd-2": "",
        "etcd-3": SPLIT_PROBLEM,
    }
