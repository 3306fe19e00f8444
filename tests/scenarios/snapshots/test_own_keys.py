"""Test that the user's KMS key can be set and changed, and that its failure costs neither data nor control."""

from __future__ import annotations

import re
from dataclasses import replace
from unittest.mock import patch

import pytest

from etcd_resize.aws.bucket.keys import KeyStore
from etcd_resize.aws.encryption import translate_data_errors
from etcd_resize.errors import Refused, Unavailable
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.report.results import Topic
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize.planning.replacement.self_update import WAIT_FOR_KEY
from etcd_resize_cli.errors import CommandError
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_instance,
    repair,
    run_command,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.s3 import BUCKET_NAME, FakeS3
from tests.support.fakes.stacks.stack import FakeStack

KEY, OTHER_KEY = (f"arn:aws:kms:us-east-1:000000000000:key/{name}" for name in ("first", "second"))
MARKERS = " ".join(["blue"] * 8)
"""The values of Members and of Replace1 to Replace7."""


@pytest.fixture
def world() -> SimulatedStack:
    return create_stack(3, SnapshotKeyArn=KEY)


def disable_key(world: FakeStack, key: str = KEY) -> None:
    world.bucket.s3.unusable_keys.add(key)


def read_warnings(world: FakeStack, **changes: str) -> str:
    """Complete an update, and return the warnings of ``Settings``."""
    warnings = world.send_settings_event(Replacements=MARKERS, **changes)["Warnings"]
    world.reconcile(world.member_entries)
    return warnings


# --- Setting and changing a key ---


def test_key_that_cannot_work_is_refused_and_the_next_snapshot_has_the_earlier_one(
    world: SimulatedStack,
) -> None:
    disable_key(world, OTHER_KEY)
    reason = world.deploy(3, SnapshotKeyArn=OTHER_KEY).reason
    assert reason.startswith(f"SnapshotKeyArn {OTHER_KEY} cannot be used")
    assert "is disabled" in reason
    world.resize(2)
    assert world.bucket.s3.object_keys[world.bucket.snapshots[-1]] == KEY


def test_new_key_is_refused_if_s3_keeps_applying_another(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.bucket, "probe_encryption", lambda _: KEY)
    assert "it is not the default key" in world.deploy(3, SnapshotKeyArn=OTHER_KEY).reason


@pytest.mark.parametrize("unusable_keys", [set(), {KEY}], ids=["usable", "disabled"])
def test_new_key_is_accepted_if_s3_applies_the_previous_one_for_a_while(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch, unusable_keys: set[str]
) -> None:
    s3, applied_at = world.bucket.s3, world.clock.now + 100
    s3.unusable_keys |= unusable_keys

    def probe_encryption(_folder: str) -> str:
        with translate_data_errors("begin a test upload"):
            return s3.use_key(KEY if world.clock.now < applied_at else OTHER_KEY, "UploadPart")

    monkeypatch.setattr(world.bucket, "probe_encryption", probe_encryption)
    assert world.deploy(3, SnapshotKeyArn=OTHER_KEY).ok


def test_new_stack_can_have_a_key() -> None:
    assert FakeStack(settings={"SnapshotKeyArn": KEY}).deploy(1).ok


def create_stack_with_copies_without_key() -> FakeStack:
    """Create a stack with one member that writes copies without a KMS key, which release 0.19 has allowed."""
    with patch("etcd_resize.resources.settings.validation.find_missing_copy_key_problem", return_value=None):
        world = FakeStack(settings={"SnapshotCopyBucket": "copies"})
    world.resize(1)
    return world


def test_each_change_of_a_key_says_what_becomes_of_the_existing_objects() -> None:
    world = create_stack_with_copies_without_key()
    assert "snapshots and logs stay readable" in read_warnings(world, SnapshotKeyArn=KEY)
    assert f"snapshots and logs still need the key {KEY}" in read_warnings(world, SnapshotKeyArn="")
    assert "the CA's private key" in read_warnings(world, SnapshotCopyKeyArn=KEY)
    assert f"copies in copies still need the key {KEY}" in read_warnings(world, SnapshotCopyKeyArn=OTHER_KEY)
    assert "existing" not in read_warnings(world, StabilizationSeconds="1")


def test_new_stack_with_copies_needs_their_key() -> None:
    with pytest.raises(Refused, match="set SnapshotCopyKeyArn"):
        FakeStack(settings={"SnapshotCopyBucket": "copies"})


