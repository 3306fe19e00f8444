"""Test that a member drains its clients before a removal or a long pause, unless that endangers the quorum."""

from __future__ import annotations

from dataclasses import dataclass, replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import GaveUp, Refused, Retryable
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.rules import can_drain_member
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeCluster, FakeGateway
from tests.support.fakes.stacks.stack import DRAIN_SECONDS, FakeMachine, FakeStack


def grow_and_list_instances(world: FakeStack, size: int) -> list[FakeMachine]:
    world.create_cluster(size)
    return [*world.machines.values()]


def list_drained_members(machines: list[FakeMachine]) -> list[str]:
    """Return the name of each drained member, once for every time that it was drained."""
    return [machine.identity.name for machine in machines for _ in machine.drained_at]


@pytest.mark.parametrize(
    ("size", "down", "leaving", "may"),
    [(3, None, 1, True), (3, None, 0, False), (2, None, 1, False), (5, 4, 1, False), (5, 1, 1, False)],
    ids=["follower", "leader", "one of two", "another is down", "it is down"],
)
def test_only_follower_is_drained_and_only_if_quorum_survives_restart(
    size: int, down: int | None, leaving: int, *, may: bool
) -> None:
    cluster = FakeCluster.bootstrap(FakeClock(), [f"10.0.0.{number}" for number in range(size)])
    cluster.down = set() if down is None else {cluster.members[down].id}
    view = FakeGateway(cluster, cluster.members[0].client_urls).observe_cluster()
    assert can_drain_member(view, view.members[leaving]) is may


@pytest.mark.parametrize("tls", ["on", "off"])
def test_members_are_drained_before_removal_unless_only_two_are_left(tls: str) -> None:
    world = FakeStack(settings={"Tls": tls})
    machines = grow_and_list_instances(world, 4)
    world.resize(1)
    assert (list_drained_members(machines), world.list_member_names()) == (["etcd-2", "etcd-3"], ["etcd-1"])


@pytest.mark.parametrize(
    ("foreign", "own", "drained"),
    [(1, 2, ["etcd-2"]), (2, 2, []), (3, 2, ["etcd-2"]), (1, 3, ["etcd-3"]), (2, 1, []), (3, 1, [])],
)
def test_member_is_not_drained_if_another_stacks_drain_could_then_cost_the_quorum(
    foreign: int, own: int, drained: list[str]
) -> None:
    world = FakeStack(existing={f"m{number}": f"10.9.0.{number}" for number in range(1, foreign + 1)})
    world.resize(own)
    machines = [*world.machines.values()]
    if own > 1:
        world.resize(own - 1)
    else:
        world.delete()
    assert (list_drained_members(machines), len(world.etcd.voters)) == (drained, foreign + own - 1)


def test_member_that_offers_no_drain_is_removed_without_draining() -> None:
    world = FakeStack()
    machines = grow_and_list_instances(world, 5)
    machines[3].drains = False
    world.resize(3)
    assert (list_drained_members(machines), len(world.list_member_names())) == (["etcd-5"], 3)


def test_member_is_removed_even_if_agent_refuses_drain_command() -> None:
    @dataclass
    class DrainRefusingStack(FakeStack):
        def send_command(self, identity: Identity, text: str) -> None:
            if text.startswith("DRAIN"):
                raise Retryable("refused: the certificate is not for this instance")
            super().send_command(identity, text)

    world = DrainRefusingStack()
    world.create_cluster(3)
    world.resize(2)
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_quorum_is_checked_again_after_the_drain() -> None:
    @dataclass
    class HangAfterDrainStack(FakeStack):
        def send_command(self, identity: Identity, text: str) -> None:
            super().send_command(identity, text)
            if text.startswith("DRAIN"):
                self.etcd.hidden.add(self.etcd.members[1].id)

    world = HangAfterDrainStack()
    machines = grow_and_list_instances(world, 3)
    assert not world.deploy(2).ok
    assert (list_drained_members(machines), len(world.list_member_names())) == (["etcd-3"], 3)


@pytest.mark.parametrize("is_drained", [True, False])
def test_refused_removal_counts_as_a_disruption_only_after_a_drain(
    monkeypatch: pytest.MonkeyPatch, *, is_drained: bool
) -> None:
    world = FakeStack()
    machines = grow_and_list_instances(world, 3)
    stack = world.stack()
    gateway = stack.connect(stack.reload_state_and_check_ready_for_change())
    refusal = Retryable("unhealthy cluster")
    refusal.may_have_disrupted = False
    monkeypatch.setattr(FakeGateway, "remove", Mock(side_effect=refusal))

    with pytest.raises(Retryable) as raised:
        gateway.remove(world.etcd.members[2], machines[2].identity if is_drained else None)

    assert raised.value.may_have_disrupted == is_drained


