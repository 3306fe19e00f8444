"""Test that the function adds and removes members until the cluster has the stack's desired members."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import pytest

from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.engine.executor import INTERRUPTED_CHANGE_SECONDS
from etcd_resize.errors import Overtaken, Refused, Unanswered
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Health, Member
from etcd_resize.model.plan import Plan, Wait
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.crashes import take_over_stack_lock
from tests.support.fakes.stacks.stack import STABILIZATION_SECONDS, FakeStack


def test_growth_to_seven_members_boots_instances_in_parallel() -> None:
    world = FakeStack()
    begin = world.clock.now
    members = world.create_cluster(7)
    assert world.list_member_names() == [f"etcd-{number}" for number in range(1, 8)]
    assert world.clock.now - begin <= world.boot_seconds + 6 * len(members) + STABILIZATION_SECONDS
    assert world.longest_unstarted <= 5
    assert len(world.instances.protected) == 7


def test_polling_backs_off_during_long_data_transfer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_resize.engine.control_loop.POLL_INTERVAL_SECONDS", 0.1)
    clock, poll_times = FakeClock(), list[float]()
    arrived = clock.now + 120
    wait = Wait("data", "it receives its data", poll_quickly=True)
    ControlLoop({}, clock, arrived + 60).run(
        lambda: poll_times.append(clock.now),
        lambda _sight, _progress: Plan("join", (wait,) if clock.now < arrived else ()),
    )
    assert len(poll_times) < 300
    assert poll_times[-1] < arrived + 2


def test_next_instance_is_not_polled_while_a_learner_loads_but_again_before_it_is_added(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, serves_at = FakeStack(), list[float]()
    members = [*world.create_cluster(1), world.launch_member("etcd-2"), world.launch_member("etcd-3")]
    get_health, get_statuses = world.etcd.get_health, world.get_statuses

    def delay_first_learner_for_a_minute(member: Member) -> Health:
        if member.is_learner and member.started:
            serves_at.append(world.clock.now + 60)
            if world.clock.now < serves_at[0]:
                return Health(serving=False)
        return get_health(member)

    def record_polls(identities: Collection[Identity]) -> object:
        world.etcd.history += [f"poll {identity.name}" for identity in identities if serves_at]
        return get_statuses(identities)

    monkeypatch.setattr(world.etcd, "get_health", delay_first_learner_for_a_minute)
    monkeypatch.setattr(world, "get_statuses", record_polls)
    world.reconcile(members)
    history = world.etcd.history
    promotion = history.index("promote etcd-2")
    assert history[:promotion].count("poll etcd-2") > 50
    assert history[:promotion].count("poll etcd-3") <= 1
    assert history[promotion + 1] == "poll etcd-3"


def test_overtaken_event_takes_no_further_step_even_if_that_step_stores_nothing() -> None:
    world = FakeStack(settings={"ProtectMachines": "false"})
    members = [*world.create_cluster(1), world.launch_member("etcd-2")]

    def overtake_once_the_learner_has_started() -> None:
        if any(member.is_learner and member.started for member in world.etcd.members):
            take_over_stack_lock(world)

    world.clock.ticks.append(overtake_once_the_learner_has_started)
    with pytest.raises(Overtaken):
        world.send_cluster_event(members, "growth")
    assert world.list_member_names() == ["etcd-1"]


def test_shrink_takes_one_snapshot_and_moves_leader_once() -> None:
    world = FakeStack()
    members = world.create_cluster(5)
    world.etcd.leader = world.etcd.voters[-1].id
    world.etcd.history.clear()
    world.send_cluster_event(members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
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
    members = world.create_cluster(4)
    two = world.etcd.voters[1].id
    world.call_after_change("remove etcd-3", lambda: world.etcd.down.add(two))
    with pytest.raises(Refused, match=r"etcd-2 .* is not healthy"):
        world.send_cluster_event(members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-4"]
    world.etcd.down.clear()
    world.send_cluster_event(members, "back")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]


@pytest.mark.parametrize("lost", [False, True])
def test_rollback_waits_only_after_lost_response(*, lost: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack()
    members = world.create_cluster(4)
    two, request = world.etcd.voters[1].id, ProxyClient.send_request

    def request_and_lose_response(self: ProxyClient, operation: Any, *arguments: Any) -> object:
        answer = request(self, operation, *arguments)
        if lost and operation.wire_name == "remove":
            raise Unanswered("the answer was lost")
        return answer

    monkeypatch.setattr(ProxyClient, "send_request", request_and_lose_response)
    world.call_after_change("remove etcd-3", lambda: world.etcd.down.add(two))
    with pytest.raises(Refused):
        world.send_cluster_event(members[:2], "shrink")
    monkeypatch.undo()
    world.etcd.down.clear()
    begin = world.clock.now
    world.etcd.history.clear()
    world.call_after_change(
        "add http://10.0.0.4:2380", lambda: world.etcd.history.append(f"{world.clock.now - begin:.0f}")
    )
    world.send_cluster_event(members, "back")
    assert (float(world.etcd.history[1]) >= INTERRUPTED_CHANGE_SECONDS) == lost


def test_delete_takes_last_snapshot_and_unprotects_instances() -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    world.etcd.history.clear()
    world.send_cluster_event(members, "delete", "Delete")
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_overtaken_event_changes_nothing() -> None:
    world = FakeStack()
    members = world.create_cluster(1)
    more = [world.launch_member("etcd-2")]
    world.call_after_change("add http://10.0.0.3:2380", lambda: world.send_cluster_event(members, "back"))
    with pytest.raises(Overtaken):
        world.send_cluster_event([*members, *more], "grow")
    assert world.list_member_names() == ["etcd-1"]
    assert world.etcd.members == world.etcd.voters
    with pytest.raises(Overtaken):
        world.send_cluster_event([*members, *more], "grow")


def test_removed_learner_rejoins_without_old_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """The function must not rely on the status that the instance reported before it joined."""
    world, promote, removed = FakeStack(), FakeGateway.promote, list[Member]()
    members = world.create_cluster(1)

    def promote_after_removal(gateway: FakeGateway, member: Member, *_: object) -> None:
        if not removed:
            removed.append(member)
            gateway.cluster.members = [listed for listed in gateway.cluster.members if listed.id != member.id]
        promote(gateway, member)

    monkeypatch.setattr(FakeGateway, "promote", promote_after_removal)
    world.reconcile([*members, world.launch_member("etcd-2")])
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert removed[0].id not in {member.id for member in world.etcd.voters}
