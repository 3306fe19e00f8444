"""Test that the planners, healing, ``status`` and ``repair`` wait for a member that is loading a large database."""

from __future__ import annotations

import math
import re
from dataclasses import replace
from itertools import permutations

import pytest

from etcd_resize.engine.startup import MIN_RESTART_SECONDS, explain_pending_start
from etcd_resize.errors import Refused
from etcd_resize.etcd.client.maintenance import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.resources.deletion_snapshot import POLL_INTERVAL_SECONDS
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.verdict import ClusterVerdict, judge_cluster
from etcd_resize_cli.errors import CommandError
from tests.support.account.terminal import Terminal
from tests.support.fakes.durations import GIB, PROFILES, Durations
from tests.support.fakes.recovery.recovery_stacks import request_recovery
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_slow_stack,
    get_host,
    get_instance,
    observe_cluster,
    repair,
    run_command,
    run_until_waiting,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack

SLOW = replace(PROFILES["2GiB-tight"].select_steps(), start=400, quota_bytes=4 * GIB)
"""The allowance for its 1.9 GiB is 455 seconds."""
HANGING = replace(SLOW, start=math.inf)
LARGE_AND_HANGING = replace(HANGING, database_bytes=6 * GIB, quota_bytes=8 * GIB)
SMALL_AND_HANGING = replace(PROFILES["tiny"], start=math.inf)


def create_stack_with_starts(durations: Durations, *numbers: int, size: int = 3) -> SimulatedStack:
    """Create a stack, and restart the instances of these members."""
    world = create_slow_stack(size, durations)
    for number in numbers:
        world.set_power(get_instance(world, number), is_powered=True)
    return world


def judge(world: SimulatedStack) -> ClusterVerdict:
    return judge_cluster(observe_cluster(world))


def run_healing(world: SimulatedStack, minutes: int) -> dict[str, int]:
    """Run the health check each minute, and return the minutes of the first reboot and of the first replacement."""
    times = {}
    for minute in range(minutes):
        heal_dead_member(world.stack(), check_cluster_health(world.stack()), 300)
        if world.instances.power_actions:
            times.setdefault("reboot", minute)
        if world.stacks.updates:
            return times | {"replacement": minute}
        world.clock.sleep(60)
    return times


@pytest.mark.parametrize("numbers", [(3,), (2, 3), (1, 2, 3)])
def test_status_says_how_long_to_wait_and_still_fails(numbers: tuple[int, ...]) -> None:
    world = create_stack_with_starts(SLOW, *numbers)
    world.clock.sleep(300)
    verdict = judge(world)
    assert not verdict.is_healthy
    assert choose_next_command(verdict.findings) == ""
    first = verdict.findings[0]
    assert (first.kind, first.members) == ("starting", tuple(f"etcd-{number}" for number in numbers))
    assert first.remedy == "wait for up to 3 min, for example with etcd-resize status --wait 155"
    world.clock.sleep(155)
    assert judge(world).is_healthy


@pytest.mark.parametrize(
    ("durations", "seconds", "command"), [(SMALL_AND_HANGING, 30, "restart"), (HANGING, 460, "replace")]
)
def test_status_advises_a_command_after_the_allowance(
    durations: Durations, seconds: int, command: str
) -> None:
    world = create_stack_with_starts(durations, 3)
    world.clock.sleep(seconds)
    assert choose_next_command(judge(world).findings) == f"etcd-resize {command} etcd-3"


def test_size_comes_from_the_snapshot_if_no_member_answers() -> None:
    world = create_stack_with_starts(SMALL_AND_HANGING, 1, 2, 3)
    world.clock.sleep(30)
    assert choose_next_command(judge(world).findings) == "etcd-resize repair"


@pytest.mark.parametrize(
    ("durations", "times"),
    [
        (SLOW, {}),
        (HANGING, {"reboot": 8, "replacement": 16}),
        (SMALL_AND_HANGING, {"reboot": 2, "replacement": 5}),
    ],
)
def test_healing_acts_only_after_the_allowance(durations: Durations, times: dict[str, int]) -> None:
    assert run_healing(create_stack_with_starts(durations, 3), 17) == times


