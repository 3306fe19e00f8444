"""Test resizes under network faults that `make faults` lacks: one-way loss, slow links, and an isolated function.

Each instance, the function and the client have their own network namespace. After each fault, all acknowledged
writes must exist, the cluster must have the desired members, and the next resize must work.

If etcd keeps refusing that resize with "unhealthy cluster", look for a last "peer became inactive" in the leader's
log. tests/scenarios/health/test_stale_links.py describes this rare fault of etcd.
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

from etcd_resize.cloudformation.request import parse_request
from etcd_resize.engine import control_loop
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError
from etcd_resize.handlers import provider
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.membership import ClusterView
from etcd_resize.planning import resize, rules
from etcd_resize.resources import cluster
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.writer import KeySequence, Writer, WriteStatistics, find_lost_writes
from playground.machines import network, rootfs
from playground.machines.machines import BootConditions
from playground.machines.process_machine import ProcessMachine
from tests.support.fakes.builders import events
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.aws import FakeInstances, FakeStacks
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_instance
from tests.support.processes.etcd import read_cluster_view, require_etcd
from tests.support.processes.process_stack import ProcessStack, create_services_with_fake_aws

pytestmark = [pytest.mark.long, pytest.mark.integration]

T = TypeVar("T")
CLONE_NEWNET = 0x40000000
"""The flag of setns(2) that selects a network namespace."""
UNUSED_MAC_ADDRESS = "02:00:00:00:00:99"
"""No machine has this hardware address, so packets to it are dropped without an error for the sender."""
SLOW_LINK_QDISC = ("tbf", "rate", "1mbit", "burst", "2kb", "latency", "200ms")


class FaultyNetwork:
    """The network namespaces of the instances, the function and the client, with ways to inject faults."""

    def __init__(self, scratch_network: network.Network) -> None:
        self.instances = [f"{scratch_network.prefix}.1.{number}" for number in range(11, 23)]
        self.function, self.client = f"{scratch_network.prefix}.2.1", f"{scratch_network.prefix}.2.2"
        self._all_addresses = [*self.instances, self.function, self.client]
        self._namespaces = {
            address: scratch_network.attach_machine(address)[0] for address in self._all_addresses
        }

    def run_in_namespace(self, address: str, work: Callable[[], T]) -> T:
        """Call ``work`` in the network namespace of this address. Processes that it starts stay there."""

        def run() -> T:
            with Path("/run/netns", self._namespaces[address]).open() as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "setns")
            return work()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(run).result()

    def drop_packets(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Drop all packets from the senders to the receivers."""
        for sender, receiver in product(senders, receivers):
            if sender != receiver:
                neighbour = (receiver, "lladdr", UNUSED_MAC_ADDRESS, "dev", "eth0", "nud", "permanent")
                network.run_ip("-n", self._namespaces[sender], "neighbour", "replace", *neighbour)

    def partition(self, isolated: Sequence[str], others: Sequence[str] = ()) -> None:
        """Cut ``isolated`` off from ``others``, or from all addresses if ``others`` is empty."""
        others = others or self._all_addresses
        self.drop_packets(isolated, others)
        self.drop_packets(others, isolated)

    def deafen(self, address: str) -> None:
        """Drop all packets to this address. The machine can still send."""
        self.drop_packets(self._all_addresses, [address])

    def silence(self, address: str) -> None:
        """Drop all packets from this address. The machine can still receive."""
        self.drop_packets([address], self._all_addresses)

    def clear_faults(self) -> None:
        """Remove all injected faults."""
        self.set_qdisc("pfifo")
        for name in self._namespaces.values():
            network.run_ip("-n", name, "neighbour", "flush", "dev", "eth0", "nud", "permanent")

    def set_qdisc(self, *discipline: str) -> None:
        """Set the queueing discipline of all senders. ``SLOW_LINK_QDISC`` is slow and drops excess packets."""
        for name in self._namespaces.values():
            network.run_ip(
                "netns", "exec", name, "tc", "qdisc", "replace", "dev", "eth0", "root", *discipline
            )


