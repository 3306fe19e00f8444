"""Test which instances ``repair`` restarts to bring a quorum back, and when it asks."""

from __future__ import annotations

import re

import pytest

from etcd_resize.model.membership import Member
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.revival import try_regain_quorum
from tests.support.account.terminal import Terminal, create_terminal
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_steps import (
    create_stack,
    get_host,
    get_instance,
    open_operations,
    run_command,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.certificates import find_rejecting_members, invoke_action


def regain_quorum(world: SimulatedStack, terminal: Terminal) -> bool:
    with open_operations(world, terminal) as operations:
        return try_regain_quorum(operations)


def list_restarts(terminal: Terminal) -> list[str]:
    return re.findall(r"Restarting (.+?)\.", terminal.output)


def test_unknown_quorum_starts_stopped_instances_and_restarts_the_others_singly_after_a_confirmation() -> (
    None
):
    world = create_stack(3)
    for host in world.hosts.values():
        host.is_firewalled = True
    world.set_power(get_instance(world, 2), is_powered=False)
    declined = create_terminal(lambda _: False)
    *steps, _ = run_command(world, "repair --dry-run").stdout.splitlines()
    assert [step.partition(",")[0] for step in steps] == [
        "- restart etcd-2",
        "- restart etcd-1 after a confirmation",
        "- restart etcd-3 after a confirmation",
        "- if the quorum does not return",
    ]
    with pytest.raises(CommandError, match="nothing was changed"):
        regain_quorum(world, declined)
    assert list_restarts(declined) == ["etcd-2"]
    assert not regain_quorum(world, confirmed := Terminal())
    assert list_restarts(confirmed) == ["etcd-1", "etcd-2", "etcd-3"]


def test_learner_does_not_enlarge_the_quorum_that_a_repair_waits_for() -> None:
    world = create_stack(3)
    world.etcd.members.append(Member(99, "", ("http://10.0.9.9:2380",), is_learner=True))
    get_host(world, 2).has_crashed, world.etcd.elects_at = True, world.clock.now + 100
    world.destroy(get_instance(world, 3))
    assert regain_quorum(world, create_terminal(lambda _: False))


def set_firewall(world: SimulatedStack, *, is_closed: bool) -> None:
    for host in world.hosts.values():
        host.is_firewalled = is_closed
    world.synchronize()


def test_members_that_answer_once_the_lock_is_acquired_are_not_restarted() -> None:
    world = create_stack(3)
    set_firewall(world, is_closed=True)
    world.bucket.s3.before_next_write = lambda: set_firewall(world, is_closed=False)
    assert regain_quorum(world, terminal := Terminal())
    assert list_restarts(terminal) == []


def test_members_that_answer_after_the_confirmation_are_not_restarted() -> None:
    world = create_stack(3)
    set_firewall(world, is_closed=True)

    def open_firewall_and_confirm(_: str) -> bool:
        set_firewall(world, is_closed=False)
        return True

    terminal = create_terminal(open_firewall_and_confirm)
    with pytest.raises(CommandError, match="no longer holds"):
        regain_quorum(world, terminal)
    assert list_restarts(terminal) == []


def test_restarts_of_unseen_members_end_when_the_lock_is_taken_over() -> None:
    world = create_stack(3)
    set_firewall(world, is_closed=True)
    world.clock.ticks.append(
        lambda: world.bucket.write_restart_lock(STATE_PREFIX, RestartLock(holder="a rollback"))
    )
    terminal = Terminal()
    with pytest.raises(CommandError, match="taken over"):
        regain_quorum(world, terminal)
    assert list_restarts(terminal) == ["etcd-1"]


def test_lock_of_another_command_does_not_block_the_restarts() -> None:
    world = create_stack(3)
    set_firewall(world, is_closed=True)
    world.bucket.restart_locks[STATE_PREFIX] = RestartLock(until=world.clock.now + 86_400)
    regain_quorum(world, terminal := Terminal())
    assert list_restarts(terminal) == ["etcd-1", "etcd-2", "etcd-3"]


def test_started_members_get_the_revocation_list_before_the_rest_of_the_repair() -> None:
    world = create_stack(3, Tls="on")
    serial = invoke_action(world, "add", "orders")["Serial"]
    for number in (1, 2):
        world.set_power(get_instance(world, number), is_powered=False)
    invoke_action(world, "revoke", "orders")
    assert regain_quorum(world, Terminal())
    assert find_rejecting_members(world, serial) == ["etcd-1", "etcd-2", "etcd-3"]


def test_no_member_is_restarted_if_the_quorum_has_returned_by_itself() -> None:
    world = create_stack(3)
    get_host(world, 3).is_firewalled = True
    world.synchronize()
    assert regain_quorum(world, terminal := Terminal())
    assert list_restarts(terminal) == []
