"""Run a real kube-apiserver and a service registry with short leases against a stack while it changes.

With ``-s``, these tests print what the clients see, and the size of a Lease for docs/contributing/benchmarks.md.
"""

from __future__ import annotations

import json
import os
import re
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from bench.libraries.client_libraries import read_leader_changes
from bench.libraries.client_results import DROPPED_WRITE_PATTERN, LEADER_CHANGE_TOLERANCE_SECONDS
from etcd_resize.etcd.client import create_client
from etcd_resize.planning.maintenance.housekeeping import DRAIN_THRESHOLD_BYTES
from etcd_resize.planning.recovery.point_in_time import MARGIN_SECONDS
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.memory_disk import move_data_to_memory_disk
from playground.load.world import World
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks, read_patroni_samples
from tests.support.checkout.doc_shell import DocShell
from tests.support.patroni.servers import Primary, Settings
from tests.support.processes import kubernetes
from tests.support.processes.clients import (
    DOCUMENTED_BUNDLE_FOLDER,
    GO,
    GO_LEASE_KEEPER_SOURCE,
    ClientProgram,
    build_go_client,
)
from tests.support.processes.etcd import require_etcd
from tests.support.processes.kubernetes import ApiServer, Traffic

pytestmark = [pytest.mark.stack, pytest.mark.timeout(2400)]

MEMBER_DISK_BYTES = 4 * 1024**3
"""Room for a database of 1 GB, its write-ahead log, and the copy that a defragmentation writes."""
NODE_LEASES_PATH = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
LEASE_RENEWAL_COUNT = 2000