@pytest.mark.parametrize("earlier", [{}, {"SnapshotCopyBucket": "copies", "SnapshotCopyKeyArn": KEY}])
def test_update_that_begins_copies_without_a_key_is_refused(earlier: dict[str, str]) -> None:
    world = FakeStack(settings=earlier)
    world.resize(1)
    world.copy_bucket.documents.clear()

    assert (
        "set SnapshotCopyKeyArn" in world.deploy(1, SnapshotCopyBucket="copies", SnapshotCopyKeyArn="").reason
    )
    assert not world.copy_bucket.documents


def test_existing_copies_without_a_key_block_no_update_and_no_rollback() -> None:
    world = create_stack_with_copies_without_key()
    world.resize(2, StabilizationSeconds="1")
    assert "set SnapshotCopyKeyArn" in world.deploy(2, SnapshotCopyBucket="other").reason

    settings_without_key = dict(world.settings)
    world.send_settings_event(SnapshotCopyKeyArn=KEY)
    world.roll_back_settings(settings_without_key)

    assert (world.stack().settings.copy_bucket, world.stack().settings.copy_key) == ("copies", "")
    world.resize(1)


def test_refused_key_rolls_back_although_the_earlier_key_is_unusable_too(world: SimulatedStack) -> None:
    disable_key(world)
    disable_key(world, OTHER_KEY)
    assert f"SnapshotKeyArn {OTHER_KEY} cannot be used" in world.deploy(3, SnapshotKeyArn=OTHER_KEY).reason
    assert world.stack().settings.snapshot_key == KEY
    world.resize(2, SnapshotKeyArn="")


def test_copy_key_that_cannot_work_is_refused_although_the_bucket_stays_the_same() -> None:
    world = create_stack_with_copies_without_key()
    world.copy_bucket.broken = "the key is disabled"
    assert "the key is disabled" in world.deploy(1, SnapshotCopyKeyArn=KEY).reason


def test_failing_key_of_the_copies_blocks_no_other_update() -> None:
    world = FakeStack(settings={"SnapshotCopyBucket": "copies", "SnapshotCopyKeyArn": KEY})
    world.resize(2)
    world.copy_bucket.broken = "the key is disabled"
    world.resize(1)


def test_stack_without_a_key_never_tests_one(world: SimulatedStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        ProxyClient, "probe_encryption", lambda *_: pytest.fail("this call is only for a key")
    )
    world.resize(2, SnapshotKeyArn="")
    assert check_cluster_health(world.stack())


def test_stored_state_never_depends_on_the_key(world: SimulatedStack) -> None:
    s3 = world.bucket.s3
    assert {s3.object_keys[name] for name in s3.objects} == {""}


def test_certificates_never_inherit_an_s3_bucket_key() -> None:
    s3 = FakeS3(bucket_key_enabled=True)
    KeyStore(BUCKET_NAME, KEY, client=s3).write_encrypted_pki_object("etcd", "pki/function", b"{}")
    assert s3.has_bucket_key == {"etcd/pki/function": False}


# --- A key that has become unusable ---


@pytest.mark.parametrize(
    ("size", "second_marker"), [(2, "blue"), (3, "green")], ids=["shrink", "replacement"]
)
def test_update_that_needs_a_snapshot_is_refused_before_any_member_changes(
    size: int, second_marker: str
) -> None:
    world = FakeStack(settings={"SnapshotKeyArn": KEY, "Replacements": MARKERS})
    world.resize(3)
    disable_key(world)
    first_event = len(world.event_summaries)
    world.settings["Replacements"] = f"blue blue {second_marker} blue blue blue blue blue"
    assert f"SnapshotKeyArn {KEY} is unusable" in world.deploy(size).reason
    assert set(world.event_summaries[first_event:]) == {"Update Settings"}


@pytest.mark.parametrize("new_key", ["", OTHER_KEY])
def test_cluster_can_grow_and_then_shrink_with_another_key_or_none(new_key: str) -> None:
    world = FakeStack(settings={"SnapshotKeyArn": KEY, "Replacements": MARKERS})
    world.resize(3)
    disable_key(world)
    world.resize(4)
    world.resize(3, SnapshotKeyArn=new_key)
    assert world.bucket.s3.object_keys[world.bucket.snapshots[-1]] == new_key


