"""Test that a resize beside a member that is certainly down is refused before an instance launches."""

from __future__ import annotations

import itertools
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.instance_status import READY, InstanceStatus
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack

REFUSAL = "no member can join, because these are down: etcd-2"


@pytest.fixture
def world() -> FakeStack:
    """Return a stack of three members, whose second does not answer."""
    stack = FakeStack()
    stack.resize(3)
    stack.kill(2)
    return stack


def stop_instance(world: FakeStack) -> None:
    world.instances.stopped.add(get_entry_instance(world.member_entries[1]))


@pytest.mark.parametrize("state", ["stopped", "terminated"])
def test_growth_is_refused_at_once_if_ec2_shows_that_a_voter_is_down(world: FakeStack, state: str) -> None:
    getattr(world.instances, state).add(get_entry_instance(world.member_entries[1]))
    started_at = world.clock.monotonic()
    deployment = world.deploy(5)
    assert (deployment.status, len(world.machines)) == ("UPDATE_ROLLBACK_COMPLETE", 3)
    assert REFUSAL in deployment.reason
    assert "start 4" not in world.event_summaries
    assert world.clock.monotonic() - started_at < 5
    assert "switching its parameter (Replace2)" in deployment.reason
    world.settings["Replacements"] = "blue blue green blue blue blue blue blue"
    world.resize(5, Replace2="green")


@pytest.mark.parametrize("is_booting", [False, True])
def test_member_whose_agent_finds_no_etcd_gets_time_to_start(world: FakeStack, *, is_booting: bool) -> None:
    back_at = world.clock.monotonic() + 20
    world.get_statuses = lambda identities: dict.fromkeys(
        identities, InstanceStatus(READY, unit_state="inactive")
    )
    world.clock.ticks.append(lambda: is_booting and world.clock.monotonic() > back_at and world.restart(2))
    if is_booting:
        assert world.send_settings_event(ClusterSize="5")["Digest"]
    else:
        with pytest.raises(Refused, match=REFUSAL):
            world.send_settings_event(ClusterSize="5")


def test_member_that_is_only_silent_does_not_hold_the_instances_back(world: FakeStack) -> None:
    world.machines[get_entry_instance(world.member_entries[1])].is_frozen = True
    assert "is not healthy" in world.deploy(5).reason
    assert "start 4" in world.event_summaries


@pytest.mark.parametrize(
    "changes",
    [
        {"ClusterSize": "5", "Replacements": "blue blue green blue blue blue blue blue"},
        {"ClusterSize": "5", "Replacements": "green blue blue blue blue blue blue blue"},
        {"ClusterSize": "5", "AutomaticReplacement": "1-2"},
        {"ClusterSize": "1"},
        {"StabilizationSeconds": "6"},
    ],
    ids=["replaced", "all replaced", "healed", "shrink", "setting"],
)
def test_other_updates_are_allowed(world: FakeStack, changes: dict[str, str]) -> None:
    stop_instance(world)
    assert world.send_settings_event(**changes)["Digest"]


def test_replacement_of_another_member_does_not_allow_the_growth(world: FakeStack) -> None:
    stop_instance(world)
    with pytest.raises(Refused, match=REFUSAL):
        world.send_settings_event(ClusterSize="5", AutomaticReplacement="1-3")


@pytest.mark.parametrize(("subnets", "is_allowed"), [("a,b,c", False), ("c,b", False), ("a,c,c", True)])
def test_growth_may_move_the_dead_member_to_another_subnet(
    world: FakeStack, subnets: str, *, is_allowed: bool
) -> None:
    stop_instance(world)
    world.stacks.stack = replace(world.stacks.stack, parameters={"SubnetIds": subnets})
    world.stacks.nested["etcd-Member2-ABC"] = StackDescription(
        "CREATE_COMPLETE", parameters={"SubnetId": "b"}
    )
    assert (REFUSAL not in world.deploy(5).reason) is is_allowed


