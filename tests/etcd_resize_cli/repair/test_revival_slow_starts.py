"""Test that no series of restarts stops a member beside a starting one, while the cluster may be working unseen."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import pytest

from etcd_resize_cli.repair.revival import REJOIN_TIMEOUT_SECONDS
from etcd_resize_cli.restart.starting import BOOT_TIMEOUT_SECONDS
from tests.support.account.services import Document
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.terminal import Terminal
from tests.support.fakes.durations import GIB, Durations
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_slow_stack,
    get_host,
    get_instance,
    repair,
    run_command,
    run_until_waiting,
)
from tests.support.fakes.recovery.simulated_recovery import Host, SimulatedStack

SLOW = Durations(start=900, database_bytes=4 * GIB, quota_bytes=8 * GIB)
ALLOWANCE_SECONDS = 960


class Stop(NamedTuple):
    """A request to stop an instance, with the state of the cluster just before it."""

    member: str
    seconds: float
    """The time since the start of the command."""
    running_count: int
    """The number of members that run, and have loaded their data."""


def create_hidden_stack(size: int, durations: Durations = SLOW) -> SimulatedStack:
    world = create_slow_stack(size, durations)
    for host in world.hosts.values():
        host.is_firewalled = True
    return world


def record_stops(
    world: SimulatedStack,
    arguments: str,
    after_stop: Callable[[Host], None] = lambda _: None,
    *,
    is_precise: bool = False,
) -> tuple[list[Stop], Terminal]:
    """Run a subcommand, and return the stops that it has requested.

    With ``is_precise``, the command polls as often as it would in reality, which makes a long wait slow.
    """
    world.synchronize()
    account, started_at, stops = SimulatedCluster(world).account, world.clock.now, list[Stop]()

    def record_stop(operation: str, request: Document) -> None:
        if operation == "stop_instances" and (host := world.hosts[request["InstanceIds"][0]]).is_powered:
            stops.append(Stop(host.name, world.clock.now - started_at, len(world.list_serving_hosts())))
            after_stop(host)

    account.before_call = record_stop
    if is_precise:
        account.command_clock.backoff_factor = 0
    return stops, account.run(f"etcd-resize {arguments}")


def open_firewall(host: Host) -> None:
    host.is_firewalled = False


def test_first_start_reveals_the_quorum_if_the_boot_removes_a_firewall() -> None:
    stops, terminal = record_stops(create_hidden_stack(3), "repair --yes", open_firewall)
    assert [stop.member for stop in stops] == ["etcd-1"]
    assert "Still starting: etcd-1." in terminal.output


@pytest.mark.parametrize("command", ["repair --yes", "restart etcd-1 etcd-2 etcd-3"])
def test_member_whose_agent_stays_hidden_gets_its_whole_allowance(command: str) -> None:
    stops, terminal = record_stops(create_hidden_stack(3), command)
    assert [stop.running_count for stop in stops] == [3, 3, 3]
    assert (
        ALLOWANCE_SECONDS + BOOT_TIMEOUT_SECONDS
        <= stops[1].seconds - stops[0].seconds
        < 2 * ALLOWANCE_SECONDS
    )
    assert "May still be starting: etcd-1." in terminal.output
    assert "Still starting" not in terminal.output
    assert terminal.output.count("run etcd-resize restart etcd-2") == 1


@pytest.mark.parametrize("is_agent_hidden", [True, False])
def test_repair_waits_for_a_start_that_it_has_not_caused(*, is_agent_hidden: bool) -> None:
    world = create_hidden_stack(3)
    world.set_power(get_instance(world, 3), is_powered=True)
    get_host(world, 3).is_firewalled = is_agent_hidden
    stops, _ = record_stops(world, "repair --yes")
    assert [stop.running_count for stop in stops] == ([3, 3, 3] if is_agent_hidden else [])


def test_repair_restarts_no_silent_member_while_a_majority_is_starting() -> None:
    world = create_slow_stack(3, SLOW)
    for number in (1, 2):
        world.set_power(get_instance(world, number), is_powered=True)
    get_host(world, 3).is_firewalled = True
    stops, terminal = record_stops(world, "repair --yes")
    assert "Still starting: etcd-1, etcd-2." in terminal.output
    assert [stop for stop in stops if stop.seconds < SLOW.start] == []


def test_repair_waits_for_the_stopped_instance_that_it_has_started() -> None:
    world = create_hidden_stack(3)
    world.set_power(get_instance(world, 3), is_powered=False)
    stops, _ = record_stops(world, "repair --yes")
    assert [stop.running_count for stop in stops] == [3, 3]


def test_no_rebuild_begins_while_the_last_member_is_seen_to_start() -> None:
    world = create_hidden_stack(3)
    cluster_id = world.etcd.cluster_id
    stops, _ = record_stops(
        world, "repair --yes", lambda host: open_firewall(host) if host.name == "etcd-3" else None
    )
    assert [stop.running_count for stop in stops] == [3, 3, 3]
    assert world.etcd.cluster_id == cluster_id


def test_repair_waits_for_a_start_that_the_quorum_needs_if_the_agents_show_a_majority() -> None:
    world = create_slow_stack(3, SLOW)
    world.destroy(get_instance(world, 3))
    for host in world.hosts.values():
        host.is_client_port_firewalled = True
    stops, _ = record_stops(
        world, "repair --yes", lambda host: setattr(host, "is_client_port_firewalled", False)
    )
    assert [stop.member for stop in stops] == ["etcd-1"]


def test_next_restart_is_not_delayed_if_there_can_be_no_quorum_during_the_start() -> None:
    world = create_hidden_stack(3)
    world.destroy(get_instance(world, 3))
    (first, second, *_), _ = record_stops(world, "repair --yes")
    assert second.seconds - first.seconds < ALLOWANCE_SECONDS / 2


@pytest.mark.parametrize(("terminated", "max_delay"), [((4, 5), 70), ((3, 4, 5), 10)])
def test_wait_ends_on_evidence_that_there_is_no_quorum(terminated: tuple[int, ...], max_delay: int) -> None:
    """With two members gone, there can be a quorum only after the start. With three, there can be none."""
    world = create_hidden_stack(5)
    evidence_at = world.clock.now + 200

    def terminate_instances() -> None:
        if world.clock.now >= evidence_at:
            for number in terminated:
                world.destroy(get_instance(world, number))

    def interrupt_second_stop(host: Host) -> None:
        if host.name == "etcd-2":
            raise KeyboardInterrupt

    world.clock.ticks.append(terminate_instances)
    (_, second), _ = record_stops(world, "repair --yes", interrupt_second_stop, is_precise=True)
    assert 200 <= second.seconds < 200 + max_delay


def test_instance_gets_time_to_boot_and_to_rejoin_even_with_little_data() -> None:
    world = create_hidden_stack(2, Durations(database_bytes=10**6))
    (first, second), _ = record_stops(world, "repair --yes", is_precise=True)
    assert second.seconds - first.seconds >= BOOT_TIMEOUT_SECONDS + REJOIN_TIMEOUT_SECONDS


def test_repair_does_not_wait_for_a_member_that_ec2_could_not_restart() -> None:
    world = create_hidden_stack(3)
    get_host(world, 1).is_in_failed_zone = True
    _, terminal = record_stops(world, "repair --yes")
    assert re.findall(r"starting: (\S+)\.", terminal.output)[0] == "etcd-2"


def test_no_rebuild_begins_while_a_restarted_etcd_in_a_container_may_be_starting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The unit of such an etcd is active at once, so only the restart shows that it is starting."""
    world = create_slow_stack(1, SLOW)
    cluster_id, build_status = world.etcd.cluster_id, world._build_status
    monkeypatch.setattr(
        world, "_build_status", lambda identity: replace(build_status(identity), unit_state="active")
    )
    world.set_power(get_instance(world, 1), is_powered=False)
    repair(world)
    assert world.etcd.cluster_id == cluster_id


