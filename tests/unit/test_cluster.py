"""The function adds and removes members until the cluster matches the stack's list."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_resize.errors import Overtaken, Refused, Unanswered
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Plan, Wait
from etcd_resize.services import Members
from etcd_resize.steps import CHANGE_SECONDS, Loop
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import FakeGateway
from tests.support.fake_stack import STABILIZATION, FakeStack


def test_growth_to_seven_members_boots_instances_in_parallel() -> None:
    world = FakeStack()
    begin = world.clock.now
    members = world.grown(7)
    assert world.names() == [f"etcd-{number}" for number in range(1, 8)]
    assert world.clock.now - begin <= world.boot_seconds + 6 * len(members) + STABILIZATION
    assert world.longest_unstarted <= 5
    assert len(world.instances.protected) == 7


def test_function_seldom_looks_at_members_that_send_a_large_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_resize.steps.POLL_SECONDS", 0.1)
    clock, looks = FakeClock(), list[float]()
    arrived = clock.now + 120
    wait = Wait("data", "it receives its data", soon=True)
    Loop({}, clock, arrived + 60).run(
        lambda: looks.append(clock.now),
        lambda _sight, _progress: Plan("join", (wait,) if clock.now < arrived else ()),
    )
    assert len(looks) < 300
    assert looks[-1] < arrived + 2


def test_shrink_takes_one_snapshot_and_moves_leader_once() -> None:
    world = FakeStack()
    members = world.grown(5)
    world.etcd.leader = world.etcd.voters[-1].id
    world.etcd.history.clear()
    world.send(members[:2], "shrink")
    assert world.names() == ["etcd-1", "etcd-2"]
    assert [line.split()[0] for line in world.etcd.history] == [
        "snapshot",
        "lead",
        "remove",
        "remove",
        "remove",
    ]
    assert len(world.instances.protected) == 2


def test_failed_removal_rolls_back_and_removed_members_rejoin() -> None:
    world = FakeStack()
    members = world.grown(4)
    two = world.etcd.voters[1].id
    world.after("remove etcd-3", lambda: world.etcd.down.add(two))
    with pytest.raises(Refused, match=r"etcd-2 .* is not healthy"):
        world.send(members[:2], "shrink")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-4"]
    world.etcd.down.clear()
    world.send(members, "back")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]


@pytest.mark.parametrize("lost", [False, True])
def test_rollback_waits_only_after_lost_response(*, lost: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack()
    members = world.grown(4)
    two, request = world.etcd.voters[1].id, Members.request

    def answered(self: Members, do: str, *arguments: Any, **more: Any) -> object:
        answer = request(self, do, *arguments, **more)
        if lost and do == "remove":
            raise Unanswered("the answer was lost")
        return answer

    monkeypatch.setattr(Members, "request", answered)
    world.after("remove etcd-3", lambda: world.etcd.down.add(two))
    with pytest.raises(Refused):
        world.send(members[:2], "shrink")
    monkeypatch.undo()
    world.etcd.down.clear()
    begin = world.clock.now
    world.etcd.history.clear()
    world.after(
        "add http://10.0.0.4:2380", lambda: world.etcd.history.append(f"{world.clock.now - begin:.0f}")
    )
    world.send(members, "back")
    assert (float(world.etcd.history[1]) >= CHANGE_SECONDS) == lost


def test_delete_takes_last_snapshot_and_unprotects_instances() -> None:
    world = FakeStack()
    members = world.grown(3)
    world.etcd.history.clear()
    world.send(members, "delete", "Delete")
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


@pytest.mark.parametrize(("dead", "seconds"), [(3, 10), (2, 40)], ids=["nobody answers", "no quorum"])
def test_stack_of_dead_cluster_can_be_deleted(dead: int, seconds: float) -> None:
    world = FakeStack()
    members = world.grown(3)
    world.etcd.down.update(member.id for member in world.etcd.voters[:dead])
    begin = world.clock.now
    world.send(members, "delete", "Delete")
    assert world.clock.now - begin < seconds
    assert world.instances.protected == set()


def test_overtaken_event_changes_nothing() -> None:
    world = FakeStack()
    members = world.grown(1)
    more = [world.launch("etcd-2")]
    world.after("add http://10.0.0.3:2380", lambda: world.send(members, "back"))
    with pytest.raises(Overtaken):
        world.send([*members, *more], "grow")
    assert world.names() == ["etcd-1"]
    assert world.etcd.members == world.etcd.voters
    with pytest.raises(Overtaken):
        world.send([*members, *more], "grow")


def test_removed_learner_rejoins_without_old_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """The function must not use what the instance said before it joined."""
    world, promote, removed = FakeStack(), FakeGateway.promote, list[Member]()
    members = world.grown(1)

    def too_late(gateway: FakeGateway, member: Member) -> None:
        if not removed:
            removed.append(member)
            gateway.cluster.members = [listed for listed in gateway.cluster.members if listed.id != member.id]
        promote(gateway, member)

    monkeypatch.setattr(FakeGateway, "promote", too_late)
    world.reach_list([*members, world.launch("etcd-2")])
    assert world.names() == ["etcd-1", "etcd-2"]
    assert removed[0].id not in {member.id for member in world.etcd.voters}
