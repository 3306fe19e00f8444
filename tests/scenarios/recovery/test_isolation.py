"""Test that the functions can save the members that have diverged, and that no update discards their data first."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.health.divergence import IsolationRequest
from etcd_resize.recovery.isolation import handle_isolation_request
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.cloudformation import get_entry_address
from tests.support.fakes.stacks.stack import FakeStack

MEMBER_NAMES = ("etcd-1", "etcd-2", "etcd-3")


def create_stack_that_was_restored_by_hand() -> FakeStack:
    """Create a stack whose members form a healthy cluster with another ID than the recorded one."""
    world = FakeStack()
    world.create_cluster(len(MEMBER_NAMES))
    world.etcd.cluster_id, world.etcd.revision = 0xBAD, 100
    return world


def isolate_members(world: FakeStack, *names: str) -> dict[str, str]:
    request = to_dict(IsolationRequest(STATE_PREFIX, names))
    return handle_isolation_request(world.create_services(), request, world.budget)


def test_quorum_of_another_cluster_does_not_keep_its_members_from_being_saved() -> None:
    world = create_stack_that_was_restored_by_hand()
    assert tuple(isolate_members(world, *MEMBER_NAMES)) == MEMBER_NAMES
    assert all(machine.stopped for machine in world.machines.values())


def test_diverged_members_are_saved_although_no_etcd_responds() -> None:
    world = create_stack_that_was_restored_by_hand()
    check_cluster_health(world.stack())
    for number in (1, 2, 3):
        world.kill(number)
    assert tuple(isolate_members(world, *MEMBER_NAMES)) == MEMBER_NAMES


def assert_update_is_refused_after_a_split(world: FakeStack) -> None:
    world.kill(3)
    world.etcd.split = {get_entry_address(world.member_entries[2]): (0xBAD, 100)}
    check_cluster_health(world.stack())
    world.etcd.split = {}  # The member has stopped, so only the health history shows the split.
    with pytest.raises(Refused, match="etcd-3 may have writes that the cluster lacks"):
        world.send_settings_event(StabilizationSeconds="7")


def test_update_that_would_continue_an_unfinished_resize_is_refused() -> None:
    world = FakeStack()
    world.resize(3)
    state, version = world.bucket.read_state(STATE_PREFIX)
    world.bucket.write_state(STATE_PREFIX, replace(state, settled=False), version)
    assert_update_is_refused_after_a_split(world)


def test_any_update_of_a_stack_with_existing_endpoints_is_refused() -> None:
    """Such a stack reconciles its members in each update, even after the last other member has left."""
    world = FakeStack(existing={"m1": "10.9.0.1"})
    world.resize(3)
    del world.etcd.members[0]
    world.reconcile(world.member_entries)
    assert_update_is_refused_after_a_split(world)