class KubernetesStack:
    """The stack ``etcd`` of the documentation, with Kubernetes and a service registry as its clients."""

    def __init__(self, world: World, folder: Path, addresses: list[str], cleanup: ExitStack) -> None:
        kubeadm_config, self._history_config = read_code_samples("docs/guides/kubernetes.md", "yaml")
        self.world, self.desk, self._addresses, self._cleanup = (
            world,
            DocShell(world, folder),
            addresses,
            cleanup,
        )
        self._shared_bundle_folder, self._kubernetes_bundle_folder = (
            str(folder / "etcd-client"),
            str(folder / "k8s"),
        )
        """The folders that contain the shared bundle and the certificate of Kubernetes."""
        in_vpc = world.playground.in_vpc_prefix
        self._kubeadm = kubeadm_config.replace(DOCUMENTED_BUNDLE_FOLDER, self._kubernetes_bundle_folder)
        self.server = ApiServer(self._kubeadm, folder / "kubernetes", addresses.pop(), in_vpc)
        self._lease_log = folder / "leases.log"
        registry = build_go_client(
            folder / "go",
            GO.replace(DOCUMENTED_BUNDLE_FOLDER, self._shared_bundle_folder),
            GO_LEASE_KEEPER_SOURCE,
        )
        self.registry = ClientProgram(self._lease_log, [*in_vpc, registry])
        cleanup.callback(self.server.kill)
        cleanup.callback(self.registry.tear_down)
        self._change_count = 0

    def create(self, *, own_disks: bool = False, **parameters: str) -> None:
        """Create a cluster of three with the default timeouts, and start its clients.

        With ``own_disks``, each member keeps its data in memory. On a shared disk, one member's defragmentation or
        another test can stall the log of all members for longer than a short lease lasts. On AWS, each has a volume.
        """
        (add_certificate_commands,) = read_command_blocks("docs/guides/kubernetes.md")["Configure kubeadm"]
        self.world.resize(3, StabilizationSeconds="5", TimeoutSeconds="600", **parameters)
        if own_disks:
            for number in (1, 2, 3):
                self._cleanup.enter_context(move_data_to_memory_disk(self.world, number, MEMBER_DISK_BYTES))
        self.start_clients(add_certificate_commands)

    def start_clients(self, commands: list[str], **registry: str) -> None:
        """Write the certificates of both clients and restart them. ``commands`` write those of Kubernetes."""
        self.desk.run_commands([self.world.playground.get_outputs("etcd")["ClientBundleCommand"]])
        # The page copies the files to the nodes. Here, the command writes them where kube-apiserver reads them.
        commands = [f"{command} --folder {self._kubernetes_bundle_folder}" for command in commands]
        printed = self.desk.run_commands(["exec 2>notes", *commands])
        assert yaml.safe_load(printed)["etcd"] == yaml.safe_load(self._kubeadm)["etcd"]
        self.registry.restart(**registry)
        self.server.start()

    def enable_auth_and_start_patroni(self) -> Primary:
        """Enable authentication, start a Patroni, and check that Kubernetes still compacts.

        Kubernetes logs in with its certificate. Patroni and the registry use passwords.
        """
        login = self._add_user("orders", "/service/orders/")
        etcd = (
            read_patroni_samples().by_name.replace(DOCUMENTED_BUNDLE_FOLDER, self._shared_bundle_folder)
            + f"  username: orders\n  password: {login}\n"
        )
        settings = Settings("orders", etcd, in_vpc=self.world.playground.in_vpc_prefix)
        patroni = Primary(settings, self.desk.folder / "orders", self._addresses.pop())
        self._cleanup.callback(patroni.tear_down)
        password = self._add_user("registry", "/services/")
        self.registry.restart(LEASES="continue", ETCD_USER="registry", ETCD_PASSWORD=password)
        with self.assert_nothing_lost("user enable-auth") as traffic:
            self.desk.run_commands(["etcd-resize user enable-auth --no-disconnect"], answers="etcd\n")
            compactions = self._compaction_count
            patroni.start()
            wait_until(lambda: self._compaction_count > compactions, "Kubernetes compacts")
        assert traffic.failed == []
        return patroni

    def _add_user(self, name: str, prefix: str) -> str:
        printed = self.desk.run_commands([f"etcd-resize user add {name} --prefix {prefix}"])
        (password,) = re.findall(r"^  password: (.*)", printed, re.MULTILINE)
        return str(password)

    @property
    def _compaction_count(self) -> int:
        return (
            (self.world.get_machine(1).folder / "etcd.log")
            .read_text(encoding="utf-8")
            .count("compact tree index")
        )

    @contextmanager
    def generate_traffic(self, change: str) -> Iterator[Traffic]:
        """Write and watch during the block. Afterwards, the watcher's state must equal etcd's."""
        self._change_count += 1
        renewals, begin = len(self._renewal_delays), time.monotonic()
        with Traffic(self.server, f"change{self._change_count}") as traffic:
            yield traffic
        print(  # noqa: T201
            f"\n{change}, {time.monotonic() - begin:.0f} s: {traffic}; {self.server.compacted_watches} compacted"
            f" watches so far; a lease waited {max(self._renewal_delays[renewals:], default=0)} s"
        )

    @property
    def _renewal_delays(self) -> list[float]:
        return [
            *map(float, re.findall(r"renewed after (\S+)\n", self._lease_log.read_text(encoding="utf-8")))
        ]

    @contextmanager
    def assert_nothing_lost(self, change: str) -> Iterator[Traffic]:
        """Assert that the block loses no write, event or lease, and that the documented retries hide all failures."""
        with self.generate_traffic(change) as traffic:
            yield traffic
        assert traffic.given_up == []
        assert [name for name in traffic.acknowledged if traffic.watched_counts[name] != 1] == []
        assert (traffic.list_count, self.server.compacted_watches) == (1, 0)
        self.registry.assert_still_writing()

    def run_changes(self, *commands: str) -> None:
        """Run etcd-resize commands under traffic. Only a leader change or a defragmentation may fail a write."""
        with self.assert_nothing_lost(", ".join(commands)) as traffic:
            self.desk.run_commands([f"etcd-resize {command}" for command in commands])

        elections = read_leader_changes(self.world.playground)
        pauses = self._read_defragmentations()
        for write in traffic.failed:
            # A client can reconnect to a member that is being defragmented, and wait there for its whole timeout.
            if "timed out" in write.message and any(
                start - 1 <= write.started_at and write.failed_at <= end + 1 for start, end in pauses
            ):
                continue

            earliest = write.started_at - LEADER_CHANGE_TOLERANCE_SECONDS
            # A leader drops writes as soon as it begins a transfer, which is before the election.
            latest = max(write.failed_at, write.started_at + LEADER_CHANGE_TOLERANCE_SECONDS)
            assert DROPPED_WRITE_PATTERN.search(write.message), write
            assert any(earliest <= election <= latest for election in elections), write

    def _read_defragmentations(self) -> list[tuple[float, float]]:
        """Return the times at which each defragmentation of a current member has begun and ended."""
        periods: list[tuple[float, float]] = []
        for machine in self.world.machines:
            log = (machine.folder / "etcd.log").read_text(encoding="utf-8")
            stamps = re.findall(
                r'"ts":"([^"]+)".*"msg":"(?:defragmenting|finished defragmenting directory)"', log
            )
            times = [datetime.fromisoformat(stamp).timestamp() for stamp in stamps]
            periods += zip(times[::2], times[1::2], strict=True)
        return periods

    @contextmanager
    def add_ballast(self, megabytes: int) -> Iterator[None]:
        """Add this many megabytes of data to etcd during the block."""
        with create_client(self.world.endpoints[0], self.world.client_bundle(), timeout=30) as etcd:
            for number in range(megabytes):
                etcd.put(f"/ballast/{number}", b"-" * 10**6)
                if number % 20 == 0:
                    os.sync()  # All members share one disk, and must not wait for it later.
        yield
        with create_client(self.world.endpoints[0], self.world.client_bundle(), timeout=30) as etcd:
            etcd.delete_prefix("/ballast/")

    def defragment(self) -> None:
        """Defragment a large database, and assert that each member restarted first and has not led since."""
        self.run_changes("defragment")
        for number in (1, 2, 3):
            log = (self.world.get_machine(number).folder / "etcd.log").read_text(encoding="utf-8")
            log_events = re.findall('received signal|became leader|"defragmenting"', log)
            assert log_events[log_events.index('"defragmenting"') - 1] == "received signal"

    def kill_and_restart_leader(self) -> None:
        leader = self.world.wait_for_healthy_voters(3).leader
        assert leader
        number = int(leader.name.rpartition("-")[2])
        with self.assert_nothing_lost("the leader is killed") as traffic:
            self.world.kill(number)
            wait_until(lambda: self.world.read_cluster_view().has_quorum, "there is another leader")
            traffic.wait_for_more_writes()
            self.world.restart(number)
            self.world.wait_for_healthy_voters(3)

    def restore_deleted_configmap(self) -> None:
        """Restore the key of a deleted ConfigMap, and assert that kube-apiserver serves it without a restart."""
        configmap = {"metadata": {"name": "orders"}, "data": {"currency": "EUR"}}
        created = self.server.call_api("POST", kubernetes.CONFIGMAPS_PATH, configmap)
        path = f"{kubernetes.CONFIGMAPS_PATH}/orders"
        (snapshot,) = self.desk.run_commands(["etcd-resize snapshot"]).split()
        self.server.call_api("DELETE", path)
        assert self.server.call_api("GET", path)["reason"] == "NotFound"
        with self.assert_nothing_lost("restore --prefix") as traffic:
            self.desk.run_commands(
                [f"etcd-resize restore {snapshot} --prefix {kubernetes.CONFIGMAPS_KEY_PREFIX} --yes"]
            )
        assert (traffic.failed, traffic.watched_counts["orders"]) == ([], 1)
        restored = self.server.call_api("GET", path)
        assert (restored["data"], restored["metadata"]["uid"]) == (
            created["data"],
            created["metadata"]["uid"],
        )

    def leave_compaction_to_etcd(self) -> None:
        """Add the page's section on the history to kubeadm's configuration, and restart kube-apiserver."""
        self.server.configure(self._kubeadm + self._history_config)
        self.server.start()

    def wait_for_compactions(self, count: int) -> None:
        """Wait until etcd has compacted its history this many more times."""
        expected = self._compaction_count + count
        wait_until(lambda: self._compaction_count >= expected, "etcd compacts", kubernetes.TIMEOUT_SECONDS)

    def assert_no_compaction(self, seconds: float) -> None:
        """Let this much time pass, and assert that etcd has not compacted its history meanwhile."""
        compactions = self._compaction_count
        time.sleep(seconds)
        assert self._compaction_count == compactions

    def create_configmap(self, name: str) -> str:
        """Create a ConfigMap, and return its path in the API."""
        configmap = {"metadata": {"name": name}, "data": {"currency": "EUR"}}
        assert self.server.call_api("POST", kubernetes.CONFIGMAPS_PATH, configmap)["kind"] == "ConfigMap"
        return f"{kubernetes.CONFIGMAPS_PATH}/{name}"

    def run_history(self) -> str:
        """Run the page's ``history`` command for the namespace of the tests, and return its output."""
        (commands,) = read_command_blocks("docs/guides/kubernetes.md")["Restore deleted objects"]
        return self.desk.run_commands(
            commands, {"/registry/configmaps/shop/": kubernetes.CONFIGMAPS_KEY_PREFIX}
        )

    def measure_history_of_lease_renewal(self) -> float:
        """Renew a node's Lease as a kubelet does, and return by how many bytes each renewal grows the database."""
        node = "ip-10-0-100-100.eu-central-1.compute.internal"
        owner = {"apiVersion": "v1", "kind": "Node", "name": node, "uid": str(uuid.uuid4())}
        lease: dict[str, Any] = {
            "metadata": {"name": node, "ownerReferences": [owner]},
            "spec": {"holderIdentity": node, "leaseDurationSeconds": 40},
        }
        lease = self.server.call_api("POST", f"{NODE_LEASES_PATH}?fieldManager=kubelet", lease)
        bytes_before = self._read_bytes_in_use()

        with closing(self.server.connect()) as connection:
            for _ in range(LEASE_RENEWAL_COUNT):
                lease["spec"]["renewTime"] = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
                path = f"{NODE_LEASES_PATH}/{node}?fieldManager=kubelet"
                lease = json.load(kubernetes.send_request(connection, path, lease, "PUT"))

        return (self._read_bytes_in_use() - bytes_before) / LEASE_RENEWAL_COUNT

    def _read_bytes_in_use(self) -> int:
        return max(member.health.db_in_use for member in self.world.read_cluster_view().members)

    def restore_snapshot(self) -> None:
        """Restore a snapshot, and assert that Kubernetes forgets exactly the discarded writes without a restart."""
        self.registry.tear_down()  # A restore revokes short leases.
        with self.generate_traffic("restore") as traffic:
            kept = set(traffic.acknowledged)
            (snapshot,) = self.desk.run_commands(["etcd-resize snapshot"]).split()
            traffic.wait_for_more_writes()
            discarded = set(traffic.acknowledged[-kubernetes.WRITER_COUNT :])
            self.desk.run_commands([f"etcd-resize restore {snapshot}"], answers="etcd\n")
            traffic.wait_for_more_writes()
            restored = len(traffic.acknowledged)
        assert kept | set(traffic.acknowledged[restored:]) <= set(traffic.watched_counts)
        assert not discarded & set(traffic.watched_counts)
        assert traffic.list_count > 1
        # This proves that the counter works for the other changes.
        assert self.server.compacted_watches


