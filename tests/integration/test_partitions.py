"""Resizes with network faults that `make faults` does not have: one-way loss, slow links, an isolated function.

Each instance, the function and the client have their own network namespace. After each fault, all acknowledged writes
are there, the cluster has the wanted members, and the next resize works.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from itertools import product
from pathlib import Path
from typing import Any, TypeVar

import pytest

from etcd_resize import cluster, provider, steps
from etcd_resize.cloudformation.request import parse
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import ClusterView
from etcd_resize.planning import resize, rules
from etcd_resize.stack import Stack as ClusterOfStack
from etcd_resize.upkeep import healing as replacing
from etcd_resize.upkeep.health import examine
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.writer import Figures, Keys, Writer, read_back
from playground.machines import network, tree
from playground.machines.machines import Conditions
from playground.machines.process_machine import ProcessMachine
from tests.support import events
from tests.support.by_hand import Stack, played_aws
from tests.support.cloudformation import address_of, instance_of
from tests.support.etcd import program, view
from tests.support.fake_aws import FakeInstances
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_clock import FakeClock

pytestmark = [pytest.mark.ci, pytest.mark.integration, pytest.mark.timeout(120)]

T = TypeVar("T")
CLONE_NEWNET = 0x40000000
"""For setns(2)."""
NOBODY = "02:00:00:00:00:99"
"""No machine has this hardware address. Packets to it are lost, and the sender gets no error."""
THIN = ("tbf", "rate", "1mbit", "burst", "2kb", "latency", "200ms")


class Network:
    """The addresses of the instances, the function and the client. Each has its own network namespace."""

    def __init__(self, made: network.Network) -> None:
        self.instances = [f"{made.prefix}.1.{number}" for number in range(11, 23)]
        self.function, self.client = f"{made.prefix}.2.1", f"{made.prefix}.2.2"
        self._everybody = [*self.instances, self.function, self.client]
        self._names = {address: made.attach(address)[0] for address in self._everybody}

    def within(self, address: str, work: Callable[[], T]) -> T:
        """Do the work at that address. The processes that it starts stay there."""

        def run() -> T:
            with Path("/run/netns", self._names[address]).open() as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "setns")
            return work()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(run).result()

    def lose(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Lose all packets from the senders to the receivers."""
        for sender, receiver in product(senders, receivers):
            if sender != receiver:
                neighbour = (receiver, "lladdr", NOBODY, "dev", "eth0", "nud", "permanent")
                network.ip("-n", self._names[sender], "neighbour", "replace", *neighbour)

    def part(self, some: Sequence[str], others: Sequence[str] = ()) -> None:
        """Cut ``some`` off from ``others``. Without ``others``, cut ``some`` off from everybody."""
        others = others or self._everybody
        self.lose(some, others)
        self.lose(others, some)

    def deafen(self, address: str) -> None:
        """The machine can send, but receives nothing."""
        self.lose(self._everybody, [address])

    def silence(self, address: str) -> None:
        """The machine can receive, but nobody receives its packets."""
        self.lose([address], self._everybody)

    def heal(self) -> None:
        """End all faults."""
        self.line("pfifo")
        for name in self._names.values():
            network.ip("-n", name, "neighbour", "flush", "dev", "eth0", "nud", "permanent")

    def line(self, *discipline: str) -> None:
        """Set how everybody sends. ``THIN`` is slow, and loses packets that do not fit."""
        for name in self._names.values():
            network.ip("netns", "exec", name, "tc", "qdisc", "replace", "dev", "eth0", "root", *discipline)


class Apart(Stack):
    """A stack whose instances, function and client are in different network namespaces."""

    def __init__(self, etcd: Path, folder: Path, made: Network) -> None:
        self.network = made
        self.patience = 30.0
        self.function, self.client = self._process(made.function), self._process(made.client)
        super().__init__(etcd, folder, made.instances, TimeoutSeconds="60")

    def _process(self, address: str) -> ProcessPoolExecutor:
        process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
        self.network.within(address, lambda: process.submit(int).result())  # a task starts the process
        return process

    def handle(self, event: dict[str, Any], budget: float = 0) -> dict[str, str]:
        sent = self.function.submit(handle, event, self.bucket, self.instances, self.budget, self.patience)
        answer, self.bucket, self.instances = sent.result()
        if isinstance(answer, EtcdResizeError):
            raise answer
        return answer

    def start(self, machine: ProcessMachine) -> None:
        self.network.within(str(machine.facts["address"]), lambda: machine.boot(Conditions()))

    def heal(self) -> tuple[str, list[str]]:
        """Let healing run for some minutes. Return what it reports, and its requests to EC2."""
        return self.function.submit(heal, self.bucket, self.instances, 4).result()

    def look(self) -> ClusterView:
        """The cluster as the client sees it."""
        return self.client.submit(view, self.endpoints).result()

    def leader(self) -> str:
        """The address of the leader."""
        wait_until(lambda: self.look().leader is not None, "somebody leads")
        leader = self.look().leader
        assert leader
        return leader.peer_urls[0].removeprefix("http://").removesuffix(":2380")

    def check(self) -> None:
        """Check that all members are healthy and protected, and that the cluster takes writes."""

        def whole() -> bool:
            try:
                observed = self.look()
            except EtcdResizeError:
                return False
            return len(observed.members) == len(self.listed) and all(
                voter.health.serving for voter in observed.voters
            )

        wait_until(whole, f"{len(self.listed)} voters serve", patience=30)
        begin = self.client.submit(acknowledged).result()
        wait_until(
            lambda: self.client.submit(acknowledged).result() > begin + 5, "writes are acknowledged", 30
        )
        assert self.protected() == [f"etcd-{number}" for number in range(1, len(self.listed) + 1)]

    def lost(self) -> list[int]:
        """Stop the client, and return the acknowledged writes that are lost."""
        figures, lost = self.client.submit(stop_writing, self.endpoints).result()
        assert figures.acked > 20
        return lost

    def stop(self) -> None:
        self.function.shutdown()
        self.client.shutdown()
        super().stop()