def test_outdated_subnets_do_not_refuse_the_growth(world: FakeStack, monkeypatch: pytest.MonkeyPatch) -> None:
    stop_instance(world)
    world.stacks.nested["etcd-Member2-ABC"] = StackDescription(
        "CREATE_COMPLETE", parameters={"SubnetId": "b"}
    )
    current = StackDescription("UPDATE_IN_PROGRESS", parameters={"SubnetIds": "a,c,c"})
    outdated = StackDescription("UPDATE_COMPLETE", parameters={"SubnetIds": "a,b,c"})
    answers = itertools.cycle((current, outdated, outdated))
    monkeypatch.setattr(world.stacks, "describe", lambda _: next(answers))
    assert world.send_settings_event(ClusterSize="5")["Digest"]


def test_rollback_of_a_shrink_is_allowed(world: FakeStack) -> None:
    settings = dict(world.settings)
    world.send_settings_event(ClusterSize="2")
    stop_instance(world)
    assert world.roll_back_settings(settings)["Digest"]


def remove_by_hand(world: FakeStack, number: int) -> None:
    """Remove a member as etcdctl would, at a time when the second member still worked."""
    world.restart(2)
    member = next(member for member in world.etcd.members if member.name == f"etcd-{number}")
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).remove(member)
    world.kill(2)


def test_image_is_not_blamed_for_a_former_member_that_is_silent(world: FakeStack) -> None:
    remove_by_hand(world, 2)
    world.get_statuses = lambda identities: dict.fromkeys(identities, InstanceStatus())
    reason = world.deploy(2).reason
    assert "etcd-2" in reason
    assert reason.endswith("run etcd-resize status")


@pytest.mark.parametrize("state", ["stopped", "terminated"])
@pytest.mark.parametrize(("size", "is_listed"), [(2, True), (2, False), (5, False)])
def test_resize_is_refused_whether_or_not_etcd_lists_the_member(
    world: FakeStack, state: str, size: int, *, is_listed: bool
) -> None:
    if not is_listed:
        remove_by_hand(world, 2)
    instance = get_entry_instance(world.member_entries[1])
    getattr(world.instances, state).add(instance)
    summary = f"no member can {'join' if size > 3 else 'leave'}, because these are down"
    with pytest.raises(
        Refused, match=rf"{summary}: etcd-2 \(its instance {instance} is {state}\): .*Replace2"
    ):
        world.send_settings_event(ClusterSize=str(size))


@pytest.mark.parametrize(
    ("size", "changes"),
    [(1, {}), (2, {"Replace2": "green", "AutomaticReplacement": "1-2"}), (3, {"Replace2": "green"})],
)
def test_removed_and_stopped_member_can_leave_or_be_replaced(
    world: FakeStack, size: int, changes: dict[str, str]
) -> None:
    remove_by_hand(world, 2)
    stop_instance(world)
    world.resize(size, **changes)
    assert len(world.etcd.voters) == size


def test_shrink_that_removes_no_voter_succeeds_beside_a_stopped_one() -> None:
    world = FakeStack()
    world.resize(4)
    remove_by_hand(world, 4)
    stop_instance(world)
    assert world.deploy(3).status == "UPDATE_COMPLETE"


@pytest.mark.parametrize("error", [Refused("access denied", ""), Retryable("throttled")])
@pytest.mark.parametrize("call", ["instances.get_state_and_scheduled_stop", "stacks.find_member_stack"])
def test_unknown_answer_refuses_nothing(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch, call: str, error: Exception
) -> None:
    stop_instance(world)
    world.stacks.stack = replace(world.stacks.stack, parameters={"SubnetIds": "a,b,c"})
    world.stacks.nested["etcd-Member2-ABC"] = StackDescription(
        "CREATE_COMPLETE", parameters={"SubnetId": "b"}
    )
    service, method = call.split(".")
    failing_call = Mock(side_effect=error)
    monkeypatch.setattr(getattr(world, service), method, failing_call)
    assert world.send_settings_event(ClusterSize="2")["Digest"]
    assert failing_call.called