@pytest.fixture
def cluster(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> Iterator[KubernetesStack]:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "etcd")
    with ExitStack() as cleanup:
        yield KubernetesStack(world, tmp_path, addresses, cleanup)


@pytest.mark.long
def test_kubernetes_and_short_leases_lose_nothing_in_a_resize(cluster: KubernetesStack) -> None:
    cluster.create(own_disks=True)
    cluster.run_changes("resize 5", "resize 3")


@pytest.mark.long
def test_kubernetes_and_short_leases_lose_nothing_while_members_change(cluster: KubernetesStack) -> None:
    cluster.create(own_disks=True)
    cluster.run_changes("resize 5", "resize 3")
    with cluster.add_ballast(DRAIN_THRESHOLD_BYTES // 10**6 + 1):
        cluster.defragment()
    patroni = cluster.enable_auth_and_start_patroni()
    cluster.run_changes("defragment")
    cluster.run_changes("replace --all")
    cluster.restore_deleted_configmap()
    cluster.kill_and_restart_leader()
    patroni.wait_for_renewal()
    patroni.assert_still_writing()
    patroni.tear_down()  # docs/incidents/safe-order.md describes the safe order for a restore.
    cluster.restore_snapshot()


@pytest.mark.long
def test_kubernetes_and_short_leases_lose_nothing_in_upgrades_and_ca_rotation(
    cluster: KubernetesStack,
) -> None:
    (renew_certificate_commands,) = read_command_blocks("docs/guides/kubernetes.md")[
        "Change the certificate authority"
    ]
    for version in tools.SUPPORTED_ETCD_VERSIONS:
        require_etcd(version)
    first, *newer = map(cluster.world.playground.format_etcd_version_parameter, tools.SUPPORTED_ETCD_VERSIONS)
    cluster.create(EtcdVersion=first)
    for version in newer:
        cluster.run_changes(f"upgrade {version}")
    for authorities in ("1,2", "2,1", "2"):
        cluster.run_changes(f"deploy TlsAuthorities={authorities}")
        cluster.start_clients(renew_certificate_commands, LEASES="continue")
    # This restarts each member.
    cluster.run_changes("client add other", "client revoke other --disconnect")


@pytest.mark.long
def test_short_leases_outlast_the_defragmentation_of_a_large_database(cluster: KubernetesStack) -> None:
    cluster.create(own_disks=True)
    with cluster.add_ballast(1000):
        cluster.defragment()


@pytest.mark.long
def test_deleted_configmap_can_be_restored_only_if_kubernetes_leaves_the_compaction_to_etcd(
    cluster: KubernetesStack,
) -> None:
    cluster.create()
    cluster.server.call_api("DELETE", cluster.create_configmap("forgotten"))
    cluster.wait_for_compactions(3)
    assert "No deletion was found" in cluster.run_history()

    cluster.leave_compaction_to_etcd()
    renewal_bytes = cluster.measure_history_of_lease_renewal()
    print(f"\neach renewal of a node's Lease adds {renewal_bytes:.0f} bytes")  # noqa: T201
    assert 700 < renewal_bytes < 1100  # The page computes the size of the history from this.

    path = cluster.create_configmap("orders")
    created = cluster.server.call_api("GET", path)
    # The health check records a time for --before.
    cluster.world.playground.invoke_function("etcd", "Watch/ClusterHealth")
    cluster.assert_no_compaction(MARGIN_SECONDS + 1)

    deleted_at = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    cluster.server.call_api("DELETE", path)
    cluster.assert_no_compaction(3 * kubernetes.COMPACTION_SECONDS)
    assert cluster.server.call_api("GET", path)["reason"] == "NotFound"

    preview = cluster.desk.run_commands(
        [f"etcd-resize restore --prefix {kubernetes.CONFIGMAPS_KEY_PREFIX} --before {deleted_at} --dry-run"]
    )
    assert f"{kubernetes.CONFIGMAPS_KEY_PREFIX}orders" in preview

    history = cluster.run_history()
    assert "1 key was deleted" in history
    (restore_command,) = re.findall(r"(?m)^ +(etcd-resize .*restore s3://.+)$", history)
    cluster.desk.run_commands([restore_command], answers="etcd\n")

    restored = cluster.server.call_api("GET", path)
    assert (restored["data"], restored["metadata"]["uid"]) == (created["data"], created["metadata"]["uid"])


@pytest.mark.long
def test_kubernetes_loses_nothing_if_only_etcd_compacts(cluster: KubernetesStack) -> None:
    cluster.create(AutoCompactionRetention="1m")
    cluster.leave_compaction_to_etcd()

    with cluster.assert_nothing_lost("etcd compacts"):
        cluster.wait_for_compactions(1)

    cluster.run_changes("replace --all")
