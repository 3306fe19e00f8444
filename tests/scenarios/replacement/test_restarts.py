"""Test that a stack with ``RestartMembers`` alone restarts a dead member once, and nothing that must stay stopped."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.instance_status import FAILED, READY, UNKNOWN, InstanceStatus
from etcd_resize.model.membership import TIMEOUT_PROBLEM, Health, Member
from etcd_resize.model.probes.load import ClientLoad
from etcd_resize.model.records import BOOTSTRAPPING, JOINING
from tests.support.account import simulated_instances
from tests.support.account.advice import find_advice
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.durations import Durations
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    get_host,
    get_instance,
    recover_without_replacements,
    restore_without_replacements,
)
from tests.support.fakes.updates.alarms import AlarmWatch
from tests.support.fakes.updates.schedules import invoke_health_function
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations

RESTARTS = TEMPLATE_DEFAULTS
NO_RESTARTS = TEMPLATE_DEFAULTS | {"RestartMembers": "off"}


def run_health_checks(
    world: SweptStack, minutes: int, parameters: dict[str, str] = RESTARTS
) -> dict[str, Any]:
    """Invoke the health function once a minute, carry out its starts and reboots, and return its last report."""
    for _ in range(minutes):
        world.clock.sleep(60)
        known_count = len(world.instances.power_actions)
        report = invoke_health_function(world, parameters, {})
        for action, instance in map(str.split, world.instances.power_actions[known_count:]):
            host = world.hosts[instance]
            restarted_at = host.restarted_at
            world.set_power(instance, is_powered=action != "stop")
            if action == "restart":
                host.restarted_at = restarted_at  # EC2 shows no reboot.
    return report


def run_status(world: SweptStack) -> str:
    account = DamagedCluster(world).account
    account.lambda_.functions["etcd-etcd-health"] = lambda event: invoke_health_function(
        world, RESTARTS, event
    )
    return account.run("etcd-resize status").stdout


def stop_member() -> SweptStack:
    return situations.stop_instances(situations.create_healthy_stack(), 2)


def crash_member() -> SweptStack:
    return situations.break_hosts(situations.create_healthy_stack(), 2, has_crashed=True)


@pytest.mark.parametrize(("arrange", "action"), [(stop_member, "start"), (crash_member, "restart")])
@pytest.mark.parametrize(
    "stack",
    [
        StackDescription("UPDATE_COMPLETE"),
        StackDescription("UPDATE_ROLLBACK_COMPLETE"),
        StackDescription("CREATE_COMPLETE", parent="arn:parent"),
    ],
    ids=["without a role", "after a rollback", "nested"],
)
def test_dead_member_returns_on_its_instance_after_the_grace_period(
    arrange: Callable[[], SweptStack], action: str, stack: StackDescription
) -> None:
    world = arrange()
    world.stacks.stack = stack
    instance, writes = get_instance(world, 2), count_writes(world)

    assert "is restarted when it has been down for 2 minutes" in run_health_checks(world, 2)["healing"]
    assert world.instances.power_actions == []

    report = run_health_checks(world, 2)
    assert (report["state"], report["healing"], report["warnings"]) == ("healthy", "", [])
    assert (world.instances.power_actions, world.stacks.updates) == ([f"{action} {instance}"], [])
    assert count_writes(world) == writes


def test_stopped_member_stays_stopped_if_the_restarts_are_off() -> None:
    world = stop_member()
    assert run_health_checks(world, 6, NO_RESTARTS)["healing"] == "off"
    assert world.instances.power_actions == []


def test_heal_after_minutes_implies_the_restart() -> None:
    world = stop_member()
    assert run_health_checks(world, 4, NO_RESTARTS | {"HealAfterMinutes": "60"})["state"] == "healthy"


@pytest.mark.parametrize("is_stopped", [False, True])
def test_restart_that_does_not_help_is_not_repeated_and_status_advises_the_replacement(
    *, is_stopped: bool
) -> None:
    world = situations.break_hosts(situations.create_healthy_stack(), 2, is_firewalled=True)
    world.set_power(get_instance(world, 2), is_powered=not is_stopped)
    get_host(world, 2).restarted_at = float("-inf")

    run_health_checks(world, 4)
    assert "etcd-2 has just been restarted" in run_status(world)
    assert "replace" not in find_advice(run_status(world))

    for minutes in (5, 60):  # After an hour, EC2's time of the last start no longer counts.
        run_health_checks(world, minutes)
        assert find_advice(run_status(world)) == "etcd-resize replace etcd-2"
    assert (len(world.instances.power_actions), world.stacks.updates) == (1, [])


@pytest.mark.parametrize("heal_after_minutes", ["0", "5"])
def test_overloaded_member_keeps_running_and_fires_the_alarm(
    monkeypatch: pytest.MonkeyPatch, heal_after_minutes: str
) -> None:
    world = situations.create_healthy_stack()
    loaded = next(member for member in world.etcd.members if member.id != world.etcd.leader)
    get_health = world.etcd.get_health

    def get_health_under_load(member: Member) -> Health:
        health = get_health(member)
        return replace(health, serving=False, problem=TIMEOUT_PROBLEM) if member.id == loaded.id else health

    monkeypatch.setattr(world.etcd, "get_health", get_health_under_load)
    world.etcd.metrics = {loaded.id: {"client_load": ClientLoad(300_000)}}
    watch = AlarmWatch(world, TEMPLATE_DEFAULTS | {"HealAfterMinutes": heal_after_minutes})
    watch.wait(12)

    assert (world.instances.power_actions, world.stacks.updates) == ([], [])
    assert "UnhealthyMembersAlarm" in watch.list_firing_alarms()
    assert f"{loaded.name} answers, and is only overloaded" in run_status(world)


def test_second_reboot_waits_for_an_hour() -> None:
    world = crash_member()
    run_health_checks(world, 4)

    situations.break_hosts(world, 2, has_crashed=True)
    run_health_checks(world, 10)
    assert len(world.instances.power_actions) == 1
    assert "etcd-2 is not rebooted again until 60 minutes after its last reboot" in run_status(world)

    world.clock.sleep(50 * 60)
    assert run_health_checks(world, 4)["state"] == "healthy"
    assert len(world.instances.power_actions) == 2


def test_status_waits_for_a_restart_by_hand_after_the_automatic_one() -> None:
    world = situations.break_hosts(situations.create_healthy_stack(), 2, is_firewalled=True)
    run_health_checks(world, 9)
    for is_powered in (False, True):
        world.set_power(get_instance(world, 2), is_powered=is_powered)
    run_health_checks(world, 1)
    assert "replace" not in find_advice(run_status(world))


def test_slow_start_after_the_restart_is_no_failure() -> None:
    world = stop_member()
    world.set_durations(Durations(start=900, database_bytes=8 * 1024**3))
    report = run_health_checks(world, 12)
    assert report["state"] == "degraded"
    assert "restart-failed" not in {warning["kind"] for warning in report["findings"]["warnings"]}
    assert run_health_checks(world, 8)["state"] == "healthy"
    assert len(world.instances.power_actions) == 1


def test_terminated_or_retiring_instance_is_not_replaced() -> None:
    world = situations.create_healthy_stack()
    world.instances.scheduled_stops[get_instance(world, 1)] = "2027-06-01"
    report = run_health_checks(world, 3)
    assert (report["healing"], len(report["warnings"])) == ("", 1)

    situations.terminate_members(world, 2)
    assert run_health_checks(world, 10)["healing"] == ""
    assert (world.instances.power_actions, world.stacks.updates) == ([], [])
    assert "replace etcd-2" in find_advice(run_status(world))


# --- What must keep running ---


def hide_member_with_deleted_files() -> SweptStack:
    """Let etcd-2 run with a deleted database and intact links to its peers, but silent at its client port."""
    return situations.break_hosts(situations.delete_database_files(3, 2), 2, is_client_port_firewalled=True)


def slow_down_member_with_deleted_files() -> SweptStack:
    """Let etcd-2 run with a deleted database and serve its metrics, but answer no probe in time."""
    world = situations.delete_database_files(3, 2)
    world.etcd.misses_request = lambda member: member.name == "etcd-2"
    return world


@pytest.mark.parametrize("arrange", [hide_member_with_deleted_files, slow_down_member_with_deleted_files])
def test_member_with_deleted_files_is_not_rebooted(arrange: Callable[[], SweptStack]) -> None:
    world = arrange()
    for minutes in (1, 8):
        report = run_health_checks(world, minutes)
        assert "partition" not in {cause["kind"] for cause in report["causes"]}
        assert (report["state"], report["healing"], world.instances.power_actions) == ("degraded", "", [])

    status = run_status(world)
    assert "do not restart or reboot these members" in " ".join(status.split())
    assert "etcd-resize replace etcd-2" in find_advice(status)
    assert "its files were deleted" in DamagedCluster(world).account.run("etcd-resize restart etcd-2").stderr
    assert not get_host(world, 2).database.is_damaged


def test_member_with_deleted_files_is_not_rebooted_when_its_agent_falls_silent() -> None:
    world = hide_member_with_deleted_files()
    run_health_checks(world, 1)
    situations.break_hosts(world, 2, is_firewalled=True)
    run_health_checks(world, 8)
    assert world.instances.power_actions == []


def silence_member_with_deleted_files(parameters: dict[str, str] = RESTARTS) -> SweptStack:
    """Let a check see the deleted database of the healthy etcd-2, whose etcd and agent then fall silent together."""
    world = situations.delete_database_files(3, 2)
    run_health_checks(world, 1, parameters)
    return situations.break_hosts(world, 2, is_firewalled=True)


@pytest.mark.parametrize("parameters", [RESTARTS, NO_RESTARTS], ids=["restarts-on", "turned-on-later"])
def test_deleted_files_from_before_an_outage_prevent_the_reboot(parameters: dict[str, str]) -> None:
    world = silence_member_with_deleted_files(parameters)

    run_health_checks(world, 4)
    world.clock.sleep(3600)  # The record of the outage does not outlast such a gap between the checks.
    run_health_checks(world, 4)

    assert world.instances.power_actions == []


@pytest.mark.parametrize(
    "status",
    [InstanceStatus(UNKNOWN), InstanceStatus(FAILED), InstanceStatus(READY)],
    ids=["incomplete", "failed", "without-systemd"],
)
def test_answer_that_says_nothing_about_the_files_does_not_permit_the_reboot(status: InstanceStatus) -> None:
    world = hide_member_with_deleted_files()
    run_health_checks(world, 1)

    get_host(world, 2).add_faults_to_status = lambda _: status
    run_health_checks(world, 4)

    assert world.instances.power_actions == []


def test_member_is_rebooted_again_after_it_has_reported_intact_files() -> None:
    world = silence_member_with_deleted_files()
    situations.break_hosts(world, 2, is_firewalled=False, has_deleted_database=False)
    run_health_checks(world, 1)

    situations.break_hosts(world, 2, is_firewalled=True)
    run_health_checks(world, 4)

    assert world.instances.power_actions == [f"restart {get_instance(world, 2)}"]


def test_commands_spare_a_silent_member_with_deleted_files_and_its_replacement_starts_afresh() -> None:
    world = silence_member_with_deleted_files()
    run_health_checks(world, 4)
    account = SweptCluster(world).account

    assert "its files were deleted" in account.run("etcd-resize restart etcd-2").stderr
    status = run_status(world)
    assert "last reported deleted files, so do not reboot it" in " ".join(status.split())
    assert not get_host(world, 2).database.is_damaged

    account.run(find_advice(status)).check_exit_status()
    situations.break_hosts(world, 2, is_firewalled=True)
    run_health_checks(world, 4)

    assert world.instances.power_actions == [f"restart {get_instance(world, 2)}"]


def test_repair_does_not_reboot_a_silent_member_with_deleted_files() -> None:
    world = situations.terminate_members(silence_member_with_deleted_files(), 1, 3)
    instance = get_instance(world, 2)

    refusal = DamagedCluster(world).account.run("etcd-resize repair --yes")

    assert "--give-up etcd-2" in refusal.stderr
    assert not world.hosts[instance].database.is_damaged


def test_stopped_instance_can_be_started_although_its_files_were_deleted() -> None:
    world = situations.stop_instances(silence_member_with_deleted_files(), 2)

    DamagedCluster(world).account.run("etcd-resize restart etcd-2")

    assert get_host(world, 2).is_powered


def test_member_with_deleted_files_is_still_replaced() -> None:
    world = hide_member_with_deleted_files()
    run_health_checks(world, 6, TEMPLATE_DEFAULTS | {"HealAfterMinutes": "5"})
    assert (world.instances.power_actions, len(world.stacks.updates)) == ([], 1)


def cut_off_member() -> SweptStack:
    """Let etcd-2 answer the functions, but reach none of its peers."""
    world = situations.create_healthy_stack()
    first, second, third = (member.id for member in world.etcd.members)
    world.etcd.broken_links = {(second, first), (second, third)}
    return world


def test_member_that_is_cut_off_keeps_running_and_status_names_the_port() -> None:
    world = cut_off_member()
    for minutes in (1, 9):
        assert run_health_checks(world, minutes)["healing"] == ""
        assert "allow TCP port 2380 between the members" in " ".join(run_status(world).split())
    assert world.instances.power_actions == []


def test_member_that_is_cut_off_is_rebooted_only_once_it_has_stayed_silent() -> None:
    world = cut_off_member()
    run_health_checks(world, 4)
    situations.break_hosts(world, 2, has_crashed=True)

    run_health_checks(world, 1)
    assert world.instances.power_actions == []
    run_health_checks(world, 2)
    assert world.instances.power_actions == [f"restart {get_instance(world, 2)}"]


def test_member_that_is_cut_off_is_replaced_on_time() -> None:
    world = cut_off_member()
    run_health_checks(world, 6, TEMPLATE_DEFAULTS | {"HealAfterMinutes": "5"})
    assert (world.instances.power_actions, len(world.stacks.updates)) == ([], 1)


# --- An instance that is stopped after its automatic restart ---


def stop_instance_after_restart(arrange: Callable[[], SweptStack]) -> tuple[SweptStack, FakeAccount]:
    """Let EC2 stop the instance of etcd-2 right after its automatic restart, and return the user's account, too."""
    world = arrange()
    run_health_checks(world, 3)
    situations.stop_instances(world, 2)
    run_health_checks(world, 7)
    assert len(world.instances.power_actions) == 1

    account = DamagedCluster(world).account
    account.lambda_.functions["etcd-etcd-health"] = partial(invoke_health_function, world, RESTARTS)
    return world, account