def test_member_drains_once_if_etcd_refuses_its_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd refuses removals for five seconds after a member connects, so draining before each attempt would loop."""
    world = FakeStack()
    machines, remove = grow_and_list_instances(world, 3), FakeGateway.remove

    def refuse_early_removal(gateway: FakeGateway, member: Member) -> None:
        if world.clock.now < machines[2].drained_at[-1] + DRAIN_SECONDS + 5:
            raise Retryable("unhealthy cluster")
        remove(gateway, member)

    monkeypatch.setattr(FakeGateway, "remove", refuse_early_removal)
    world.resize(2)
    assert (list_drained_members(machines), len(world.list_member_names())) == (["etcd-3"], 2)


def create_fragmented_cluster(
    size: int = 3, in_use: int = 3 * 10**8, **settings: str
) -> tuple[FakeStack, list[FakeMachine]]:
    """Create a cluster whose databases consist mostly of free space. etcd-1 is the leader."""
    world = FakeStack(settings=settings)
    machines = grow_and_list_instances(world, size)
    world.etcd.versions = {member.id: "3.6.17" for member in world.etcd.members}
    world.etcd.sizes = {member.id: (10**9, in_use) for member in world.etcd.members}
    world.etcd.history.clear()
    return world, machines


def run_defragmentation(world: FakeStack, action: str = "defragment") -> None:
    run_maintenance_action(world.stack(), {"action": action}, 800.0)


@pytest.mark.parametrize("action", ["defragment", "tidy"])
@pytest.mark.parametrize("tls", ["on", "off"])
def test_large_member_is_drained_and_not_leader_during_defragmentation(
    action: str, tls: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, machines = create_fragmented_cluster(Tls=tls)
    defragmentations = []

    def record_defragmentation(gateway: FakeGateway, member: Member) -> None:
        view = gateway.observe_cluster()
        assert can_drain_member(view, member)  # All members are healthy, and another member is the leader.
        defragmentations.append((member.name, list_drained_members(machines)))

    monkeypatch.setattr(FakeGateway, "defragment", record_defragmentation)
    run_defragmentation(world, action)
    assert defragmentations == [
        ("etcd-2", ["etcd-2"]),
        ("etcd-3", ["etcd-2", "etcd-3"]),
        ("etcd-1", ["etcd-1", "etcd-2", "etcd-3"]),
    ]
    assert world.bucket.read_restart_lock(STATE_PREFIX).until == 0


@pytest.mark.parametrize("in_use", [10**8, 3 * 10**8], ids=["paused", "drained"])
def test_defragmented_members_do_not_count_as_dropouts(in_use: int) -> None:
    world, _ = create_fragmented_cluster(3, in_use)

    def count_dropouts_after_restart() -> list[int]:
        for member in world.etcd.members:
            world.etcd.metrics[member.id] = {"started_at": world.clock.now}
        world.clock.now += 60
        report = check_cluster_health(world.stack())
        assert report
        return [len(member.dropouts) for member in report.observed.history.members.values()]

    count_dropouts_after_restart()
    run_defragmentation(world)
    assert count_dropouts_after_restart() == [0, 0, 0]
    world.clock.now += 300
    assert count_dropouts_after_restart() == [1, 1, 1]


@pytest.mark.parametrize(("size", "in_use"), [(3, 10**8), (2, 3 * 10**8), (1, 3 * 10**8)])
def test_no_drain_for_small_database_or_small_cluster(size: int, in_use: int) -> None:
    world, machines = create_fragmented_cluster(size, in_use)
    run_defragmentation(world)
    assert list_drained_members(machines) == []
    assert sorted(world.etcd.history) == [f"defragment etcd-{number + 1}" for number in range(size)]


def test_member_that_offers_no_drain_is_defragmented_without_draining() -> None:
    world, machines = create_fragmented_cluster()
    machines[0].drains = False
    run_defragmentation(world)
    assert list_drained_members(machines) == ["etcd-2", "etcd-3"]
    assert world.etcd.history == [f"defragment etcd-{number}" for number in (2, 3, 1)]


def test_no_drain_for_defragmentation_during_resize() -> None:
    world, machines = create_fragmented_cluster()
    state, version = world.bucket.states[STATE_PREFIX]
    world.bucket.states[STATE_PREFIX] = replace(state, settled=False), version
    run_defragmentation(world)
    assert (list_drained_members(machines), len(world.etcd.history)) == ([], 3)


def test_defragmentation_is_refused_while_restart_lock_is_held() -> None:
    world, machines = create_fragmented_cluster()
    world.bucket.write_restart_lock(STATE_PREFIX, RestartLock(world.clock.now + 100))
    with pytest.raises(Refused, match=r"another command .* 2 min"):
        run_defragmentation(world)
    assert (list_drained_members(machines), world.etcd.history) == ([], [])


@pytest.mark.parametrize("action", ["defragment", "tidy"])
def test_defragmentation_stops_if_drained_member_does_not_recover(
    action: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, machines = create_fragmented_cluster()
    monkeypatch.setattr("tests.support.fakes.stacks.stack.DRAIN_SECONDS", float("inf"))
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy.* 300 s"):
        run_defragmentation(world, action)
    assert (
        list_drained_members(machines),
        world.etcd.history,
        world.bucket.read_restart_lock(STATE_PREFIX).until,
    ) == (["etcd-2"], [], 0)