# ---- what the function and the client do, in processes of their own ----


def handle(
    sent: dict[str, Any], bucket: FakeBucket, instances: FakeInstances, budget: float, patience: float
) -> tuple[dict[str, str] | EtcdResizeError, FakeBucket, FakeInstances]:
    """The function handles an event. Return its answer or error, and the bucket and EC2 as they are afterwards."""
    for module in (rules, resize, steps, cluster):
        module.HEALTH_PATIENCE = patience  # type: ignore[attr-defined]
    answer: dict[str, str] | EtcdResizeError
    try:
        answer = provider.dispatch(played_aws(bucket, instances, time), parse(sent), budget)
    except EtcdResizeError as reason:
        answer = reason
    return answer, bucket, instances


def heal(bucket: FakeBucket, instances: FakeInstances, minutes: int) -> tuple[str, list[str]]:
    clock = FakeClock(now=time.time())
    services, healing = played_aws(bucket, instances, clock), ""
    for _ in range(minutes):
        clock.now += 60
        report = examine(ClusterOfStack(services, events.PREFIX))
        assert report
        healing = replacing.heal(ClusterOfStack(services, events.PREFIX), report, 3600.0).now
    return healing, instances.power_actions


_writers: list[tuple[Writer, Connections]] = []


def start_writing(endpoints: Sequence[str]) -> None:
    connections = Connections()
    writer = Writer(connections, lambda: endpoints, Keys("apart"))
    writer.start()
    _writers.append((writer, connections))


def acknowledged() -> int:
    return len(_writers[-1][0].ledger.numbers)


def stop_writing(endpoints: Sequence[str]) -> tuple[Figures, list[int]]:
    writer, connections = _writers.pop()
    writer.stop()
    lost = read_back(connections, endpoints, writer.keys, writer.ledger.numbers)
    connections.close()
    return writer.ledger.figures(), lost


# ---- the tests ----


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Apart]:
    """One stack for all tests, because its creation takes as long as a test."""
    if lacking := tree.missing():
        pytest.skip(lacking)
    folder = tmp_path_factory.mktemp("apart")
    with network.scratch(folder) as scratch:
        cluster = Apart(program(), folder, Network(scratch))
        yield cluster
        cluster.stop()


@pytest.fixture
def apart(stack: Apart) -> Iterator[Apart]:
    """The stack has three members, and a client writes to them."""
    stack.network.heal()
    stack.patience = 30.0
    stack.resize(3)
    stack.client.submit(start_writing, stack.endpoints).result()
    stack.check()
    yield stack
    stack.network.heal()
    stack.check()
    assert stack.lost() == []


def test_a_leader_apart_from_its_peers_is_followed_by_another_and_comes_back(apart: Apart) -> None:
    apart.patience = 2.0
    old = apart.leader()
    apart.network.part([old], [address for address in map(address_of, apart.listed) if address != old])
    wait_until(lambda: apart.leader() != old, "another one leads", patience=30)
    assert "is not healthy" in apart.deploy(4).reason


def test_a_function_that_is_cut_off_changes_nothing(apart: Apart) -> None:
    apart.patience = 2.0
    before = apart.look().members
    apart.network.part([apart.network.function])
    refused = apart.deploy(1)
    assert refused.reason.startswith(f"no endpoint answers: {apart.endpoints[0]}: ")
    assert [member.id for member in apart.look().members] == [member.id for member in before]
    apart.network.heal()
    apart.resize(2)


def test_healing_restarts_no_leader_that_only_the_function_does_not_reach(apart: Apart) -> None:
    """The followers report the leader. Nobody reports a follower, but the others have a quorum without it."""
    leader = apart.leader()
    apart.network.part([apart.network.function], [leader])
    output, result = apart.heal()
    assert "does not reach the leader" in output
    assert result == []
    apart.network.heal()
    other = next(entry for entry in apart.listed if address_of(entry) != leader)
    apart.network.part([apart.network.function], [address_of(other)])
    _, result = apart.heal()
    assert result == [f"restart {instance_of(other)}"]
    assert apart.leader() == leader


@pytest.mark.parametrize("fault", ["deafen", "silence"])
def test_one_way_of_a_member_is_lost(apart: Apart, fault: str) -> None:
    apart.patience = 2.0
    leader = apart.leader()
    victim = next(address for address in map(address_of, apart.listed) if address != leader)
    getattr(apart.network, fault)(victim)
    assert "is not healthy" in apart.deploy(4).reason
    apart.network.heal()
    apart.check()
    apart.resize(2)


def test_a_member_is_replaced_over_thin_lines(apart: Apart) -> None:
    apart.network.line(*THIN)
    apart.resize(3, Replace2="green")