class NamespacedStack(ProcessStack):
    """A stack whose instances, function and client are in different network namespaces."""

    def __init__(self, etcd: Path, folder: Path, faulty_network: FaultyNetwork) -> None:
        self.network = faulty_network
        self.health_timeout = 30.0
        self.function, self.client = (
            self._start_worker(faulty_network.function),
            self._start_worker(faulty_network.client),
        )
        super().__init__(etcd, folder, faulty_network.instances, TimeoutSeconds="60")

    def _start_worker(self, address: str) -> ProcessPoolExecutor:
        process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
        # Submitting a task starts the process.
        self.network.run_in_namespace(address, lambda: process.submit(int).result())
        return process

    def dispatch_event(self, event: dict[str, Any], budget: float = 0) -> dict[str, str]:
        future = self.function.submit(
            handle_event, event, self.bucket, self.instances, self.budget, self.health_timeout
        )
        response, self.bucket, self.instances = future.result()
        if isinstance(response, EtcdResizeError):
            raise response
        return response

    def boot_machine(self, machine: ProcessMachine) -> None:
        self.network.run_in_namespace(str(machine.record["address"]), lambda: machine.boot(BootConditions()))

    def run_healing(self) -> tuple[str, list[str]]:
        """Run healing for four simulated minutes, and return its report and its requests to EC2."""
        return self.function.submit(simulate_healing, self.bucket, self.instances, 4).result()

    def observe_cluster(self) -> ClusterView:
        """Return the cluster as the client sees it."""
        return self.client.submit(read_cluster_view, self.endpoints).result()

    def wait_for_leader(self) -> str:
        """Wait until there is a leader, and return its address."""
        wait_until(lambda: self.observe_cluster().leader is not None, "somebody leads")
        leader = self.observe_cluster().leader
        assert leader
        return leader.peer_urls[0].removeprefix("http://").removesuffix(":2380")

    def assert_healthy(self) -> None:
        """Assert that all members are healthy and protected, and that the cluster accepts writes."""

        def are_all_members_serving() -> bool:
            try:
                observed = self.observe_cluster()
            except EtcdResizeError:
                return False
            return len(observed.members) == len(self.member_entries) and all(
                voter.health.serving for voter in observed.voters
            )

        wait_until(are_all_members_serving, f"{len(self.member_entries)} voters serve", timeout=30)
        begin = self.client.submit(count_acknowledged_writes).result()
        wait_until(
            lambda: self.client.submit(count_acknowledged_writes).result() > begin + 5,
            "writes are acknowledged",
            30,
        )
        assert self.list_termination_protected_members() == [
            f"etcd-{number}" for number in range(1, len(self.member_entries) + 1)
        ]

    def find_lost_writes(self) -> list[int]:
        """Stop the client, and return the acknowledged writes that are lost."""
        figures, lost = self.client.submit(stop_writing, self.endpoints).result()
        assert figures.acked > 20
        return lost

    def stop(self) -> None:
        self.function.shutdown()
        self.client.shutdown()
        super().stop()


# ---- Code that the function and the client run in their own processes ----


def handle_event(
    event: dict[str, Any], bucket: FakeBucket, instances: FakeInstances, budget: float, health_timeout: float
) -> tuple[dict[str, str] | EtcdResizeError, FakeBucket, FakeInstances]:
    """Handle an event as the function does, and return its response or error, the bucket and the instances."""
    for module in (rules, resize, control_loop, cluster):
        assert hasattr(module, "HEALTH_TIMEOUT_SECONDS"), module
        module.HEALTH_TIMEOUT_SECONDS = health_timeout  # type: ignore[attr-defined]
    response: dict[str, str] | EtcdResizeError
    stacks = FakeStacks(StackDescription("UPDATE_IN_PROGRESS"))
    event = stacks.begin_turn(event, time)
    try:
        response = provider.dispatch_request(
            create_services_with_fake_aws(bucket, instances, time, stacks), parse_request(event), budget
        )
    except EtcdResizeError as reason:
        response = reason
    return response, bucket, instances


def simulate_healing(bucket: FakeBucket, instances: FakeInstances, minutes: int) -> tuple[str, list[str]]:
    clock = FakeClock(now=time.time())
    services, healing = create_services_with_fake_aws(bucket, instances, clock), ""
    for _ in range(minutes):
        clock.now += 60
        report = check_cluster_health(ManagedStack(services, events.STATE_PREFIX))
        assert report
        healing = heal_dead_member(ManagedStack(services, events.STATE_PREFIX), report, 3600.0).step_text
    return healing, instances.power_actions


