"""Test that a repair or restore discards data only if it is saved, gone, damaged or given up."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

import pytest

from etcd_resize.engine.snapshots import take_snapshot
from etcd_resize.errors import Unavailable
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.data_verdict import GIVEN_UP, SAVED
from etcd_resize.model.instance_status import REPLAY_FAILED, REPLAY_UNFINISHED
from etcd_resize.model.membership import Member
from etcd_resize.model.records import BOOTSTRAPPING, JOINING, STOPPING
from etcd_resize.planning.changes import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize.planning.health.assessment import SILENCE_TIMEOUT_SECONDS
from etcd_resize.planning.recovery import phases
from etcd_resize.planning.rules import choose_snapshot_source
from tests.support.account.advice import find_offer
from tests.support.account.services import build_error
from tests.support.account.terminal import Terminal
from tests.support.fakes.durations import Durations
from tests.support.fakes.recovery import recovery_stacks
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import (
    create_slow_stack,
    get_host,
    get_instance,
    interrupt_restore,
    recover_without_replacements,
    run_until_waiting,
)
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations


def run(world: SweptStack, line: str) -> Terminal:
    return SweptCluster(world).account.run(line)


def format_restore(world: SweptStack) -> str:
    return f"etcd-resize restore {world.bucket.snapshots[0]}"


def get_served_writes(world: SweptStack) -> frozenset[float]:
    database = world.read_database()
    assert database, "the cluster has no quorum"
    return database.writes


def set_power(world: SweptStack, *numbers: int, is_powered: bool) -> SweptStack:
    for number in numbers:
        world.set_power(get_instance(world, number), is_powered=is_powered)
    return world


@pytest.mark.parametrize("mishap", [Mishap.NO_CAPACITY, Mishap.FUTILE_START])
def test_start_that_fails_once_is_repeated(mishap: Mishap) -> None:
    world = situations.stop_newest_survivor()
    writes = world.collect_kept_writes()
    planned = world.mishaps.add(mishap, get_instance(world, 4), times=1)

    run(world, "etcd-resize repair --yes").check_exit_status()

    assert planned.strike_times
    assert get_served_writes(world) == writes


@pytest.mark.parametrize("mishap", [Mishap.NO_CAPACITY, Mishap.FUTILE_START])
def test_member_that_cannot_start_blocks_until_it_is_given_up(mishap: Mishap) -> None:
    world = situations.stop_newest_survivor()
    writes = world.collect_kept_writes()
    planned = world.mishaps.add(mishap, get_instance(world, 4))

    command = find_offer(run(world, "etcd-resize repair --yes --leases keep"))
    assert command == "etcd-resize repair --give-up etcd-4 --leases keep"
    assert world.collect_kept_writes() == writes

    attempts = len(planned.strike_times)
    run(world, command).check_exit_status()
    assert len(planned.strike_times) == attempts
    assert get_served_writes(world) < writes


@pytest.mark.parametrize("skip", range(0, 10, 3))
@pytest.mark.parametrize("command", ["repair", "restore"])
def test_one_missed_request_costs_neither_data_nor_a_refusal(command: str, skip: int) -> None:
    world = situations.leave_two_survivors()
    writes = world.collect_kept_writes()
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 4), skip=skip, times=1)

    run(world, format_restore(world) if command == "restore" else "etcd-resize repair").check_exit_status()

    assert writes <= world.collect_kept_writes()
    assert get_host(world, 4) in world.list_serving_hosts()


def stop_all_instances() -> SweptStack:
    return set_power(situations.create_healthy_stack(), 1, 2, 3, is_powered=False)


@pytest.mark.parametrize("arrange", [stop_all_instances, situations.hide_members])
def test_restore_refuses_before_it_stops_anything_if_it_cannot_save_the_members(
    arrange: Callable[[], SweptStack],
) -> None:
    world = arrange()
    world.begin_recording()

    command = find_offer(run(world, f"{format_restore(world)} --yes"))
    assert command == f"{format_restore(world)} --give-up etcd-1,etcd-2,etcd-3"
    assert not world.disruptions

    run(world, command).check_exit_status()
    assert len(get_served_writes(world)) == 1


def test_snapshot_from_a_quorum_covers_a_stopped_member() -> None:
    world = set_power(situations.create_healthy_stack(), 3, is_powered=False)
    stopped = get_instance(world, 3)
    world.write()
    writes = world.collect_kept_writes()

    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()
    assert world.state.recovery.verdict.list_waived(SAVED) == (stopped,)


def test_restore_refuses_beside_a_diverged_member_until_repair_has_saved_it() -> None:
    world = situations.split_member_off(is_stopped=True)
    writes = world.collect_kept_writes()

    assert "save its data with etcd-resize repair" in run(world, format_restore(world)).error
    run(world, "etcd-resize restart etcd-3")
    run(world, "etcd-resize repair")
    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()


def test_restore_goes_on_with_its_early_snapshot_if_the_later_one_fails() -> None:
    world = situations.create_healthy_stack()
    writes = world.collect_kept_writes()
    get_host(world, 3).machine.unsendable = True
    for number in (1, 2):
        world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, number))

    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()
    assert len(get_served_writes(world)) == 1


def test_refused_restore_starts_the_instances_again_that_it_has_stopped() -> None:
    world = situations.create_healthy_stack()
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 1))
    for number in (2, 3):
        get_host(world, number).machine.unsendable = True
    account = SweptCluster(world).account

    assert "cannot take the last snapshot" in account.run(format_restore(world)).error

    world.mishaps.clear()
    account.run("etcd-resize status")
    assert len(world.list_serving_hosts()) == 3


def interrupt(phase: str) -> SweptStack:
    """Leave a restore whose function has died after its first member, etcd-2, has taken a write."""
    world = situations.create_healthy_stack()
    interrupt_restore(world, phase)
    assert world.write()
    assert [host.name for host in world.list_serving_hosts()] == ["etcd-2"]
    return world


@pytest.mark.parametrize("phase", [BOOTSTRAPPING, JOINING])
def test_unfinished_recovery_starts_only_its_first_member(phase: str) -> None:
    world = interrupt(phase)
    writes = get_served_writes(world)
    first = get_instance(world, 2)
    account = SweptCluster(set_power(world, 1, 2, 3, is_powered=False)).account

    account.run("etcd-resize repair").check_exit_status()

    assert [request["InstanceIds"] for request in account.list_requests("start_instances")] == [[first]]
    assert get_served_writes(world) == writes


def test_first_member_that_cannot_start_is_not_exchanged_for_the_old_data() -> None:
    world = set_power(interrupt(BOOTSTRAPPING), 2, is_powered=False)
    world.mishaps.add(Mishap.NO_CAPACITY, get_instance(world, 2))
    assert find_offer(run(world, "etcd-resize repair --yes")) == "etcd-resize repair --give-up etcd-2"


def test_repeated_restore_saves_the_writes_of_its_first_attempt() -> None:
    world = interrupt(JOINING)
    writes = world.collect_kept_writes()
    snapshot = [uri for uri in world.bucket.snapshots if "/last-" not in uri][-1]
    situations.break_hosts(world, 2, has_crashed=True)

    run(world, f"etcd-resize restore {snapshot}").check_exit_status()

    assert writes <= world.collect_kept_writes()


def test_verdict_is_stored_by_instance_and_ends_when_the_member_rejoins() -> None:
    world = set_power(situations.leave_two_survivors(), 5, is_powered=False)
    recover_without_replacements(world, ["etcd-5"])

    verdict = world.state.recovery.verdict
    assert verdict.list_waived(GIVEN_UP) == (get_instance(world, 5),)
    assert verdict.find_waiver(get_instance(world, 4)) is None


def test_undeclared_outage_of_a_zone_needs_two_commands_and_one_minute_of_retries() -> None:
    world = situations.break_hosts(
        situations.create_healthy_stack(), 2, 3, is_firewalled=True, has_crashed=True
    )
    account = SweptCluster(world).account
    account.responses["stop_instances"] = build_error("Unavailable", status=503)
    account.command_clock.backoff_factor = 0
    began_at = world.clock.now

    command = find_offer(account.run("etcd-resize repair --leases keep"))
    assert command == "etcd-resize repair --abandon etcd-2,etcd-3 --leases keep"

    account.run(command)
    assert len(get_served_writes(world)) == 3
    assert world.state.recovery.started_at - began_at < 3 * 60 + SILENCE_TIMEOUT_SECONDS


def test_abandoning_gives_up_no_instance_that_ec2_can_stop() -> None:
    world = situations.break_hosts(situations.leave_two_survivors(), 4, is_firewalled=True)
    writes = world.collect_kept_writes()

    terminal = run(world, "etcd-resize repair --abandon etcd-4")

    assert "--give-up etcd-4" in find_offer(terminal)
    assert writes <= world.collect_kept_writes()


def test_member_that_comes_back_before_the_point_of_no_return_is_stopped_and_saved() -> None:
    world = situations.stop_newest_survivor()
    writes = world.collect_kept_writes()

    def start_once() -> None:
        if not get_host(world, 4).is_powered:
            set_power(world, 4, is_powered=True)

    world.bucket.during_verification = start_once
    run(world, f"{format_restore(world)} --give-up etcd-4").check_exit_status()

    assert writes <= world.collect_kept_writes()


@pytest.mark.parametrize("replay", [REPLAY_UNFINISHED, REPLAY_FAILED])
def test_revision_after_an_incomplete_replay_releases_no_data(
    monkeypatch: pytest.MonkeyPatch, replay: str
) -> None:
    world = situations.leave_two_survivors()
    identity = get_host(world, 5).machine.identity
    build_status = world._build_status
    monkeypatch.setattr(
        world,
        "_build_status",
        lambda asked: replace(build_status(asked), replay=replay if asked == identity else None),
    )

    assert find_offer(run(world, "etcd-resize repair")) == "etcd-resize repair --give-up etcd-5"


@pytest.mark.parametrize("has_history", [False, True])
@pytest.mark.parametrize("give_up", [[], [recovery_stacks.SNAPSHOT_URI]])
def test_unread_snapshot_does_not_hide_the_members_of_other_owners(
    monkeypatch: pytest.MonkeyPatch, give_up: list[str], *, has_history: bool
) -> None:
    world = recovery_stacks.create_damaged_stack(1)
    recovery_stacks.take_fake_snapshot(world, 40)
    for number in (1, 2):
        host = f"http://10.9.9.{number}"
        world.etcd.members.append(Member(number, f"other-{number}", (f"{host}:2380",), (f"{host}:2379",)))
        world.etcd.started_at[number] = world.clock.now - 60
    if has_history:
        check_cluster_health(world.stack())
    world.bucket.snapshots.append(recovery_stacks.SNAPSHOT_URI)
    world.kill(1)
    describe = world.bucket.describe_snapshot

    def describe_unless_newest(uri: str) -> object:
        if uri == recovery_stacks.SNAPSHOT_URI:
            raise Unavailable("SlowDown", "")
        return describe(uri)

    monkeypatch.setattr(world.bucket, "describe_snapshot", describe_unless_newest)
    reply = recovery_stacks.request_recovery(world, give_up=give_up)

    assert "members outside this stack" in reply["Refused"]
    assert not world.etcd.history


def find_restart(terminal: Terminal) -> str:
    """Return the only restart that a refusal advises."""
    (command,) = re.findall(r"etcd-resize restart(?: etcd-\d)+", terminal.error)
    return str(command)


def test_one_restart_brings_all_stopped_instances_back() -> None:
    world = stop_all_instances()
    writes = world.collect_kept_writes()

    run(world, find_restart(run(world, format_restore(world)))).check_exit_status()
    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()


def test_advised_restart_does_not_wait_for_a_quorum_that_cannot_form() -> None:
    world = situations.stop_newest_survivor()
    writes = world.collect_kept_writes()
    command = find_restart(run(world, format_restore(world)))
    began_at = world.clock.now

    run(world, command)
    assert world.clock.now - began_at < 60

    run(world, format_restore(world)).check_exit_status()
    assert writes <= world.collect_kept_writes()


def test_refusal_is_about_the_data_if_no_snapshot_can_be_decrypted_and_no_member_is_left() -> None:
    world = situations.disable_key_of_newest_snapshot()
    del world.bucket.snapshots[:-1]
    assert "may have the newest data" in run(world, "etcd-resize repair --yes").error


def test_restart_brings_the_hanging_first_member_of_an_unfinished_recovery_back() -> None:
    world = interrupt(JOINING)
    writes = get_served_writes(world)
    situations.break_hosts(world, 2, has_crashed=True)
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 2))

    command = find_restart(run(world, "etcd-resize repair"))
    world.mishaps.clear()
    run(world, command).check_exit_status()
    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def test_offer_for_a_partition_also_names_the_member_that_cannot_start() -> None:
    world = set_power(situations.partition_members(), 3, is_powered=False)
    world.mishaps.add(Mishap.NO_CAPACITY, get_instance(world, 3))

    refusal = run(world, "etcd-resize repair")
    assert f"modify-instance-attribute --instance-id {get_instance(world, 3)}" in refusal.error
    assert find_offer(refusal) == "etcd-resize repair --give-up etcd-2,etcd-3"

    began_at = world.clock.now
    run(world, find_offer(refusal))
    assert 0 <= world.state.recovery.started_at - began_at < 2 * 60


def test_restore_saves_an_equal_member_if_the_first_cannot_upload() -> None:
    world = situations.terminate_members(situations.create_healthy_stack(5), 1, 2, 3)
    writes = world.collect_kept_writes()
    get_host(world, 4).machine.unsendable = True

    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()


def interrupt_repair(world: SweptStack, give_up: list[str]) -> None:
    """Start a repair, and kill the function before it has seen its first member start the new cluster."""
    old_cluster_id = world.etcd.cluster_id

    def interrupt() -> None:
        if world.state.recovery.phase == BOOTSTRAPPING and world.etcd.cluster_id != old_cluster_id:
            raise KeyboardInterrupt

    world.before_side_effect = interrupt
    with pytest.raises(KeyboardInterrupt):
        recover_without_replacements(world, give_up)

    world.before_side_effect = lambda: None
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)


def test_given_up_member_does_not_outrank_a_first_member_without_a_revision_bump(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(phases, "REVISION_BUMP", 0)  # etcd 3.4 cannot bump the revision.
    world = situations.break_hosts(situations.create_healthy_stack(5), 5, has_crashed=True)
    for _ in range(3):
        world.write()
    situations.break_hosts(situations.terminate_members(world, 1, 2, 3), 5, has_crashed=False)
    interrupt_repair(set_power(world, 4, is_powered=False), ["etcd-4"])

    assert world.write()
    writes = get_served_writes(world)
    situations.break_hosts(set_power(world, 4, is_powered=True), 5, has_crashed=True)
    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def test_snapshot_of_an_earlier_attempt_does_not_fulfil_the_promise_of_a_last_snapshot() -> None:
    world = situations.break_hosts(situations.create_healthy_stack(), 3, has_crashed=True)
    gateway = world.stack().connect_to_endpoints(world.state.endpoints)
    take_snapshot(world.stack(), gateway, choose_snapshot_source(gateway.view()), last=True)
    assert world.write()

    # The instances stop after the user has confirmed the restore.
    set_power(world, 1, 2, is_powered=False)
    reply = recovery_stacks.request_recovery(
        world, snapshot=world.bucket.snapshots[0], requires_final_snapshot=True
    )

    assert "--give-up etcd-1,etcd-2" in reply["Refused"]


def test_minority_of_a_quorum_does_not_cover_the_members_whose_agents_are_silent() -> None:
    world = situations.create_healthy_stack()
    for number in (1, 2):
        world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, number))

    def write_and_power_off() -> None:
        if world.state.recovery.phase == STOPPING:
            world.clock.ticks.remove(write_and_power_off)
            assert situations.break_hosts(world, 3, has_crashed=True).write()
            set_power(world, 1, 2, is_powered=False)

    world.clock.ticks.append(write_and_power_off)
    reply = recovery_stacks.request_recovery(
        world, snapshot=world.bucket.snapshots[0], requires_final_snapshot=True
    )

    assert "--give-up etcd-1,etcd-2" in reply["Refused"]


def test_advice_during_a_wait_keeps_the_options() -> None:
    world = create_slow_stack(1, Durations(start=600))
    world.set_power(get_instance(world, 1), is_powered=False)

    output = run_until_waiting(world, "repair --leases keep")

    assert "run etcd-resize repair --give-up etcd-1 --leases keep" in output
