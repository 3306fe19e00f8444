"""Test whom the gate holds back, who overtakes it, and that its lock works together with release 0.8."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.cloudformation.request import parse_request
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.plan_gate import PlanDisruptionGate
from etcd_resize.errors import MalformedRecord, Overtaken, Refused, Retryable
from etcd_resize.gate import LEASE_SECONDS, STEP_VISIBLE_SECONDS, DisruptionGate, LockHeld
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.membership import ClusterView, format_hex_id
from etcd_resize.model.plan import Defragment, Drain, MoveLeader, Plan, RemoveMember, Wait
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.disruptions import Disruption, find_disruption
from tests.support.fakes.builders.events import STATE_PREFIX, build_cluster_properties, build_event
from tests.support.fakes.stacks.stack import FakeStack

DAY_SECONDS = 86400.0


@pytest.fixture
def world() -> FakeStack:
    world = FakeStack()
    world.resize(3)
    world.etcd.history.clear()
    return world


def read_view(world: FakeStack) -> ClusterView:
    return world.stack().connect(world.stack().state).view()


def describe_restart(world: FakeStack, number: int) -> Disruption:
    view = read_view(world)
    disruption = find_disruption(Drain(view.members[number - 1]), view)
    assert disruption
    return disruption


def create_gate(world: FakeStack, *, may_overtake: bool = False) -> DisruptionGate:
    return DisruptionGate(
        world.bucket.open_store(), STATE_PREFIX, world.clock, "a test", may_overtake=lambda: may_overtake
    )


def store_lock_of_release_0_8(world: FakeStack, seconds: float) -> None:
    world.bucket.restart_locks[STATE_PREFIX] = from_dict(RestartLock, {"until": world.clock.now + seconds})


# --- The lock ---


def test_stored_lock_expires_after_its_lease_and_is_cleared_on_release(world: FakeStack) -> None:
    with create_gate(world) as gate:
        assert gate.reserve(describe_restart(world, 2))
        assert to_dict(world.bucket.restart_locks[STATE_PREFIX])["until"] == world.clock.now + LEASE_SECONDS
    assert to_dict(world.bucket.restart_locks[STATE_PREFIX])["until"] == 0


def test_lock_of_release_0_8_is_respected_until_it_expires(world: FakeStack) -> None:
    store_lock_of_release_0_8(world, 100)
    with pytest.raises(LockHeld, match=r"another command .* 2 min"):
        create_gate(world).reserve(describe_restart(world, 2))
    world.clock.sleep(100)
    assert create_gate(world).reserve(describe_restart(world, 2))


def test_damaged_lock_blocks_nothing(world: FakeStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world.bucket, "read_restart_lock", Mock(side_effect=MalformedRecord("damaged", "")))
    assert create_gate(world).reserve(describe_restart(world, 2))


def test_step_is_not_admitted_without_a_reservation_or_against_the_rule(world: FakeStack) -> None:
    gate = create_gate(world)
    with pytest.raises(Retryable, match="lock"):
        gate.admit(describe_restart(world, 2))
    world.kill(3)
    gate.reserve(describe_restart(world, 2))
    with pytest.raises(Retryable, match="without etcd-2, the cluster has no quorum"):
        gate.admit(describe_restart(world, 2))


def test_control_loop_cannot_apply_a_step_that_was_not_reviewed(world: FakeStack) -> None:
    gate = create_plan_gate(world)
    with pytest.raises(AssertionError, match="bypassed"):
        gate.remove_member(RemoveMember(read_view(world).members[1]))
    assert world.etcd.history == []


@pytest.mark.parametrize(("step_age", "delay"), [(10, STEP_VISIBLE_SECONDS - 10), (STEP_VISIBLE_SECONDS, 0)])
def test_overtaken_holder_takes_no_further_step_and_its_last_one_becomes_visible_first(
    world: FakeStack, step_age: float, delay: float
) -> None:
    restart, rollback = describe_restart(world, 2), create_gate(world, may_overtake=True)
    with create_gate(world) as holder:
        holder.reserve(restart)
        holder.admit(restart)
        world.clock.sleep(step_age)
        before = world.clock.now
        assert rollback.reserve(restart)
        assert world.clock.now - before == pytest.approx(delay)
        with pytest.raises(Retryable, match="taken over"):
            holder.admit(restart)
    rollback.admit(restart)  # The first holder has not released the lock of the second.


def test_function_takes_no_step_while_the_lock_is_inaccessible(world: FakeStack) -> None:
    restart, holder = describe_restart(world, 2), create_gate(world)
    holder.reserve(restart)
    world.bucket.broken = "AccessDenied"
    with pytest.raises(Refused, match="AccessDenied"):
        holder.admit(restart)
    with pytest.raises(Refused, match="AccessDenied"):
        create_gate(world).reserve(restart)


def test_admitted_step_renews_the_lock_and_keeps_others_from_restarting_its_member(world: FakeStack) -> None:
    holder, pause = create_gate(world), describe_restart(world, 2)
    holder.reserve(pause)
    world.clock.sleep(LEASE_SECONDS - 1)
    holder.admit(pause)
    world.kill(2)
    world.clock.sleep(LEASE_SECONDS - 1)
    with pytest.raises(LockHeld):
        create_gate(world).reserve(describe_restart(world, 2))
    world.clock.sleep(1)
    assert not create_gate(world).reserve(describe_restart(world, 2))


def test_command_does_not_overtake_an_event_of_the_stack(world: FakeStack) -> None:
    replace(create_gate(world), is_stack_event=True).reserve(describe_restart(world, 2))
    with pytest.raises(LockHeld):
        create_gate(world).reserve(describe_restart(world, 3))


# --- The review of a plan ---


def create_plan_gate(world: FakeStack) -> PlanDisruptionGate:
    return PlanDisruptionGate(world.stack(), world.stack().connect(world.stack().state), "a test")


def plan_removal(view: ClusterView) -> Plan:
    return Plan("remove the last member", (RemoveMember(view.members[-1]),))


def test_plan_waits_if_another_cluster_answers_once_the_lock_is_acquired(world: FakeStack) -> None:
    gate, view = create_plan_gate(world), read_view(world)
    world.etcd.cluster_id = 0xABC
    (step,) = gate.review(view, plan_removal).steps
    assert isinstance(step, Wait)
    assert step.reason == "another cluster has answered"


def test_plan_waits_if_a_member_has_stopped_before_the_lock_is_acquired(world: FakeStack) -> None:
    gate, view = create_plan_gate(world), read_view(world)
    world.kill(2)
    (step,) = gate.review(view, plan_removal).steps
    assert isinstance(step, Wait)
    assert "the cluster would have no quorum" in step.reason


def test_review_of_one_step_does_not_admit_another(world: FakeStack) -> None:
    gate, view = create_plan_gate(world), read_view(world)
    gate.review(view, plan_removal)
    with pytest.raises(AssertionError, match="bypassed"):
        gate.remove_member(RemoveMember(view.members[1]))


@pytest.mark.parametrize("action", ["remove", "lead", "drain", "defragment"])
def test_reviewed_step_is_not_applied_after_the_lock_was_taken_over(world: FakeStack, action: str) -> None:
    gate, view = create_plan_gate(world), read_view(world)
    leader, _, follower = view.members
    machine = [*world.machines.values()][-1]
    step, apply_step = {
        "remove": (RemoveMember(follower), gate.remove_member),
        "lead": (MoveLeader(leader, follower), gate.move_leader),
        "drain": (Drain(follower), partial(gate.drain_member, identity=machine.identity)),
        "defragment": (Defragment(follower), gate.defragment_member),
    }[action]
    gate.review(view, lambda _: Plan(action, (step,)))
    create_gate(world, may_overtake=True).reserve(describe_restart(world, 2))
    with pytest.raises(Retryable, match="taken over"):
        apply_step(step)
    assert (world.etcd.history, machine.drained_at) == ([], [])


# --- Updates ---


def test_growth_makes_no_call_for_the_gate(world: FakeStack, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("read_restart_lock", "write_restart_lock"):
        monkeypatch.setattr(world.bucket, name, Mock(side_effect=AssertionError))
    for name in ("_examine_links", "_check_event_is_newest"):
        monkeypatch.setattr(PlanDisruptionGate, name, Mock(side_effect=AssertionError))
    world.resize(5)


def test_shrink_waits_for_the_lock_and_releases_it(world: FakeStack) -> None:
    store_lock_of_release_0_8(world, 200)
    expiry, removed_at = world.clock.now + 200, list[float]()
    world.call_after_change("remove etcd-3", lambda: removed_at.append(world.clock.now))
    world.resize(2)
    assert expiry <= removed_at[0] < expiry + 10
    assert world.bucket.restart_locks[STATE_PREFIX].until == 0


def test_stack_waits_for_the_lock_before_it_leaves_a_joined_cluster() -> None:
    world = FakeStack(existing={"old-1": "10.9.0.1", "old-2": "10.9.0.2", "old-3": "10.9.0.3"})
    world.resize(1)
    store_lock_of_release_0_8(world, 200)
    expiry = world.clock.now + 200
    world.delete()
    assert (world.list_member_names(), world.clock.now >= expiry) == (["old-1", "old-2", "old-3"], True)


def test_deletion_of_a_whole_cluster_ignores_the_lock(world: FakeStack) -> None:
    store_lock_of_release_0_8(world, DAY_SECONDS)
    world.delete()
    assert not world.machines


def test_rollback_of_a_completed_growth_overtakes_a_stale_lock(world: FakeStack) -> None:
    world.resize(5)
    store_lock_of_release_0_8(world, DAY_SECONDS)
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.send_cluster_event(world.member_entries[:3], "rollback")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_rollback_overtakes_the_lock_of_its_running_update(world: FakeStack) -> None:
    old_entries, started_at = world.member_entries, world.clock.now
    new_entries = [old_entries[0], *(world.create_member(number, old_entries) for number in (2, 3))]

    def roll_back() -> None:
        assert world.bucket.restart_locks[STATE_PREFIX].until > world.clock.now
        world.etcd.history = []
        world.send_cluster_event(old_entries, "rollback")

    world.call_after_change("remove etcd-2", roll_back)
    with pytest.raises(Overtaken):
        world.send_cluster_event(new_entries, "update")
    assert {str(managed.desired) for managed in world.stack().state.members} == {*old_entries}
    assert world.clock.now - started_at < LEASE_SECONDS


def test_replacement_of_a_hidden_leader_is_refused_with_the_broken_link(world: FakeStack) -> None:
    leader, second, third = (member.id for member in world.etcd.members)
    world.etcd.hidden, world.etcd.broken_links = {leader}, {(second, third), (third, second)}
    started_at = world.clock.now
    reason = world.deploy(3, Replace1="new").reason
    assert "the cluster would have no quorum" in reason
    assert "allow TCP port 2380" in reason
    assert world.clock.now - started_at < 120
    assert not any(line.startswith("remove") for line in world.etcd.history)


def test_dead_member_is_removed_although_the_others_keep_failing_their_health_checks(
    world: FakeStack,
) -> None:
    world.kill(3)
    started_at, removed_at = world.clock.now, list[float]()

    def overload_second_member() -> None:
        is_late = not removed_at and (world.clock.now - started_at) % 8 >= 6
        world.etcd.hidden = {world.etcd.members[1].id} if is_late else set()

    new_entries = [*world.member_entries[:2], world.create_member(3, world.member_entries)]
    world.clock.ticks.append(overload_second_member)
    world.call_after_change("remove etcd-3", lambda: removed_at.append(world.clock.now))
    world.reconcile(new_entries)
    assert removed_at[0] - started_at < 30


# --- Schedules ---


def test_automatic_defragmentation_gives_way_without_an_error(world: FakeStack) -> None:
    world.etcd.versions = {member.id: "3.6.17" for member in world.etcd.members}
    world.etcd.sizes = {member.id: (10**9, 10**6) for member in world.etcd.members}
    store_lock_of_release_0_8(world, 100)
    assert run_maintenance_action(world.stack(), {"action": "tidy"}, 800) == {"Defragmented": "none"}
    world.clock.sleep(100)
    run_maintenance_action(world.stack(), {"action": "tidy"}, 800)
    assert len(world.etcd.history) == 3


@pytest.mark.parametrize(("paused_number", "is_rebooted"), [(2, True), (3, False)])
def test_healing_ignores_the_lock_unless_its_holder_is_pausing_the_silent_member(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch, paused_number: int, *, is_rebooted: bool
) -> None:
    paused = (format_hex_id(world.etcd.members[paused_number - 1].id),)
    lock = world.bucket.restart_locks[STATE_PREFIX] = RestartLock(
        world.clock.now + DAY_SECONDS, members=paused
    )
    monkeypatch.setattr(world.instances, "reboot", reboot := Mock())
    world.kill(3)
    for _ in range(5):
        report = check_cluster_health(world.stack())
        assert report
        heal_dead_member(world.stack(), report, DAY_SECONDS)
        world.clock.sleep(60)
    assert (reboot.called, world.bucket.restart_locks[STATE_PREFIX]) == (is_rebooted, lock)


def test_event_that_is_overtaken_after_the_review_takes_no_step(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The later event needs no lock for restarts, so only the stack's lock shows it."""
    entries, admit = world.member_entries, DisruptionGate.admit

    def admit_and_get_overtaken(gate: DisruptionGate, disruption: Disruption) -> None:
        admit(gate, disruption)
        world.send_cluster_event(entries, "rollback")

    monkeypatch.setattr(DisruptionGate, "admit", admit_and_get_overtaken)
    with pytest.raises(Overtaken):
        world.send_cluster_event(entries[:2], "update")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_recovery_overtakes_a_stale_lock(world: FakeStack) -> None:
    stack = world.stack()
    properties = build_cluster_properties(world.member_entries)
    request = parse_request(
        build_event("Update", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster")
    )
    lock = stack.acquire_lock(request)
    lock.write_state(replace(lock.state, recovery=replace(lock.state.recovery, unfinished=True)))
    store_lock_of_release_0_8(world, DAY_SECONDS)
    view = read_view(world)
    plan = Plan("remove a member", (RemoveMember(view.members[2]),))
    executor = StepExecutor(stack, request, world.clock.now + world.budget)
    with executor.open_gate(stack.connect(stack.state), is_rollback=False) as gate:
        assert gate.review(view, lambda _: plan) == plan