def test_healing_tolerates_one_missed_poll_of_a_starting_member() -> None:
    world = create_stack_with_starts(SLOW, 3)
    assert run_healing(world, 4) == {}
    get_host(world, 3).machine.is_silent = True
    assert run_healing(world, 2) == {"reboot": 1}


def test_healing_of_a_dead_instance_is_as_quick_with_much_data() -> None:
    world = create_stack_with_starts(HANGING, 3)
    get_host(world, 3).machine.is_silent = True
    assert run_healing(world, 6) == {"reboot": 2, "replacement": 5}


def test_resize_waits_for_a_starting_member() -> None:
    world = create_stack_with_starts(SLOW, 1)
    began_at = world.clock.now
    world.resize(2)
    assert world.clock.now - began_at > SLOW.start


@pytest.mark.parametrize(("durations", "seconds"), [(SMALL_AND_HANGING, 30), (HANGING, 455)])
def test_resize_gives_up_after_the_allowance(durations: Durations, seconds: int) -> None:
    reason = create_stack_with_starts(durations, 1).deploy(2).reason
    assert "is not healthy" in reason
    assert int(reason.partition("(waited ")[2].split()[0]) == pytest.approx(seconds, abs=5)


def test_user_can_replace_a_starting_member() -> None:
    world = create_stack_with_starts(HANGING, 3)
    began_at = world.clock.now
    world.resize(3, Replace3="new")
    assert world.clock.now - began_at < 120


@pytest.mark.parametrize(("starting", "stopped"), [((), (1, 2)), ((1, 2), ()), ((1,), (2, 3)), ((1,), (2,))])
def test_repair_waits_for_slow_starts_and_interrupts_none(
    starting: tuple[int, ...], stopped: tuple[int, ...]
) -> None:
    world = create_stack_with_starts(SLOW, *starting)
    cluster_id, started_at = world.etcd.cluster_id, world.clock.now
    for number in stopped:
        world.set_power(get_instance(world, number), is_powered=False)
    world.clock.sleep(60)
    assert "Still starting: etcd-1" in repair(world)
    assert (world.etcd.cluster_id, count_writes(world)) == (cluster_id, 2)
    assert all(get_host(world, number).restarted_at == started_at for number in starting)


def test_repair_does_not_wait_for_a_starting_minority() -> None:
    world = create_stack_with_starts(SLOW, 1)
    for number in (2, 3):
        world.destroy(get_instance(world, number))
    assert choose_next_command(judge(world).findings) == "etcd-resize repair"
    assert "Still starting" not in repair(world)
    assert count_writes(world) == 2


def test_repair_does_not_wait_for_members_that_the_user_gives_up() -> None:
    world = create_stack_with_starts(SLOW, 1, 2)
    cluster_id = world.etcd.cluster_id
    assert "Still starting" not in repair(world, give_up=["etcd-1", "etcd-2"])
    assert world.etcd.cluster_id != cluster_id


def test_dry_run_of_repair_plans_no_restart_of_starting_members() -> None:
    world = create_stack_with_starts(SLOW, 1, 2)
    steps = run_command(world, "repair --dry-run").stdout.splitlines()
    assert steps[0] == "- wait for the start of etcd-1, etcd-2"


@pytest.mark.parametrize("size", [1, 3])
def test_function_refuses_to_rebuild_a_starting_cluster_for_an_older_command(size: int) -> None:
    world = create_stack_with_starts(SLOW, *range(1, size + 1), size=size)
    assert "still starting" in request_recovery(world)["Refused"]
    assert world.etcd.history == []


def test_function_does_not_name_a_starting_member_for_replacement() -> None:
    assert request_recovery(create_stack_with_starts(SLOW, 3)) == {"Replace": ""}


def test_deletion_waits_for_starting_members_to_take_the_last_snapshot() -> None:
    world = create_stack_with_starts(replace(SLOW, start=200), 1, 2, 3)
    world.delete()
    assert any(line.startswith("snapshot") for line in world.etcd.history)


def test_deletion_stops_waiting_for_starting_members_while_a_snapshot_still_fits() -> None:
    world = create_stack_with_starts(HANGING, 1, 2, 3)
    deadline = world.clock.now + world.budget
    with pytest.raises(Refused, match="cannot take the last snapshot"):
        world.delete()
    assert deadline - world.clock.now >= SNAPSHOT_TIMEOUT_SECONDS - POLL_INTERVAL_SECONDS