@pytest.mark.parametrize("arrange", [stop_member, crash_member], ids=["undone start", "futile reboot"])
def test_status_advises_a_restart_with_the_users_permissions(arrange: Callable[[], SweptStack]) -> None:
    _, account = stop_instance_after_restart(arrange)
    advice = find_advice(account.run("etcd-resize status").stdout)
    assert advice == "etcd-resize restart etcd-2"
    assert account.run(advice).exit_status == 0
    assert account.run("etcd-resize status").stdout.startswith("etcd is fine")


def test_status_gives_ec2s_reason_and_advises_the_replacement_if_that_restart_is_undone() -> None:
    world, account = stop_instance_after_restart(stop_member)
    world.mishaps.add(Mishap.FUTILE_START, get_instance(world, 2))
    reason = "is stopped again after its start: Client.InternalError"
    assert reason in " ".join(account.run("etcd-resize restart etcd-2").output.split())

    status = account.run("etcd-resize status").stdout
    assert "has failed: Client.InternalError" in " ".join(status.split())
    assert find_advice(status) == "etcd-resize replace etcd-2"
    assert account.run(find_advice(status)).exit_status == 0


@pytest.mark.parametrize(
    ("code", "is_futile"),
    [("InvalidParameterValue", True), ("UnauthorizedOperation", False), ("RequestExpired", False)],
)
def test_refusal_of_that_restart_leads_to_a_replacement_unless_it_concerns_the_user(
    code: str, *, is_futile: bool
) -> None:
    _, account = stop_instance_after_restart(stop_member)
    account.responses["start_instances"] = build_error(code)
    assert account.run("etcd-resize restart etcd-2").exit_status

    status = account.run("etcd-resize status").stdout
    assert (f"has failed: {code}" in " ".join(status.split())) == is_futile
    assert ("replace" in find_advice(status)) == is_futile


