"""Test that changes of the cluster respect the links between its members."""

from __future__ import annotations

import pytest

from tests.support.fakes.certificates import invoke_action
from tests.support.fakes.failure_scenarios import MonitoredStack


def create_cluster(size: int, leader: int, *cuts: tuple[int, int], **settings: str) -> MonitoredStack:
    world = MonitoredStack(size, settings=settings)
    world.etcd.leader = world.etcd.members[leader - 1].id
    world.cut_links(*cuts)
    world.etcd.history.clear()
    return world


def test_shrink_rolls_back_if_the_remaining_members_cannot_reach_each_other() -> None:
    world = create_cluster(3, 3, (1, 2))
    assert "etcd-1 and etcd-2 cannot reach each other" in world.deploy(2).reason
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]


@pytest.mark.parametrize(("cut", "successor"), [((1, 2), 3), ((1, 3), 2), ((2, 3), 1)])
def test_leadership_goes_to_the_member_that_reaches_all_others(cut: tuple[int, int], successor: int) -> None:
    world = create_cluster(5, 5, cut)
    world.resize(3)
    assert [line for line in world.etcd.history if line.startswith("lead")] == [f"lead etcd-{successor}"]


def test_cluster_whose_links_cannot_be_observed_still_shrinks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.fakes.etcd.FakeGateway.fetch_metrics", lambda *_: {})
    world = create_cluster(3, 3)
    world.resize(2)
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_leader_to_which_nobody_can_connect_can_leave_while_its_followers_serve(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Raft works as long as one of two members can connect to the other."""
    world = create_cluster(3, 3)
    world.etcd.broken_links = {(member.id, world.etcd.leader) for member in world.etcd.members[:2]}
    monkeypatch.setattr(world.etcd, "are_connected", lambda *_: True)
    world.resize(2)
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_disconnect_does_not_restart_the_only_link_between_two_members() -> None:
    world = create_cluster(3, 1, (2, 3), Tls="on")
    assert "without etcd-1, the cluster has no quorum" in invoke_action(world, "disconnect")["Refused"]
    assert world.etcd.history == ["restart etcd-2", "restart etcd-3"]
