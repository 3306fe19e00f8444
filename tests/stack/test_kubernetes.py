"""A real kube-apiserver and a service registry with short leases run on a stack while it changes.

With ``-s``, these tests print the figures of docs/kubernetes.md.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml

from etcd_resize.etcd.client import client
from etcd_resize.planning.housekeeping import BRIEF_BYTES
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support import kubernetes
from tests.support.clients import BUNDLE, BY_NAME, GO, GO_LEASES, Program, in_go
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.kubernetes import ApiServer, Traffic
from tests.support.pages import blocks, texts
from tests.support.patroni import Primary, Settings

pytestmark = [pytest.mark.stack, pytest.mark.timeout(2400)]

(KUBEADM,) = texts("docs/kubernetes.md", "yaml")
(ADD,) = blocks("docs/kubernetes.md")["Configure kubeadm"]
(RENEW,) = blocks("docs/kubernetes.md")["Change the certificate authority"]
OF_LEADERS = re.compile("request timed out|leader changed|proposal dropped")
"""etcd's errors for a write that it loses while the leadership moves."""


class Cluster:
    """The stack ``etcd`` of the pages, with Kubernetes and a service registry."""

    def __init__(self, world: World, folder: Path, addresses: list[str], ending: ExitStack) -> None:
        self.world, self.desk, self._addresses, self._ending = world, Desk(world, folder), addresses, ending
        self._shared, self._own = str(folder / "etcd-client"), str(folder / "k8s")
        """The folders with the shared bundle, and with the certificate of Kubernetes."""
        in_vpc = world.playground.in_vpc
        self._kubeadm = KUBEADM.replace(BUNDLE, self._own)
        self.server = ApiServer(self._kubeadm, folder / "kubernetes", addresses.pop(), in_vpc)
        self._leases = folder / "leases.log"
        registry = in_go(folder / "go", GO.replace(BUNDLE, self._shared), GO_LEASES)
        self.registry = Program(self._leases, [*in_vpc, registry])
        ending.callback(self.server.end)
        ending.callback(self.registry.end)
        self._changes = 0

    def create(self, **parameters: str) -> None:
        self.world.resize(3, StabilizationSeconds="5", TimeoutSeconds="600", **parameters)  # the defaults
        self.start_clients(ADD)

    def start_clients(self, lines: list[str], **registry: str) -> None:
        """Give both clients their files, and start them again. ``lines``: the command for those of Kubernetes."""
        self.desk.type([self.world.playground.outputs("etcd")["ClientBundleCommand"]])
        printed = self.desk.type(["exec 2>notes", *lines], {BUNDLE: self._own})
        assert yaml.safe_load(printed)["etcd"] == yaml.safe_load(self._kubeadm)["etcd"]
        self.registry.restart(**registry)
        self.server.start()

    def enable_users_with_patroni(self) -> Primary:
        """Kubernetes logs in by its certificate, and still compacts. Patroni and the registry have passwords."""
        login = self._add_user("orders", "/service/orders/")
        etcd = BY_NAME.replace(BUNDLE, self._shared) + f"  username: orders\n  password: {login}\n"
        settings = Settings("orders", etcd, in_vpc=self.world.playground.in_vpc)
        patroni = Primary(settings, self.desk.folder / "orders", self._addresses.pop())
        self._ending.callback(patroni.end)
        password = self._add_user("registry", "/services/")
        self.registry.restart(LEASES="continue", ETCD_USER="registry", ETCD_PASSWORD=password)
        with self.losing_nothing("user enable-auth") as traffic:
            self.desk.type(["etcd-resize user enable-auth"], answers="etcd\n")
            compactions = self._compactions
            patroni.start()
            wait_until(lambda: self._compactions > compactions, "Kubernetes compacts")
        assert traffic.failed == []
        return patroni

    def _add_user(self, name: str, prefix: str) -> str:
        printed = self.desk.type([f"etcd-resize user add {name} --prefix {prefix}"])
        (password,) = re.findall(r"^  password: (.*)", printed, re.MULTILINE)
        return str(password)

    @property
    def _compactions(self) -> int:
        return (
            (self.world.machine(1).folder / "etcd.log")
            .read_text(encoding="utf-8")
            .count("compact tree index")
        )

    @contextmanager
    def traffic(self, change: str) -> Iterator[Traffic]:
        """Write and watch during the block. Afterwards, the watcher has exactly what etcd has."""
        self._changes += 1
        renewals, begin = len(self._renewals), time.monotonic()
        with Traffic(self.server, f"change{self._changes}") as traffic:
            yield traffic
        print(  # noqa: T201
            f"\n{change}, {time.monotonic() - begin:.0f} s: {traffic}; {self.server.compacted_watches} compacted"
            f" watches so far; a lease waited {max(self._renewals[renewals:], default=0)} s"
        )

    @property
    def _renewals(self) -> list[float]:
        return [*map(float, re.findall(r"renewed after (\S+)\n", self._leases.read_text(encoding="utf-8")))]

    @contextmanager
    def losing_nothing(self, change: str) -> Iterator[Traffic]:
        """No write, no event and no lease is lost during the block, and no write fails with the page's retries."""
        with self.traffic(change) as traffic:
            yield traffic
        assert traffic.given_up == []
        assert [name for name in traffic.acknowledged if traffic.seen[name] != 1] == []
        assert (traffic.lists, self.server.compacted_watches) == (1, 0)
        self.registry.assert_unharmed()

    def change(self, *commands: str) -> None:
        """Type commands. Without retries, only a move of the leadership may cost a write."""
        with self.losing_nothing(", ".join(commands)) as traffic:
            self.desk.type([f"etcd-resize {command}" for command in commands])
        assert [error for error in traffic.failed if not OF_LEADERS.search(error)] == []

    @contextmanager
    def filled(self, megabytes: int) -> Iterator[None]:
        """etcd has so much more during the block."""
        with client(self.world.endpoints[0], self.world.client_bundle(), timeout=30) as etcd:
            for number in range(megabytes):
                etcd.put(f"/ballast/{number}", b"-" * 10**6)
                if number % 20 == 0:
                    os.sync()  # all members share one disk, and must not wait for it later
        yield
        with client(self.world.endpoints[0], self.world.client_bundle(), timeout=30) as etcd:
            etcd.delete_prefix("/ballast/")

    def defragment(self) -> None:
        """With a large database. Each member has restarted before its turn, and has not led since then."""
        self.change("defragment")
        for number in (1, 2, 3):
            log = (self.world.machine(number).folder / "etcd.log").read_text(encoding="utf-8")
            story = re.findall('received signal|became leader|"defragmenting"', log)
            assert story[story.index('"defragmenting"') - 1] == "received signal"

    def lose_leader(self) -> None:
        leader = self.world.wait_whole(3).leader
        assert leader
        number = int(leader.name.rpartition("-")[2])
        with self.losing_nothing("the leader is killed") as traffic:
            self.world.kill(number)
            wait_until(lambda: self.world.view().has_quorum, "there is another leader")
            traffic.go_on()
            self.world.restart(number)
            self.world.wait_whole(3)

    def restore(self) -> None:
        """Go back to a snapshot. Without a restart, Kubernetes forgets what the restore discards, and only that."""
        self.registry.end()  # a restore revokes short leases
        with self.traffic("restore") as traffic:
            kept = set(traffic.acknowledged)
            (snapshot,) = self.desk.type(["etcd-resize snapshot"]).split()
            traffic.go_on()
            discarded = set(traffic.acknowledged[-kubernetes.WRITERS :])
            self.desk.type([f"etcd-resize restore {snapshot}"], answers="etcd\n")
            traffic.go_on()
            restored = len(traffic.acknowledged)
        assert kept | set(traffic.acknowledged[restored:]) <= set(traffic.seen)
        assert not discarded & set(traffic.seen)
        assert traffic.lists > 1
        assert self.server.compacted_watches  # so the count of the other changes can be above 0


