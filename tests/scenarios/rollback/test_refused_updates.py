"""Test the rollback of an update that was refused before it could claim its turn in the stack's history."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.planning.admission import MAX_SIGNING_DELAY_SECONDS
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack


@pytest.fixture
def world() -> FakeStack:
    """Return a stack with an unfinished repair. For 20 seconds, its history shows the next turn as open."""
    world = FakeStack()
    world.resize(3)
    world.clock.sleep(3600)
    state, version = world.bucket.read_state(events.STATE_PREFIX)
    unfinished = replace(state, recovery=replace(state.recovery, unfinished=True))
    world.bucket.write_state(events.STATE_PREFIX, unfinished, version)
    began_at = world.clock.now
    world.stacks.history.get_visible_time = lambda: max(began_at + 0.5, world.clock.now - 20)
    return world


def freeze_status(world: FakeStack, status: StackStatus) -> None:
    description = replace(world.stacks.stack, status=status)
    world.stacks.describe = lambda _: description  # type: ignore[method-assign, assignment]


@pytest.mark.parametrize("changes", [{"ClusterSize": "5"}, {"Tls": "invalid"}])
@pytest.mark.parametrize("status", [StackStatus.UPDATE_IN_PROGRESS, StackStatus.UPDATE_ROLLBACK_IN_PROGRESS])
def test_rollback_of_refused_settings_succeeds(
    world: FakeStack, changes: dict[str, str], status: StackStatus
) -> None:
    settings, digest = world.settings, world.digest
    with pytest.raises(EtcdResizeError):
        world.send_settings_event(**changes)
    freeze_status(world, status)
    assert world.roll_back_settings(settings)["Digest"] == digest


def test_rollback_of_refused_members_succeeds(world: FakeStack) -> None:
    began_at = world.clock.now
    with pytest.raises(Refused, match="has not finished"):
        world.reconcile(world.member_entries[:2])
    assert world.clock.now - began_at < MAX_SIGNING_DELAY_SECONDS, (
        "the rollback would not fit the update's turn"
    )
    world.roll_back_cluster(world.member_entries)
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_status_of_an_earlier_rollback_does_not_let_an_update_pass(world: FakeStack) -> None:
    freeze_status(world, StackStatus.UPDATE_ROLLBACK_IN_PROGRESS)
    with pytest.raises(Refused, match="has not finished"):
        world.send_settings_event(ClusterSize="1")
