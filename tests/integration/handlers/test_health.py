"""Test the health report of a real cluster, before and after a member dies."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.cloudformation.response import build_cluster_attributes
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.report.results import HealthCheck
from etcd_resize.model.credentials import User
from etcd_resize.model.membership import SPLIT_PROBLEM
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.urls import build_peer_url, parse_host
from etcd_resize.planning.health.trends import START_TIME_TOLERANCE_SECONDS
from playground.host.waiting import wait_until
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster
from tests.support.processes.process_stack import create_services_for_cluster


@pytest.mark.integration
def test_report_shows_three_healthy_members_and_then_the_dead_one(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path
) -> None:
    cluster = hand_made(3)
    services = create_services_for_cluster(cluster, FakeClock())
    healthy_report = check_cluster_health(ManagedStack(services, STATE_PREFIX))
    assert healthy_report
    assert [member.healthy for member in healthy_report.members] == [True] * 3
    assert [member.leader for member in healthy_report.members].count(True) == 1
    for member in healthy_report.members:
        assert member.read_seconds
        assert member.write_seconds
        assert 0 < member.db_in_use <= member.db_size
        assert 0 <= member.lag < 10
    links = healthy_report.observed.links
    assert links
    assert (len(links.responding), links.unmeasured, links.broken) == (3, (), ())
    assert _list_keys(cluster.endpoints[0], etcd) == [HEALTH_KEY]
    follower = next(member.name for member in healthy_report.members if not member.leader)
    cluster.get_member(follower).kill()
    degraded_report = check_cluster_health(ManagedStack(services, STATE_PREFIX))
    assert degraded_report
    assert [member.name for member in degraded_report.members if not member.healthy] == [follower]
    dead = next(member for member in degraded_report.members if member.name == follower)
    assert f"{dead.name} ({dead.id}): cannot be reached" in map(str, degraded_report.problems)


def _list_keys(endpoint: str, etcd: Path) -> list[str]:
    """Return all keys of the cluster, as etcdctl lists them."""
    process = subprocess.run(
        [etcd.with_name("etcdctl"), "--endpoints", endpoint, "get", "", "--prefix", "--keys-only"],
        capture_output=True,
        text=True,
        check=True,
    )
    return process.stdout.split()


# Test that the health report reads its evidence from real etcd.


def create_checker(cluster: UnmanagedCluster) -> Callable[[], HealthCheck]:
    """Return a function that runs the health check of a stack which owns this cluster."""
    services = create_services_for_cluster(cluster)

    def check() -> HealthCheck:
        report = check_cluster_health(ManagedStack(services, STATE_PREFIX))
        assert report
        return report

    return check


@pytest.mark.integration
@pytest.mark.long
def test_figures_and_broken_links_come_from_the_metrics(
    each_etcd: Path, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    cluster = UnmanagedCluster(each_etcd, tmp_path, {f"m{number}": addresses[number] for number in (1, 2, 3)})
    request.addfinalizer(cluster.stop)
    check, started_at = create_checker(cluster), time.monotonic()
    for member in check().observed.evidence:
        assert member.metrics
        assert None not in vars(member.metrics).values()
        assert len(member.metrics.connected_peers) == 2
        assert member.metrics.received_bytes

    # Only m1 will reach both others, so with another leader one member could not serve.
    (first,) = (member for member in cluster.wait_until_healthy().members if member.name == "m1")
    etcdctl = [each_etcd.with_name("etcdctl"), "--endpoints", ",".join(cluster.endpoints)]
    subprocess.run([*etcdctl, "move-leader", f"{first.id:x}"], capture_output=True, check=True)
    wait_until(
        lambda: time.monotonic() - started_at > START_TIME_TOLERANCE_SECONDS + 1,
        "a new process can be told from the first by its start time",
    )

    # Nobody can connect to a member that listens at another peer port, but the member still connects to the others.
    for deaf in cluster.members[1:]:
        deaf.kill()
        peer_url = build_peer_url(parse_host(deaf.client_url))
        deaf._environment["ETCD_LISTEN_PEER_URLS"] = peer_url.replace(":2380", ":2382")
        deaf.start()
        cluster.wait_until_healthy()
    expected = "m2 and m3 cannot reach each other"
    wait_until(lambda: any(expected in problem.text for problem in check().problems), expected)
    report = check()
    assert report.state == "degraded"
    assert all(
        member.history and member.history.dropouts
        for member in report.observed.evidence
        if member.name != "m1"
    )
    with closing(EtcdClient(cluster.endpoints)) as client:
        assert any(client.fetch_metrics(cluster.endpoints[:1])[cluster.endpoints[0]].disconnects.values())


@pytest.mark.integration
def test_enabled_downgrade_is_reported_until_it_is_cancelled(
    hand_made: Callable[[int], UnmanagedCluster], etcd: Path
) -> None:
    cluster = hand_made(1)
    check, version = create_checker(cluster), cluster.wait_until_healthy().version
    major, minor, _ = map(int, version.split("."))
    if (major, minor) < (3, 6):
        pytest.skip(f"etcd {version} cannot be downgraded")

    def list_downgrade_warnings_after(*arguments: str) -> list[str]:
        etcdctl = [etcd.with_name("etcdctl"), "--endpoints", cluster.endpoints[0], "downgrade", *arguments]
        subprocess.run(etcdctl, capture_output=True, check=True)
        return [warning.command for warning in check().warnings if warning.kind == "downgrade"]

    assert list_downgrade_warnings_after("enable", f"{major}.{minor - 1}") == ["etcdctl downgrade cancel"]
    assert list_downgrade_warnings_after("cancel") == []


# Compare real members with the stack's records, after some of them were restored, wiped or forced by hand.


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
    def stack(self) -> ManagedStack:
        return ManagedStack(self.services, events.STATE_PREFIX)

    def run_etcdctl(self, member: EtcdProcess, *arguments: str, check: bool = True) -> bool:
        command = [
            self.binary.with_name("etcdctl"),
            f"--endpoints={member.client_url}",
            "--dial-timeout=30s",  # A login can take longer than the default on a busy computer.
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


@pytest.mark.long
def test_restored_member_is_named_and_the_others_get_snapshots(tampered: TamperedCluster) -> None:
    first, *others = tampered.members
    assert tampered.compare() == {}

    tampered.restore([first])
    tampered.wait_until_serving(*others)

    assert tampered.compare() == {"etcd-1": "split"}
    assert tampered.take_snapshot() != "etcd-1"
    first.kill()
    assert tampered.compare() == {"etcd-1": "split"}


@pytest.mark.long
@pytest.mark.parametrize("groups", [[[0, 1]], [[0], [1], [2]]], ids=["two together", "all separately"])
def test_restored_majority_gets_no_snapshot(tampered: TamperedCluster, groups: list[list[int]]) -> None:
    tampered.restore(*([tampered.members[index] for index in group] for group in groups))

    assert tampered.compare() == {f"etcd-{index + 1}": "split" for group in groups for index in group}
    with pytest.raises(Refused):
        tampered.take_snapshot()


@pytest.mark.long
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
