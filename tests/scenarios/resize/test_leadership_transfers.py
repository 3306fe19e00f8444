"""Test transfers of the leadership that time out or are undone. The leader accepts no write during each of them."""

from __future__ import annotations

import math

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.model.membership import Member
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.stack import FakeStack


def create_grown_stack() -> FakeStack:
    """Create a cluster that has grown from three to four members, and that the fourth one leads."""
    world = FakeStack()
    world.resize(3)
    world.resize(4)
    world.etcd.leader = world.etcd.members[-1].id
    return world


def fail_transfers(monkeypatch: pytest.MonkeyPatch, count: float, *, times_out: bool) -> list[str]:
    """Make this many transfers fail, and return the list in which the targets of all transfers appear."""
    targets, move_leader = list[str](), FakeGateway.move_leader

    def move_or_fail(gateway: FakeGateway, leader: Member, target: Member) -> None:
        targets.append(target.name)
        gateway.cluster.clock.sleep(5)
        if len(targets) > count:
            move_leader(gateway, leader, target)
        elif times_out:
            raise Retryable("no answer in time")

    monkeypatch.setattr(FakeGateway, "move_leader", move_or_fail)
    return targets


@pytest.mark.parametrize("times_out", [True, False])
def test_shrink_tries_three_successors_and_then_fails(
    monkeypatch: pytest.MonkeyPatch, *, times_out: bool
) -> None:
    world, targets = create_grown_stack(), fail_transfers(monkeypatch, 50, times_out=times_out)
    reason = world.deploy(3).reason
    assert "is still the leader" in reason
    assert "etcd-resize logs etcd-4" in reason
    assert sorted(targets) == ["etcd-1", "etcd-2", "etcd-3"]
    assert len(world.etcd.voters) == 4


@pytest.mark.parametrize("times_out", [True, False])
def test_rollback_keeps_trying_once_a_minute(monkeypatch: pytest.MonkeyPatch, *, times_out: bool) -> None:
    world, targets = create_grown_stack(), fail_transfers(monkeypatch, 4, times_out=times_out)
    began_at = world.clock.now
    world.roll_back_cluster(world.member_entries[:3])
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert len(targets) == 5
    assert world.clock.now - began_at > 2 * 60


@pytest.mark.long
def test_rollback_protects_a_leader_that_never_steps_down(monkeypatch: pytest.MonkeyPatch) -> None:
    world, targets = create_grown_stack(), fail_transfers(monkeypatch, math.inf, times_out=False)
    world.enforce_lambda_limit()
    world.roll_back_cluster(world.member_entries[:3])
    assert len(world.instances.protected) == len(world.etcd.voters) == 4
    assert len(targets) < 60