_writers: list[tuple[Writer, Connections]] = []


def start_writing(endpoints: Sequence[str]) -> None:
    connections = Connections()
    writer = Writer(connections, lambda: endpoints, KeySequence("apart"))
    writer.start()
    _writers.append((writer, connections))


def count_acknowledged_writes() -> int:
    return len(_writers[-1][0].ledger.acked_numbers)


def stop_writing(endpoints: Sequence[str]) -> tuple[WriteStatistics, list[int]]:
    writer, connections = _writers.pop()
    writer.stop()
    lost = find_lost_writes(connections, endpoints, writer.keys, writer.ledger.acked_numbers)
    connections.close()
    return writer.ledger.compute_statistics(), lost


# ---- Tests ----


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamespacedStack]:
    """Create one stack for all tests, because its creation takes as long as a test."""
    if lacking := rootfs.describe_missing_requirement():
        pytest.skip(lacking)
    folder = tmp_path_factory.mktemp("apart")
    with network.create_temporary_network(folder) as scratch:
        cluster = NamespacedStack(require_etcd(), folder, FaultyNetwork(scratch))
        yield cluster
        cluster.stop()


@pytest.fixture
def apart(stack: NamespacedStack) -> Iterator[NamespacedStack]:
    """Resize the stack to three members, and write to them during the test."""
    stack.network.clear_faults()
    stack.health_timeout = 30.0
    stack.resize(3)
    stack.client.submit(start_writing, stack.endpoints).result()
    stack.assert_healthy()
    yield stack
    stack.network.clear_faults()
    stack.assert_healthy()
    assert stack.find_lost_writes() == []


def test_partitioned_leader_is_succeeded_and_later_rejoins(apart: NamespacedStack) -> None:
    apart.health_timeout = 2.0
    old = apart.wait_for_leader()
    apart.network.partition(
        [old], [address for address in map(get_entry_address, apart.member_entries) if address != old]
    )
    wait_until(lambda: apart.wait_for_leader() != old, "another one leads", timeout=30)
    assert "is not healthy" in apart.deploy(4).reason


def test_a_function_that_is_cut_off_changes_nothing(apart: NamespacedStack) -> None:
    apart.health_timeout = 2.0
    before = apart.observe_cluster().members
    apart.network.partition([apart.network.function])
    refused = apart.deploy(1)
    assert refused.reason.startswith(f"no endpoint answers: {apart.endpoints[0]}: ")
    assert [member.id for member in apart.observe_cluster().members] == [member.id for member in before]
    apart.network.clear_faults()
    apart.resize(2)


def test_healing_does_not_restart_a_leader_that_only_the_function_cannot_reach(
    apart: NamespacedStack,
) -> None:
    """The followers confirm that the leader is alive. An unreachable follower has no such confirmation.

    That follower is restarted, which is safe because the other members have a quorum without it.
    """
    leader = apart.wait_for_leader()
    apart.network.partition([apart.network.function], [leader])
    output, result = apart.run_healing()
    assert "does not reach the leader" in output
    assert result == []
    apart.network.clear_faults()
    other = next(entry for entry in apart.member_entries if get_entry_address(entry) != leader)
    apart.network.partition([apart.network.function], [get_entry_address(other)])
    _, result = apart.run_healing()
    assert result == [f"restart {get_entry_instance(other)}"]
    assert apart.wait_for_leader() == leader


@pytest.mark.parametrize("fault", ["deafen", "silence"])
def test_one_way_packet_loss_blocks_a_resize_until_it_ends(apart: NamespacedStack, fault: str) -> None:
    apart.health_timeout = 2.0
    leader = apart.wait_for_leader()
    victim = next(address for address in map(get_entry_address, apart.member_entries) if address != leader)
    getattr(apart.network, fault)(victim)
    assert "is not healthy" in apart.deploy(4).reason
    apart.network.clear_faults()
    apart.assert_healthy()
    apart.resize(2)


def test_member_is_replaced_over_slow_links(apart: NamespacedStack) -> None:
    apart.network.set_qdisc(*SLOW_LINK_QDISC)
    apart.resize(3, Replace2="green")
