"""Test that the functions check the KMS key that the stack has created, although its settings lack the ARN."""

from __future__ import annotations

import pytest

from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.aws.kms_keys import OWN_KEY_PLACEHOLDER, SnapshotKey, select_snapshot_key
from etcd_resize_cli import release_files
from etcd_resize_cli.deployment.release_template import evaluate_settings_properties
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_instance,
    repair,
    run_command,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.cloudformation import OWN_KEY
from tests.support.fakes.stacks.stack import FakeStack

USERS_KEY = "arn:aws:kms:us-east-1:000000000000:key/users"
MARKERS = " ".join(["blue"] * 8)
"""The values of Members and of Replace1 to Replace7."""


@pytest.fixture
def world() -> SimulatedStack:
    return create_stack(3, SnapshotKeyArn=OWN_KEY_PLACEHOLDER)


def read_status(world: SimulatedStack) -> str:
    return " ".join(run_command(world, "status").output.split())


@pytest.mark.parametrize(
    ("parameter", "expected"), [("", OWN_KEY_PLACEHOLDER), ("off", ""), (USERS_KEY, USERS_KEY)]
)
def test_each_kind_of_key_gives_the_settings_another_value(parameter: str, expected: str) -> None:
    template = release_files.load_template()
    properties = evaluate_settings_properties(template, "etcd", {"SnapshotKeyArn": parameter})
    assert properties["SnapshotKeyArn"] == expected


@pytest.mark.parametrize("setting", ["", "off"])
def test_stack_that_borrows_the_functions_has_the_key_of_their_bucket(setting: str) -> None:
    assert select_snapshot_key(setting, OWN_KEY) == SnapshotKey(OWN_KEY, is_own=True)
    assert select_snapshot_key(setting, "") is None


def test_update_is_refused_if_the_functions_cannot_use_the_new_key() -> None:
    world = FakeStack()
    world.resize(1)
    world.bucket.s3.unusable_keys.add(OWN_KEY)

    reason = world.deploy(1, SnapshotKeyArn=OWN_KEY_PLACEHOLDER).reason

    assert f"the stack's KMS key {OWN_KEY} cannot be used" in reason
    assert "SnapshotKeyArn=off" in reason


def test_changes_of_the_key_say_what_becomes_of_the_existing_objects() -> None:
    world = FakeStack(settings={"Replacements": MARKERS})
    world.resize(1)

    added = world.send_settings_event(SnapshotKeyArn=OWN_KEY_PLACEHOLDER)
    world.reconcile(world.member_entries)
    removed = world.send_settings_event(SnapshotKeyArn="")

    assert "snapshots and logs stay readable" in added["Warnings"]
    assert "still need the key that the stack has created" in removed["Warnings"]


def test_lost_key_is_reported_and_refuses_a_shrink_until_it_is_turned_off(world: SimulatedStack) -> None:
    assert OWN_KEY not in read_status(world)
    world.bucket.s3.unusable_keys.add(OWN_KEY)

    report = check_cluster_health(world.stack())
    assert report
    assert report.observed.is_key_unusable
    for message in (read_status(world), world.deploy(2).reason):
        assert f"the stack's KMS key {OWN_KEY} is unusable" in message
        assert "run etcd-resize repair" in message

    world.resize(2, SnapshotKeyArn="")
    assert OWN_KEY not in read_status(world)


def test_status_warns_if_the_bucket_no_longer_applies_the_key(world: SimulatedStack) -> None:
    world.bucket.s3.default_key = ""
    status = read_status(world)
    assert f"not with the stack's KMS key {OWN_KEY}" in status
    assert "run etcd-resize deploy SnapshotKeyArn=off and then" in status, status


def test_survivor_repairs_the_cluster_without_the_key(world: SimulatedStack) -> None:
    world.bucket.s3.object_keys[world.take_snapshot()] = OWN_KEY
    writes = count_writes(world)
    world.bucket.s3.unusable_keys.add(OWN_KEY)
    for number in (1, 2):
        world.destroy(get_instance(world, number))

    repair(world)

    assert count_writes(world) == writes
