"""Test that an event does no harm after a later event has taken the stack's lock from it."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Overtaken, Unfinished
from etcd_resize.gate import DisruptionGate
from etcd_resize.model.identity import Identity
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.crashes import take_over_stack_lock
from tests.support.fakes.stacks.stack import FakeStack


def test_overtaken_event_keeps_the_member_that_its_successor_has_promoted() -> None:
    world = FakeStack()
    grown = [*world.create_cluster(1), world.launch_member("etcd-2")]
    further = [*grown, world.launch_member("etcd-3")]
    world.call_after_change("add http://10.0.0.3:2380", lambda: world.send_cluster_event(further, "later"))
    with pytest.raises(Overtaken):
        world.send_cluster_event(grown, "earlier")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_overtaken_event_removes_the_learner_that_the_rollback_has_missed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, add_learner = FakeStack(), FakeGateway.add_learner
    members = world.create_cluster(1)

    def add_learner_after_rollback(gateway: FakeGateway, peer_url: str) -> None:
        world.roll_back_cluster(members)
        add_learner(gateway, peer_url)

    monkeypatch.setattr(FakeGateway, "add_learner", add_learner_after_rollback)
    with pytest.raises(Overtaken):
        world.send_cluster_event([*members, world.launch_member("etcd-2")], "update")
    assert world.etcd.history == ["add http://10.0.0.3:2380", "remove http://10.0.0.3:2380"]


def test_overtaken_event_does_not_promote_its_learner() -> None:
    world = FakeStack()
    members = world.create_cluster(1)
    world.clock.ticks.append(lambda: take_over_stack_lock(world) if world.etcd.members[1:] else None)
    with pytest.raises(Overtaken):
        world.send_cluster_event([*members, world.launch_member("etcd-2")], "update")
    assert world.etcd.history == ["add http://10.0.0.3:2380"]


def test_event_that_is_overtaken_while_it_signs_a_join_command_does_not_send_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The command would move the data of the instance aside, although the later event may have made it a voter."""
    world = FakeStack(settings={"Tls": "on"})
    grown = [*world.create_cluster(1), world.launch_member("etcd-2")]
    _, new_machine = world.machines.values()

    def send_challenge_slowly(identity: Identity) -> str:
        if identity == new_machine.identity:
            take_over_stack_lock(world)
        return ""

    monkeypatch.setattr(world, "request_challenge", send_challenge_slowly)
    with pytest.raises(Overtaken):
        world.send_cluster_event(grown, "update")
    assert not new_machine.join_command


def test_overtaken_event_does_not_take_the_lock_for_restarts() -> None:
    """An event takes that lock from any other event, so it would take it from its own rollback."""
    world = FakeStack()
    members = world.create_cluster(3)
    world.call_after_change("snapshot etcd-2", lambda: take_over_stack_lock(world))
    with pytest.raises(Overtaken):
        world.send_cluster_event(members[:2], "update")
    assert not world.bucket.restart_locks


def test_event_that_is_overtaken_in_the_gate_removes_no_member(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    monkeypatch.setattr(DisruptionGate, "admit", lambda *_: take_over_stack_lock(world))
    with pytest.raises(Overtaken):
        world.send_cluster_event(members[:2], "update")
    assert len(world.etcd.voters) == 3


def test_rollback_brings_back_the_member_that_a_running_shrink_has_removed() -> None:
    """The stored state still lists the old members, so it must show that a change has begun."""
    world = FakeStack()
    members = world.create_cluster(3)
    world.call_after_change("remove etcd-3", lambda: world.roll_back_cluster(members))
    with pytest.raises(Overtaken):
        world.send_cluster_event(members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_rollback_protects_a_voter_whose_protection_was_lifted_without_a_record() -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    world.instances.protected.clear()
    world.roll_back_cluster(members)
    assert world.list_termination_protected_members() == ["etcd-1", "etcd-2", "etcd-3"]


def test_overtaken_deletion_stops_waiting_for_a_quorum_and_saves_nothing() -> None:
    world = FakeStack()
    members = world.create_cluster(2)
    world.kill(2)
    world.clock.ticks.append(lambda: take_over_stack_lock(world))
    with pytest.raises((Overtaken, Unfinished)):
        world.send_cluster_event(members, action="Delete")
    assert not world.bucket.snapshots


def test_overtaken_event_stops_waiting_for_an_instance_that_is_gone() -> None:
    world = FakeStack()
    grown = [*world.create_cluster(1), world.launch_member("etcd-2")]
    world.machines.popitem()
    world.clock.ticks.append(lambda: take_over_stack_lock(world))
    started_at = world.clock.now
    with pytest.raises(Overtaken):
        world.send_cluster_event(grown, "update")
    assert world.clock.now - started_at < 30