@pytest.mark.parametrize("code", ["VcpuLimitExceeded", "Blocked", "CodeOfALaterYear"])
def test_refusal_that_says_nothing_against_the_instance_leads_to_another_restart(code: str) -> None:
    _, account = stop_instance_after_restart(stop_member)
    account.run("etcd-resize status")
    account.responses["start_instances"] = build_error(code)
    assert account.run("etcd-resize restart etcd-2").exit_status

    status = account.run("etcd-resize status").stdout
    assert f"has failed: {code}" in " ".join(status.split())
    assert "replace" not in status

    del account.responses["start_instances"]
    assert account.run(find_advice(status)).exit_status == 0
    assert account.run("etcd-resize status").stdout.startswith("etcd is fine")


@pytest.mark.parametrize(
    "code", ["Client.InvalidKMSKey.InvalidState", "Client.VolumeLimitExceeded", "Server.InternalError"]
)
def test_undone_start_that_says_nothing_against_the_instance_leads_to_no_replacement(
    code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(simulated_instances.FUTILE_START_REASON, "Code", code)
    world, account = stop_instance_after_restart(stop_member)
    world.mishaps.add(Mishap.FUTILE_START, get_instance(world, 2))
    assert account.run("etcd-resize restart etcd-2").exit_status

    status = account.run("etcd-resize status").stdout
    assert f"has failed: {code}" in " ".join(status.split())
    assert "replace" not in status


def test_status_names_the_lack_of_capacity_if_that_restart_is_refused() -> None:
    world, account = stop_instance_after_restart(stop_member)
    world.mishaps.add(Mishap.NO_CAPACITY, get_instance(world, 2))
    account.run("etcd-resize restart etcd-2")
    assert "EC2 had no capacity to start etcd-2" in account.run("etcd-resize status").stdout


# --- What must stay stopped ---


def restore_beside_stopped_member() -> SweptStack:
    """Leave etcd-2 stopped with the data of the cluster that a finished restore has ended."""
    world = stop_member()
    restore_without_replacements(world, give_up=["etcd-2"])
    return world


def give_up_stopped_majority() -> SweptStack:
    """Leave two stopped members that could form the old cluster again, beside the one that a repair has rebuilt."""
    world = situations.fill_disks(2, 3)
    recover_without_replacements(world, give_up=["etcd-2", "etcd-3"])
    assert len(world.instances.stopped) == 2
    return situations.break_hosts(world, 2, 3, is_disk_full=False)


def stop_member_of_unfinished_restore(phase: str) -> SweptStack:
    return situations.stop_instances(situations.interrupt_recovery(phase), 2)


def stop_member_with_stack_status(status: str) -> SweptStack:
    world = stop_member()
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus(status))
    return world