def test_no_voter_leaves_without_a_snapshot_if_the_key_fails_during_the_update(world: SimulatedStack) -> None:
    world.send_settings_event(ClusterSize="2")
    disable_key(world)
    with pytest.raises(Refused, match=f"{KEY} is disabled.*kms-key-is-unusable"):
        world.reconcile(world.member_entries[:2])
    assert len(world.list_member_names()) == 3


def test_healing_waits_for_the_key_and_fires_its_alarm(world: SimulatedStack) -> None:
    disable_key(world)
    world.destroy(get_instance(world, 3))
    for _ in range(2):
        world.clock.sleep(60)
        report = check_cluster_health(world.stack())
        assert report
        healing = heal_dead_member(world.stack(), replace(report, snapshot_age_ratio=0.5), 60)
    assert (healing.step, healing.alarm, world.stacks.updates) == (WAIT_FOR_KEY, True, [])


def test_status_names_the_key_and_its_advice_leads_to_a_healthy_cluster(world: SimulatedStack) -> None:
    disable_key(world)
    terminal = run_command(world, "status")
    assert (terminal.exit_status, KEY in terminal.output) == (0, True)
    world.destroy(get_instance(world, 3))
    status = " ".join(run_command(world, "status").output.split())
    assert "Next: etcd-resize replace" not in status
    (advice,) = re.findall(r"run etcd-resize (deploy SnapshotKeyArn=) ", status)
    world.resize(3, **dict([advice.removeprefix("deploy ").split("=")]))
    assert "Next: etcd-resize replace etcd-3" in run_command(world, "status").output


@pytest.mark.parametrize("default_key", ["", OTHER_KEY])
def test_status_warns_if_the_bucket_no_longer_applies_the_key(
    world: SimulatedStack, default_key: str
) -> None:
    assert "SnapshotKeyArn" not in run_command(world, "status").output
    world.bucket.s3.default_key = default_key
    assert f"not with SnapshotKeyArn {KEY}" in " ".join(run_command(world, "status").output.split())
    report = check_cluster_health(world.stack())
    assert report
    assert not report.observed.is_key_unusable, "snapshots still work, so healing must not wait"


def test_failed_test_of_the_key_is_unknown_unless_kms_has_failed(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_folder: str) -> str:
        raise Unavailable("S3 gave no answer", "")

    monkeypatch.setattr(world.bucket, "probe_encryption", fail)
    report = check_cluster_health(world.stack())
    assert report
    assert (report.observed.key_problem, [*report.observed.unknown]) == (None, [Topic.SNAPSHOT_KEY])


# --- A lost quorum ---


def take_snapshot_with_key(world: SimulatedStack) -> str:
    uri = world.take_snapshot()
    world.bucket.s3.object_keys[uri] = KEY
    return uri


def test_survivor_repairs_the_cluster_without_the_key(world: SimulatedStack) -> None:
    take_snapshot_with_key(world)
    writes = count_writes(world)
    disable_key(world)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    repair(world)
    assert count_writes(world) == writes


def test_repair_takes_no_older_snapshot_unless_the_newest_is_given_up(world: SimulatedStack) -> None:
    newest = take_snapshot_with_key(world)
    world.resize(3, SnapshotKeyArn="")
    disable_key(world)
    for number in (1, 2, 3):
        world.destroy(get_instance(world, number))
    with pytest.raises(
        CommandError, match=f"{newest} may have the newest data.*{KEY} is disabled"
    ) as refusal:
        repair(world)
    assert not world.state.recovery.number
    run_command(world, f"{str(refusal.value).rpartition('run etcd-resize ')[2].splitlines()[0]} --yes")
    assert count_writes(world) == 1


def test_repair_uses_the_newest_snapshot_once_its_key_is_enabled_again(world: SimulatedStack) -> None:
    take_snapshot_with_key(world)
    disable_key(world)
    for number in (1, 2, 3):
        world.destroy(get_instance(world, number))
    with pytest.raises(CommandError, match="make the KMS key usable again"):
        repair(world)
    world.bucket.s3.unusable_keys.clear()
    repair(world)
    assert count_writes(world) == 2


def test_repair_takes_no_older_snapshot_if_the_newest_cannot_be_prepared(world: SimulatedStack) -> None:
    """Only the newest snapshot has a lease to revoke, for which the function must write to the bucket."""
    world.bucket.surveys[world.take_snapshot()] = LeaseSummary(revoked=1)
    disable_key(world)
    for number in (1, 2, 3):
        world.destroy(get_instance(world, number))
    with pytest.raises(CommandError, match=f"{KEY} is disabled"):
        repair(world)
    assert not world.state.recovery.number