@pytest.fixture
def cluster(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> Iterator[Cluster]:
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "etcd")
    with ExitStack() as ending:
        yield Cluster(world, tmp_path, addresses, ending)


@pytest.mark.ci
def test_kubernetes_and_short_leases_lose_nothing_while_members_change(cluster: Cluster) -> None:
    cluster.create()
    cluster.change("resize 5", "resize 3")
    with cluster.filled(BRIEF_BYTES // 10**6 + 1):
        cluster.defragment()
    patroni = cluster.enable_users_with_patroni()
    cluster.change("defragment")
    cluster.change("replace --all")
    cluster.lose_leader()
    patroni.wait_for_renewal()
    patroni.assert_unharmed()
    patroni.end()  # docs/patroni.md has the order for a restore
    cluster.restore()


@pytest.mark.long
def test_kubernetes_and_short_leases_lose_nothing_in_upgrades_and_with_another_authority(
    cluster: Cluster,
) -> None:
    for version in tools.SUPPORTED:
        program(version)
    first, *newer = map(cluster.world.playground.etcd_version, tools.SUPPORTED)
    cluster.create(EtcdVersion=first)
    for version in newer:
        cluster.change(f"upgrade {version}")
    for authorities in ("1,2", "2,1", "2"):
        cluster.change(f"deploy TlsAuthorities={authorities}")
        cluster.start_clients(RENEW, LEASES="continue")
    cluster.change("client add other", "client revoke other --disconnect")  # it restarts each member


@pytest.mark.long
def test_short_leases_outlast_the_defragmentation_of_a_large_database(cluster: Cluster) -> None:
    cluster.create()
    with cluster.filled(1000):
        cluster.defragment()