def stop_removed_member() -> SweptStack:
    """Leave the instance of a member that has left etcd, as an interrupted replacement does."""
    world = stop_member()
    world.etcd.members = [member for member in world.etcd.members if member.name != "etcd-2"]
    return world


STOPPED_ON_PURPOSE: dict[str, Callable[[], SweptStack]] = {
    "no quorum": situations.stop_majority,
    "night schedule": lambda: situations.stop_instances(situations.create_healthy_stack(), 1, 2, 3),
    "finished restore": restore_beside_stopped_member,
    "finished repair": give_up_stopped_majority,
    "unfinished repair": lambda: situations.stop_old_members_during_bootstrap(has_started=True),
    "bootstrapping restore": lambda: stop_member_of_unfinished_restore(BOOTSTRAPPING),
    "joining restore": lambda: stop_member_of_unfinished_restore(JOINING),
    "split brain": lambda: situations.split_member_off(is_stopped=True),
    "replacement": lambda: stop_member_with_stack_status("UPDATE_IN_PROGRESS"),
    "cleanup": lambda: stop_member_with_stack_status("UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"),
    "removed member": stop_removed_member,
    "deletion": lambda: stop_member_with_stack_status("DELETE_IN_PROGRESS"),
    "failed deletion": lambda: stop_member_with_stack_status("DELETE_FAILED"),
}


@pytest.mark.parametrize("situation", STOPPED_ON_PURPOSE)
def test_member_that_was_stopped_on_purpose_is_not_started(situation: str) -> None:
    world = STOPPED_ON_PURPOSE[situation]()
    assert world.instances.stopped
    world.instances.power_actions.clear()
    run_health_checks(world, 8)
    assert (world.instances.power_actions, world.stacks.updates) == ([], [])


def test_member_that_a_repair_has_isolated_is_not_rebooted() -> None:
    world = situations.split_member_off()
    DamagedCluster(world).account.run("etcd-resize repair --yes")
    assert get_host(world, 3).machine.stopped
    run_health_checks(world, 8)
    assert world.instances.power_actions == []
