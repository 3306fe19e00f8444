"""Test that the newest snapshot outlasts an outage, and that the snapshots of a working cluster expire."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.handlers import provider
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.recovery import snapshot_names
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_steps import count_writes, get_host, get_instance, repair, restore
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.ageing import AgeingBucket, AgeingInstances, pass_days

HOUR_SECONDS = 3600
MONTHLY = "cron(0 3 1 * ? *)"


def create_stack(**parameters: str) -> SimulatedStack:
    """Create a stack with one member and one write, which is in its only snapshot."""

    def remember_contents(uri: str, content: bytes) -> None:
        original = world.files.get(get_file_name(content.decode("latin-1")))
        world.files[get_file_name(uri)] = original or world.find_streamed_database()

    world = SimulatedStack(bucket=AgeingBucket(on_snapshot=remember_contents), instances=AgeingInstances())
    world.resize(1)
    defaults = {"ClusterName": "etcd", "SnapshotRetentionDays": "14", "SnapshotRate": "rate(1 hour)"}
    parameters = {**world.stacks.stack.parameters, **defaults, **parameters}
    world.stacks.stack = replace(world.stacks.stack, parameters=parameters)

    world.write()
    world.take_snapshot()
    return world


def run_hourly_maintenance(world: SimulatedStack) -> None:
    provider._run_hourly_maintenance(world.create_services())


def wait_days(world: SimulatedStack, days: int) -> None:
    """Let days pass without a scheduled snapshot. The hourly maintenance runs once a day."""
    for _ in range(days):
        pass_days(world, 1, world.stacks.stack.parameters)
        run_hourly_maintenance(world)


def list_permanent_snapshots(world: SimulatedStack) -> list[str]:
    return list(filter(snapshot_names.is_permanent, world.bucket.snapshots))


def format_copy_uri(uri: str) -> str:
    return uri.replace("/snapshots/", "/snapshots/last-")


def lose_member(world: SimulatedStack) -> None:
    world.destroy(get_instance(world, 1))


@pytest.mark.parametrize("schedule", ["rate(1 hour)", "rate(30 days)", MONTHLY, "off"])
def test_outage_leaves_one_permanent_snapshot_from_which_repair_starts(schedule: str) -> None:
    world = create_stack(SnapshotRate=schedule)
    world.clock.sleep(HOUR_SECONDS)
    world.write()
    newest = world.take_snapshot()
    lose_member(world)

    wait_days(world, 12)
    assert not list_permanent_snapshots(world)

    wait_days(world, 18)
    assert world.bucket.snapshots == [format_copy_uri(newest)]

    repair(world)
    assert count_writes(world) == 2


@pytest.mark.parametrize("schedule", ["rate(14 days)", "rate(30 days)", MONTHLY])
def test_working_cluster_with_a_long_schedule_has_only_snapshots_within_its_retention(schedule: str) -> None:
    world = create_stack(SnapshotRate=schedule)
    first = world.bucket.snapshots[0]

    wait_days(world, 30)

    assert len(world.bucket.snapshots) == 1
    assert first not in world.bucket.snapshots
    assert not list_permanent_snapshots(world)


@pytest.mark.parametrize("schedule", ["off", ""])
def test_working_cluster_without_a_schedule_lets_its_snapshot_expire(schedule: str) -> None:
    world = create_stack(SnapshotRate=schedule)

    wait_days(world, 15)

    assert not world.bucket.snapshots


def test_retention_of_one_day_keeps_the_snapshot_after_half_a_day() -> None:
    world = create_stack(SnapshotRetentionDays="1")
    lose_member(world)

    world.clock.sleep(11 * HOUR_SECONDS)
    run_hourly_maintenance(world)
    assert not list_permanent_snapshots(world)

    world.clock.sleep(HOUR_SECONDS)
    run_hourly_maintenance(world)
    assert list_permanent_snapshots(world)


def test_each_period_of_failing_snapshots_leaves_one_copy_although_the_cluster_has_a_quorum() -> None:
    world = create_stack()
    expected_copies = []

    for _ in range(2):
        expected_copies.append(format_copy_uri(world.take_snapshot()))
        world.etcd.failing_snapshots = 10**6
        wait_days(world, 20)
        world.etcd.failing_snapshots = 0
        world.write()

    assert world.bucket.snapshots == expected_copies


def test_one_failed_attempt_leaves_no_permanent_snapshot() -> None:
    world = create_stack(SnapshotRate=MONTHLY)
    world.etcd.failing_snapshots = 1

    wait_days(world, 14)

    assert world.bucket.snapshots
    assert not list_permanent_snapshots(world)


def test_snapshot_that_hangs_leaves_half_of_the_time_for_the_copy() -> None:
    world = create_stack()
    world.etcd.snapshot_seconds = HOUR_SECONDS
    pass_days(world, 13, world.stacks.stack.parameters)
    started_at = world.clock.now

    run_hourly_maintenance(world)

    assert list_permanent_snapshots(world)
    assert world.clock.now - started_at < 0.55 * provider.HOURLY_BUDGET_SECONDS


def test_snapshot_is_kept_although_the_stored_state_was_deleted() -> None:
    world = create_stack()
    del world.bucket.s3.objects[f"{STATE_PREFIX}/state.json"]

    wait_days(world, 15)

    assert len(list_permanent_snapshots(world)) == 1


def test_snapshot_from_which_a_restore_has_started_is_kept_instead_of_the_discarded_data() -> None:
    world = create_stack()
    origin = world.bucket.snapshots[0]
    world.clock.sleep(HOUR_SECONDS)
    world.write()
    world.take_snapshot()
    restore(world, uri=origin)
    lose_member(world)

    wait_days(world, 20)

    assert world.bucket.snapshots[-1] == format_copy_uri(origin)
    repair(world)
    assert count_writes(world) == 1


def test_older_snapshot_is_kept_if_the_newest_is_damaged() -> None:
    world = create_stack()
    intact = world.bucket.snapshots[0]
    world.clock.sleep(HOUR_SECONDS)
    world.take_snapshot()
    lose_member(world)

    def fail_first_verification() -> None:
        world.bucket.during_verification = lambda: None
        raise Retryable("the sha256 is wrong")

    world.bucket.during_verification = fail_first_verification
    wait_days(world, 13)

    assert list_permanent_snapshots(world) == [format_copy_uri(intact)]


def test_failed_copy_is_repeated_in_the_next_hour() -> None:
    world = create_stack()
    lose_member(world)
    world.bucket.s3.default_key = key = "arn:aws:kms:us-east-1:000000000000:key/snapshots"
    world.bucket.s3.unusable_keys.add(key)

    wait_days(world, 13)
    assert not list_permanent_snapshots(world)

    world.bucket.s3.unusable_keys.clear()
    run_hourly_maintenance(world)
    assert len(list_permanent_snapshots(world)) == 1


def test_nothing_is_stored_while_the_stack_is_being_deleted() -> None:
    world = create_stack()
    snapshots = list(world.bucket.snapshots)
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.DELETE_IN_PROGRESS)

    wait_days(world, 13)

    assert world.bucket.snapshots == snapshots


def test_deletion_after_an_outage_needs_no_second_copy() -> None:
    world = create_stack()
    copy = format_copy_uri(world.bucket.snapshots[0])
    lose_member(world)
    wait_days(world, 20)

    with world._in_status("DELETE_IN_PROGRESS"):
        world.send_cluster_event(world.member_entries, action="Delete")

    assert world.bucket.snapshots == [copy]


def test_copy_of_a_snapshot_after_a_failed_deletion_does_not_pass_for_the_final_one() -> None:
    world = create_stack()
    with world._in_status("DELETE_IN_PROGRESS"):
        world.send_cluster_event(world.member_entries, action="Delete")

    get_host(world, 1).machine.stopped = False  # An administrator starts etcd by hand.
    world.synchronize()
    world.clock.sleep(HOUR_SECONDS)
    world.write()
    later = world.take_snapshot()
    lose_member(world)

    wait_days(world, 14)

    assert later.replace("/snapshots/", "/snapshots/last-partial-") in world.bucket.snapshots