def test_repair_waits_for_a_member_that_is_still_starting_after_the_quorum_has_returned() -> None:
    world = create_slow_stack(3, SLOW)
    world.set_power(get_instance(world, 1), is_powered=True)
    world.clock.sleep(600)
    world.set_power(get_instance(world, 2), is_powered=True)
    repair(world)
    assert len(world.list_serving_hosts()) == 3


def test_repair_neither_restarts_nor_awaits_the_hidden_members_that_the_user_gives_up() -> None:
    stops, terminal = record_stops(create_hidden_stack(3), "repair --yes --give-up etcd-1,etcd-2,etcd-3")
    assert "Restarting" not in terminal.output
    assert stops[-1].seconds < ALLOWANCE_SECONDS / 2


@pytest.mark.parametrize("do_agents_hang", [False, True])
def test_advice_before_the_wait_brings_three_hanging_members_back_without_a_loss(
    *, do_agents_hang: bool
) -> None:
    world = create_slow_stack(3, replace(SLOW, start=5))
    cluster_id, started_at = world.etcd.cluster_id, world.clock.now
    for host in world.hosts.values():
        host.machine.is_frozen = True

    def silence_agents_of_frozen_members() -> None:
        for host in world.hosts.values():
            host.machine.is_silent = do_agents_hang and host.machine.is_frozen

    silence_agents_of_frozen_members()
    world.clock.ticks.append(silence_agents_of_frozen_members)
    output = run_until_waiting(world, "repair --yes")
    assert "--give-up" not in output
    (advice,) = re.findall(r"without losing data: run etcd-resize (.+)", output)
    assert run_command(world, advice).exit_status == 0
    assert (world.etcd.cluster_id, count_writes(world)) == (cluster_id, 2)
    assert world.clock.now - started_at < ALLOWANCE_SECONDS


def test_repair_brings_three_hanging_members_back_after_the_allowance() -> None:
    world = create_slow_stack(3, replace(SLOW, start=5))
    cluster_id = world.etcd.cluster_id
    for host in world.hosts.values():
        host.machine.is_frozen = True
    repair(world)
    assert (world.etcd.cluster_id, count_writes(world)) == (cluster_id, 2)
