"""Test the CA rotation and ``client revoke --disconnect`` with members that need minutes to restart."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.durations import PROFILES, list_slow_cases
from tests.support.fakes.recovery.recovery_steps import create_slow_stack, get_host
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.certificates import invoke_action

pytestmark = pytest.mark.usefixtures("rare_polls")

ADVICE = "run the same command again"
ALL_MEMBERS = ["etcd-1", "etcd-2", "etcd-3"]


@pytest.fixture
def world() -> SimulatedStack:
    world = create_slow_stack(3, PROFILES["2GiB"], Tls="on")
    revoke_new_client(world, "orders")
    return world


def revoke_new_client(world: SimulatedStack, name: str) -> None:
    invoke_action(world, "add", name)
    assert invoke_action(world, "revoke", name)["Revoked"] == 1


def pop_restarted_members(world: SimulatedStack) -> list[str]:
    names = sorted(line.split()[1] for line in world.etcd.history if line.startswith("restart"))
    world.etcd.history = []
    return names


def disconnect_until_second_restart(world: SimulatedStack) -> None:
    budget, world.budget = world.budget, 90
    assert ADVICE in invoke_action(world, "disconnect")["Refused"]
    assert pop_restarted_members(world) == ["etcd-2", "etcd-3"]
    world.budget = budget


def finish_disconnection(world: SimulatedStack) -> list[str]:
    assert sorted(invoke_action(world, "disconnect")["Restarted"]) == ALL_MEMBERS
    return pop_restarted_members(world)


@pytest.mark.parametrize(("profile", "size"), list_slow_cases(in_ci=("2GiB", 3)))
def test_rotation_restarts_each_member_once(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile], Tls="on")
    world.resize(size, TlsAuthorities="1,2")
    assert pop_restarted_members(world) == world.list_member_names()
    assert len(world.etcd.running_voters) == size


def test_rotation_watches_the_members_after_a_restart_whose_response_came_too_late(
    world: SimulatedStack,
) -> None:
    began_at = world.clock.now
    world.resize(3, TlsAuthorities="1,2", StabilizationSeconds="30")
    assert world.clock.now - began_at > 3 * (world.durations.start + 30)


@pytest.mark.long
def test_rotation_that_reaches_the_time_limit_advises_more_memory() -> None:
    world = create_slow_stack(5, PROFILES["8GiB-tight"], Tls="on")
    reason = world.deploy(5, TlsAuthorities="1,2").reason
    assert "45 minutes" in reason
    assert "replace the members with an InstanceType that has more memory" in reason
    world.set_durations(PROFILES["8GiB"])
    world.resize(5, **{f"Replace{number}": "new" for number in range(1, 6)})
    world.resize(5, TlsAuthorities="1,2")


@pytest.mark.parametrize(("profile", "size"), list_slow_cases(in_ci=("2GiB", 1)))
def test_disconnection_restarts_each_member_once_within_two_attempts(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile], Tls="on")
    reply = invoke_action(world, "disconnect")
    if ADVICE in reply.get("Refused", ""):
        reply = invoke_action(world, "disconnect")
    assert sorted(reply["Restarted"]) == pop_restarted_members(world) == world.list_member_names()


def test_repeated_command_continues_and_a_completed_one_starts_over(world: SimulatedStack) -> None:
    disconnect_until_second_restart(world)
    assert invoke_action(world, "revoke", "orders", disconnects=True) == {"Revoked": 0, "Unfinished": []}
    assert finish_disconnection(world) == ["etcd-1"]
    assert finish_disconnection(world) == ALL_MEMBERS


def test_new_revocation_restarts_all_members_again(world: SimulatedStack) -> None:
    disconnect_until_second_restart(world)
    revoke_new_client(world, "billing")
    assert finish_disconnection(world) == ALL_MEMBERS


def test_change_of_a_user_restarts_all_members_again(world: SimulatedStack) -> None:
    disconnect_until_second_restart(world)

    reply = invoke_action(world, "disconnect", starts_over=True)

    assert reply["StartedOver"]
    assert pop_restarted_members(world) == ALL_MEMBERS


def test_restarts_from_before_the_change_of_a_user_never_count_again(world: SimulatedStack) -> None:
    disconnect_until_second_restart(world)

    stack = world.stacks.stack
    world.stacks.stack = replace(stack, status=StackStatus.UPDATE_IN_PROGRESS)
    assert "Refused" in invoke_action(world, "disconnect", starts_over=True)
    world.stacks.stack = stack

    assert finish_disconnection(world) == ALL_MEMBERS


def test_revocation_during_a_restart_restarts_that_member_again(world: SimulatedStack) -> None:
    world.call_after_change("restart etcd-3", lambda: revoke_new_client(world, "billing"))
    disconnect_until_second_restart(world)
    assert finish_disconnection(world) == ALL_MEMBERS


def test_member_that_may_have_lacked_the_list_restarts_again(world: SimulatedStack) -> None:
    address, issued = get_host(world, 2).machine.identity.address, world.bucket.issued
    issued[STATE_PREFIX] = replace(issued[STATE_PREFIX], members_missing_crl=(address,))
    disconnect_until_second_restart(world)
    assert finish_disconnection(world) == ["etcd-1", "etcd-2"]


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_lost_command_does_not_count_as_a_restart(world: SimulatedStack, *, is_cut_off: bool) -> None:
    def lose_command(identity: Identity, _: str) -> None:
        get_host(world, 2).is_firewalled = is_cut_off
        world.clock.sleep(5)
        raise Retryable(f"cannot configure {identity.name}: no answer in time")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world, "send_command", lose_command)
        assert "Refused" in invoke_action(world, "disconnect")
    get_host(world, 2).is_firewalled = False
    assert finish_disconnection(world) == ALL_MEMBERS