def test_member_that_the_stack_has_just_restarted_is_awaited_although_its_agent_is_silent() -> None:
    world = create_stack_with_starts(SMALL_AND_HANGING, 2)
    get_host(world, 2).machine.is_silent = True
    world.stack().record_planned_restart(world.etcd.members[1])
    world.clock.sleep(MIN_RESTART_SECONDS - 30)
    assert explain_pending_start(world.stack())
    world.clock.sleep(60)
    assert not explain_pending_start(world.stack())


def test_restart_counts_the_time_of_slow_polls_and_is_not_advised_again() -> None:
    """Each health check waits for the silent member, so it takes longer than the pause between two of them."""
    world = create_stack_with_starts(replace(SLOW, database_bytes=6 * GIB, quota_bytes=8 * GIB, start=100))
    get_host(world, 2).is_client_port_firewalled = True
    started_at = world.clock.now
    with pytest.raises(CommandError, match="not healthy yet"):
        run_command(world, "restart etcd-2")
    assert 1440 < world.clock.now - started_at < 2400
    assert "restart" not in choose_next_command(judge(world).findings)


def test_restart_does_not_call_an_instance_that_never_boots_starting() -> None:
    world = create_stack_with_starts(LARGE_AND_HANGING, 2)
    get_host(world, 2).machine.is_silent = True
    started_at, terminal = world.clock.now, Terminal()
    with pytest.raises(CommandError, match="not healthy yet"):
        run_command(world, "restart etcd-2", terminal)
    assert "starting:" not in terminal.output
    assert world.clock.now - started_at < 700


@pytest.mark.parametrize("command", ["status", "repair --yes", "restart etcd-2"])
def test_first_message_of_an_outage_announces_further_waits_and_a_way_out_that_works(command: str) -> None:
    world = create_stack_with_starts(LARGE_AND_HANGING, 2)
    world.destroy(get_instance(world, 3))
    message = run_until_waiting(world, command)
    assert ("Restarting" in message) == command.startswith("restart")
    assert "may then restart the silent members, and wait up to 24 min again" in message
    (way_out,) = re.findall(r"loses the writes .* run etcd-resize (repair --give-up \S+)", message)
    world.set_durations(replace(LARGE_AND_HANGING, start=5))  # Only the start that has begun hangs.
    terminal = run_command(world, way_out)
    assert "starting:" not in terminal.output
    assert (terminal.exit_status, count_writes(world)) == (0, 2), terminal.output


@pytest.mark.parametrize("is_any_starting", [True, False])
def test_repair_names_a_partition_that_status_knows(*, is_any_starting: bool) -> None:
    world = create_slow_stack(3, HANGING)
    world.etcd.broken_links |= {*permutations([member.id for member in world.etcd.members], 2)}
    if is_any_starting:
        world.set_power(get_instance(world, 3), is_powered=True)
    else:
        world.destroy(get_instance(world, 3))
    for command in ("status", "repair --yes"):
        assert "etcd-1 and etcd-2 cannot reach each other" in run_until_waiting(world, command)


def test_wait_names_a_partition_as_another_explanation_if_a_restart_hides_it() -> None:
    world = create_slow_stack(3, replace(SLOW, start=5))
    world.etcd.broken_links |= {*permutations([member.id for member in world.etcd.members], 2)}
    world.destroy(get_instance(world, 3))
    world.set_power(get_instance(world, 2), is_powered=True)
    world.clock.sleep(60)
    for command in ("status", "repair --yes"):
        assert "cannot reach each other at port 2380 look the same" in run_until_waiting(world, command)
    with pytest.raises(CommandError, match="check that they can reach each other"):
        repair(world)


def test_status_does_not_deny_the_restart_that_it_offers_for_hung_members() -> None:
    world = create_slow_stack(3, Durations(start=5, database_bytes=6 * GIB, quota_bytes=8 * GIB))
    for host in world.hosts.values():
        host.machine.is_frozen = True
    run_until_waiting(world, "repair --yes")
    output = run_command(world, "status").output
    assert "etcd-resize restart etcd-2" in output
    assert output.endswith("Some steps have to wait: a member is still starting.\n")
