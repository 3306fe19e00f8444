"""Test restores, repairs and ``RestoreFrom`` whose steps take as long as they would with a large database."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.engine.startup import estimate_first_member_bytes
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.changes import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.errors import CommandError
from tests.support.account.terminal import create_terminal
from tests.support.fakes.durations import PROFILES, SUPPORTED_PROFILES, Durations
from tests.support.fakes.recovery.recovery_stacks import request_recovery
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_slow_stack,
    get_host,
    get_instance,
    observe_cluster,
    repair,
    restore,
    run_command,
)
from tests.support.fakes.recovery.simulated_recovery import Database, SimulatedStack
from tests.support.fakes.services import restore_source
from tests.support.fakes.stacks.crashes import Killed

each_profile = pytest.mark.parametrize(
    ("profile", "size"),
    [("8GiB", 3), *(pytest.param(name, 7, marks=pytest.mark.long) for name in SUPPORTED_PROFILES)],
)


@pytest.fixture(autouse=True)
def _poll_rarely(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_resize.engine.control_loop.MAX_BACKOFF_SECONDS", 10.0)


def advise(world: SimulatedStack) -> str:
    return choose_next_command(diagnose_problems(observe_cluster(world)))


def count_steps(world: SimulatedStack, word: str) -> int:
    return sum(line.startswith(f"{word} ") for line in world.etcd.history)


def call_after(world: SimulatedStack, seconds: int, callback: Callable[[], object]) -> None:
    """Call ``callback`` once, as soon as this much time has passed."""
    due = [world.clock.now + seconds]

    def call_if_due() -> None:
        if due and world.clock.now >= due[0]:
            due.clear()
            callback()

    world.clock.ticks.append(call_if_due)


def create_from_snapshot(durations: Durations, size: int) -> str:
    """Create a stack with ``RestoreFrom``, and return the reason of its failure, or an empty string."""
    settings = durations.build_settings() | {"RestoreFrom": restore_source.SNAPSHOT_URI}
    bucket = restore_source.BucketWithSnapshot()
    bucket.set_snapshot_size(durations.database_bytes)
    world = SimulatedStack(bucket=bucket, settings=settings, files=defaultdict(Database))
    world.set_durations(durations)
    world.enforce_lambda_limit()
    return world.deploy(size).reason


@each_profile
def test_restore_stops_each_member_once(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile])
    restore(world)
    assert (count_steps(world, "rest"), count_steps(world, "begin")) == (size, 1)
    assert (len(world.etcd.running_voters), count_writes(world)) == (size, 1)


@each_profile
def test_repair_continues_from_the_only_survivor(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile])
    for number in range(2, size + 1):
        world.destroy(get_instance(world, number))
    repair(world)
    assert (count_steps(world, "begin"), count_writes(world)) == (1, 2)


@each_profile
def test_stack_is_created_from_a_snapshot(profile: str, size: int) -> None:
    assert create_from_snapshot(PROFILES[profile], size) == ""


def test_first_member_may_load_for_longer_than_timeout_seconds() -> None:
    assert create_from_snapshot(PROFILES["8GiB-tight"], 1) == ""


def test_creation_that_gives_up_names_the_memory_and_the_timeout() -> None:
    reason = create_from_snapshot(replace(PROFILES["2GiB"], start=math.inf), 1)
    assert re.search("memory.*InstanceType.*TimeoutSeconds", reason), reason


def fail_restore_on_a_very_slow_first_member() -> tuple[SimulatedStack, str]:
    world = create_slow_stack(3, replace(PROFILES["2GiB"].select_steps(), start=1000))
    with pytest.raises(
        CommandError, match=r"left running.* to keep waiting, run etcd-resize repair"
    ) as failure:
        restore(world)
    return world, str(failure.value)


def test_repair_keeps_waiting_for_a_first_member_that_has_outlasted_its_allowance() -> None:
    world, _ = fail_restore_on_a_very_slow_first_member()
    repair(world)
    assert (count_steps(world, "rest"), count_steps(world, "begin"), count_writes(world)) == (3, 1, 1)


def test_user_can_stop_a_slow_first_member_to_try_another() -> None:
    world, message = fail_restore_on_a_very_slow_first_member()
    world.set_power(re.search(r"stop the instance (i-\w+)", message)[1], is_powered=False)
    world.set_durations(replace(world.durations, start=50))
    restore(world, "--yes " + re.search(r"this recovery with (--give-up \S+)", message)[1])
    assert (len(world.etcd.running_voters), count_writes(world)) == (3, 1)


def test_first_member_is_not_stopped_if_its_data_has_outgrown_the_memory() -> None:
    world = create_slow_stack(
        3, PROFILES["8GiB-tight"].select_steps("stop", "upload", "hash", "unpack", "start")
    )
    restore(world)
    assert (count_steps(world, "begin"), count_writes(world)) == (1, 1)


def test_members_that_are_all_slow_on_little_data_are_not_stopped_in_turn() -> None:
    world = create_slow_stack(3, replace(PROFILES["tiny"], start=1200))
    with pytest.raises(CommandError, match="left running"):
        restore(world)
    repair(world)
    assert (count_steps(world, "begin"), count_writes(world)) == (2, 1)


def test_first_member_that_hangs_on_little_data_gives_way_to_another() -> None:
    world = create_slow_stack(3, replace(PROFILES["tiny"], start=math.inf))
    call_after(world, 100, lambda: world.set_durations(PROFILES["tiny"]))
    restore(world)
    assert (count_steps(world, "begin"), count_writes(world)) == (2, 1)


@pytest.mark.parametrize(("command", "writes"), [(restore, 1), (repair, 2)])
def test_restore_that_lambda_ends_names_two_ways_out(
    command: Callable[[SimulatedStack], object], writes: int
) -> None:
    world = create_slow_stack(3, replace(PROFILES["8GiB"].select_steps("stop", "upload"), hash=540))
    with pytest.raises(
        CommandError, match=r"In a minute, run this again, or .* etcd-resize repair.* new stack"
    ):
        restore(world)
    world.clock.sleep(60)
    command(world)
    assert count_writes(world) == writes


def test_restore_of_8_gib_without_a_quorum_succeeds_with_the_advised_repetition() -> None:
    world = create_slow_stack(3, PROFILES["8GiB"].select_steps("stop", "upload", "hash"))
    for number in (2, 3):
        get_host(world, number).has_crashed = True
    world.synchronize()
    with pytest.raises(CommandError, match="In a minute, run this again"):
        restore(world)
    world.clock.sleep(60)
    restore(world)
    assert count_writes(world) == 1
    assert "/last-" in world.bucket.snapshots[-1]


def test_repair_whose_upload_takes_too_long_succeeds_with_the_advised_option() -> None:
    world = create_slow_stack(3, replace(PROFILES["8GiB"].select_steps(), upload=700))
    for number in (2, 3):
        world.destroy(get_instance(world, number))
    terminal = create_terminal(lambda _: False)
    with pytest.raises(CommandError, match="nothing was changed"):
        run_command(world, "repair", terminal)
    assert "add --leases keep to a repair" in terminal.output
    assert run_command(world, "repair --leases keep").exit_status == 0
    assert count_writes(world) == 2


def test_failed_restore_waits_until_the_old_cluster_serves_again() -> None:
    world = create_slow_stack(3, PROFILES["2GiB-tight"].select_steps("start"))
    for number in (1, 2, 3):
        get_host(world, number).machine.unsendable = True
    with pytest.raises(CommandError, match="the cluster is unchanged"):
        restore(world)
    assert count_writes(world) == 2


@pytest.mark.parametrize("step", ["stop", "upload", "hash", "unpack", "start", "catch_up"])
def test_running_restore_is_not_taken_over_in_any_slow_step(step: str) -> None:
    world, seen = create_slow_stack(3, PROFILES["8GiB"].select_steps(step)), []

    def try_to_repair() -> None:
        with pytest.raises(CommandError, match="another etcd-resize repair or restore is running"):
            repair(world)
        seen.append(advise(world))

    call_after(world, HEARTBEAT_TIMEOUT_SECONDS + 20, try_to_repair)
    restore(world)
    assert (seen, count_writes(world)) == ([""], 1)


@pytest.mark.parametrize(("step", "begins", "writes"), [("upload", 0, 2), ("unpack", 1, 1)])
def test_restore_whose_function_has_died_is_taken_over_after_a_minute(
    step: str, begins: int, writes: int
) -> None:
    world = create_slow_stack(3, PROFILES["8GiB"].select_steps(step))

    def kill_function() -> None:
        raise KeyboardInterrupt

    call_after(world, 100, kill_function)
    with pytest.raises(CommandError, match="interrupted"):
        restore(world)
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
    assert advise(world) == "etcd-resize repair"
    repair(world)
    assert (count_steps(world, "begin"), count_writes(world)) == (begins, writes)


def test_restore_gives_way_to_a_recovery_that_began_during_its_preparation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_slow_stack(3, PROFILES["tiny"])
    describe = world.bucket.describe_snapshot

    def begin_other_recovery(uri: str) -> RestoreSnapshot:
        prefix, (state, version) = next(iter(world.bucket.states.items()))
        other = replace(state.recovery, unfinished=True, run_id="other", last_heartbeat=world.clock.now)
        world.bucket.states[prefix] = replace(state, recovery=other), version
        return describe(uri)

    monkeypatch.setattr(world.bucket, "describe_snapshot", begin_other_recovery)
    reply = request_recovery(world, snapshot=world.bucket.snapshots[0])
    assert "another etcd-resize repair or restore is running" in reply["Refused"]
    assert world.etcd.history == []


def test_repair_that_has_promised_to_lose_nothing_does_not_fall_back_to_other_data() -> None:
    world, _ = fail_restore_on_a_very_slow_first_member()
    assert request_recovery(world, check=True)["Outlook"]["has_quorum"]
    first_member = world.state.first_member
    assert first_member
    call_after(world, 30, lambda: world.destroy(first_member.instance))
    assert "run etcd-resize repair again" in request_recovery(world, lossless=True)["Refused"]
    assert count_steps(world, "begin") == 1


def test_repair_after_an_interrupted_restore_waits_until_the_old_cluster_serves_again() -> None:
    world = create_slow_stack(3, PROFILES["2GiB-tight"].select_steps("start"))
    world.call_after_change("rest etcd-3", Mock(side_effect=Killed))
    with pytest.raises(Killed):
        request_recovery(world, snapshot=world.bucket.snapshots[0])
    world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
    assert request_recovery(world, "run-2") == {"Replace": ""}
    assert (count_steps(world, "begin"), count_writes(world)) == (0, 2)


def test_members_serve_until_a_slow_staging_has_finished() -> None:
    world, stopped_at = create_slow_stack(1, replace(PROFILES["tiny"], unpack=60)), list[float]()
    host = get_host(world, 1)
    world.call_after_change("rest etcd-1", lambda: stopped_at.append(world.clock.now))
    restore(world)
    assert host.has_used_staged_data
    assert stopped_at[0] >= host.stages_until


def test_survivor_without_any_snapshot_gets_the_time_to_load_a_full_quota() -> None:
    world = create_slow_stack(2, PROFILES["2GiB-tight"].select_steps("start"))
    world.bucket.snapshots.clear()
    world.destroy(get_instance(world, 2))
    assert request_recovery(world, leases="keep") == {"Replace": "etcd-2"}
    assert estimate_first_member_bytes(world.stack(), world.state) == world.stack().settings.quota
