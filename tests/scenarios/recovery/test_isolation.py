"""Test by which cluster's quorum the function decides whether it may stop the members that have diverged."""

from __future__ import annotations

from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.divergence import IsolationRequest
from etcd_resize.model.serialization import to_dict
from etcd_resize.recovery.isolation import handle_isolation_request
from tests.support.fakes.events import STATE_PREFIX
from tests.support.fakes.stack import FakeStack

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
