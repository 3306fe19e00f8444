"""Test a deletion during an outage of AWS, and how ``etcd-resize delete`` finishes it without any instance."""

from __future__ import annotations

from unittest.mock import Mock, patch

import pytest

from etcd_resize.errors import Unavailable
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.deletion.permanent_copy import choose_snapshot_to_keep
from tests.support.account.services import ACCESS_DENIED
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations
from tests.support.sweep.worlds.deletion import DeleteEvent, Deletion

OUTAGE = Unavailable("SlowDown", "")
NEWEST = "20270101T120000Z-r9-etcd-1.db"


def refuse_deletion() -> DeleteEvent:
    """Delete a stack without instances while the function cannot copy any snapshot."""
    deletion = DeleteEvent(situations.leave_only_snapshots())
    with patch.object(deletion.world.bucket, "verify_and_store_snapshot", side_effect=OUTAGE):
        deletion.attempt()
    assert "SlowDown" in deletion.transcript[0]
    assert (deletion.is_finished, deletion.world.collect_kept_writes()) == (False, set())
    return deletion


def test_command_finishes_a_refused_deletion_and_keeps_the_newest_snapshot() -> None:
    deletion = refuse_deletion()
    deletion.attempt()
    assert (deletion.is_finished, len(deletion.world.collect_kept_writes())) == (True, 2)
    assert f"restore {deletion.world.bucket.snapshots[-1]}" in deletion.transcript[-1]


def test_command_keeps_the_newest_snapshot_after_a_refusal_in_its_own_run() -> None:
    deletion = Deletion(situations.leave_only_snapshots())
    with patch.object(deletion.world.bucket, "verify_and_store_snapshot", side_effect=OUTAGE):
        deletion.attempt()
    assert (deletion.is_finished, len(deletion.world.collect_kept_writes())) == (True, 2)


def test_advice_deletes_the_stack_if_the_command_cannot_copy_the_snapshot_either() -> None:
    deletion = refuse_deletion()
    deletion.cluster.account.responses["copy_object"] = ACCESS_DENIED
    error = deletion.run_command(deletion.command).error
    assert deletion.cluster.stack.status == "DELETE_FAILED"
    advice = error.partition("To let the snapshot expire instead, run ")[2].splitlines()[0]
    assert "cannot be kept from expiring" in deletion.run_command(advice).stdout
    assert deletion.cluster.stack.status == "DELETE_COMPLETE"


@pytest.mark.parametrize("method", ["read_settings", "probe_encryption"])
def test_delete_event_outlasts_ten_minutes_without_s3(method: str) -> None:
    world = situations.create_healthy_stack(1)
    deletion, ends_at, call = DeleteEvent(world), world.clock.now + 600, getattr(world.bucket, method)

    def call_after_outage(*arguments: object) -> object:
        if world.clock.now < ends_at:
            world.clock.sleep(20)
            raise OUTAGE
        return call(*arguments)

    with patch.object(world.bucket, method, call_after_outage):
        deletion.attempt()
    assert (deletion.is_finished, len(world.collect_kept_writes())) == (True, 3)


@pytest.mark.parametrize("status", [StackStatus.ROLLBACK_IN_PROGRESS, StackStatus.DELETE_IN_PROGRESS])
def test_stack_that_never_had_data_is_deleted_although_its_snapshots_are_unknown(status: StackStatus) -> None:
    world = SweptStack(install_error="no such release")
    assert not world.deploy(1).ok
    fail = Mock(side_effect=OUTAGE)
    with (
        world._in_status(status),
        patch.multiple(world.bucket, list_snapshot_uris=fail, upload_snapshot=fail),
    ):
        world.delete()
    assert (world.instances.protected, world.hosts, fail.call_count) == (set(), {}, 0)


@pytest.mark.parametrize(
    ("saved_later", "needs_copy"),
    [
        ("last-20270101T110000Z-r5-etcd-1.db", True),
        ("last-partial-20270101T130000Z-r8-etcd-1.db", True),
        ("last-partial-20270101T130000Z-r9-etcd-1.db", False),
        ("last-20270101T110000Z-manual.db", True),
        ("last-20270101T130000Z-manual.db", False),
    ],
)
def test_snapshot_is_copied_unless_a_permanent_one_has_its_writes(
    saved_later: str, *, needs_copy: bool
) -> None:
    assert choose_snapshot_to_keep([NEWEST, saved_later]) == (NEWEST if needs_copy else "")
