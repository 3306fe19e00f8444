"""Run ``etcd-resize adopt`` against the real maintenance function, with a simulated cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import InvalidRequest
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize_cli.errors import CommandError
from tests.support.account.late_answers import confirm_late, read_late_refusal
from tests.support.account.simulated_cluster import NETWORK_PARAMETERS, SimulatedCluster
from tests.support.account.terminal import Terminal
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack

OLD_MEMBERS = {"old-1": "10.9.0.1", "old-2": "10.9.0.2", "old-3": "10.9.0.3"}
OWN_NAMES = ["etcd-1", "etcd-2", "etcd-3"]


class JoinedStack(FakeStack):
    """A stack whose three members have joined three old ones, of which the first leads."""

    def __init__(self) -> None:
        super().__init__(existing=OLD_MEMBERS)
        self.resize(3)
        self.etcd.history.clear()
        self.ids = {member.name: member.id for member in self.etcd.members}
        self.printed: list[str] = []

    def invoke(self, event: Mapping[str, Any]) -> dict[str, Any]:
        return run_maintenance_action(self.stack(), event, self.budget)

    def adopt(self, *, force: bool = False, dry_run: bool = False, asks: bool = False) -> str:
        """Run the command, and raise its error message. If it ``asks``, the user types "yes" instead of the name."""
        line = f"etcd-resize adopt {'--force' * force} {'--dry-run' * dry_run} {'--yes' * (not asks)}"
        terminal = SimulatedCluster(self).account.run(line, Terminal(lambda _: "yes"))
        self.printed += terminal.stdout.splitlines()
        if terminal.exit_status:
            raise CommandError(terminal.error)
        return "\n".join(self.printed)

    def assert_refused(self, message: str, **options: bool) -> None:
        before = [*self.etcd.history], [*self.bucket.snapshots]
        with pytest.raises(CommandError, match=message):
            self.adopt(**options)
        assert (self.etcd.history, self.bucket.snapshots) == before


@pytest.fixture
def world() -> JoinedStack:
    return JoinedStack()


def test_upgrade_and_v2_keys_are_named_before_the_confirmation(world: JoinedStack) -> None:
    assert "Warning" not in world.adopt(dry_run=True)
    world.etcd.versions = {
        world.ids[name]: "3.4.23" if name in OLD_MEMBERS else "3.5.16" for name in world.ids
    }
    world.etcd.serves_v2 = True
    printed = world.adopt(dry_run=True)
    assert "upgrades the cluster from etcd 3.4.23 to 3.5.16 for good" in printed
    assert "Snapshots lack the keys of the v2 API" in printed


def test_snapshot_and_leadership_come_before_the_first_removal(world: JoinedStack) -> None:
    world.adopt()
    steps = [
        "The snapshot is",
        "Done: move the leadership",
        *(f"Done: remove {name}" for name in OLD_MEMBERS),
    ]
    lines = [line for line in world.printed if line.startswith(("The snapshot is", "Done: "))]
    assert [line[: len(step)] for line, step in zip(lines, steps, strict=True)] == steps
    assert (world.list_member_names(), world.stack().settings.endpoints) == (OWN_NAMES, ())


def test_printed_command_closes_the_ports_for_the_old_security_group(
    world: JoinedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(NETWORK_PARAMETERS, "ExistingSecurityGroupId", "sg-0123456789abcdef0")
    *_, warning, command = world.adopt().splitlines()
    assert "sg-0123456789abcdef0 can still reach" in warning
    assert [command.strip()] == read_commands_inline(
        "docs/guides/migrating.md", "etcd-resize deploy ExistingSecurityGroupId="
    )

    cluster = SimulatedCluster(world)
    changes: dict[str, str] = {}
    cluster.stack.apply_parameters = lambda requested: changes.update(requested) or ""
    cluster.account.run(command).check_exit_status()
    assert changes["ExistingSecurityGroupId"] == ""


def test_dry_run_and_wrong_answer_change_nothing(world: JoinedStack) -> None:
    assert "older than 1h" in world.adopt(dry_run=True)
    assert (world.etcd.history, world.bucket.snapshots) == ([], [])
    world.assert_refused("nothing was changed", asks=True)


def test_clients_and_a_small_stack_are_refused_together_unless_forced(world: JoinedStack) -> None:
    world.resize(2)
    world.etcd.open_streams[world.ids["old-2"]] = 1
    world.assert_refused(r"(?s)clients still use old-2 .* first run etcd-resize resize 3.*--force")
    assert "Warning: clients still use old-2" in world.adopt(force=True)
    assert world.list_member_names() == OWN_NAMES[:2]


def test_dead_member_has_unknown_clients_and_leaves_first(world: JoinedStack) -> None:
    world.etcd.down.add(world.ids["old-3"])
    assert "10.9.0.3:2380: its clients are unknown" in world.adopt()
    assert world.etcd.history[-3:] == ["remove old-3", "remove old-1", "remove old-2"]


def test_member_with_an_agent_is_refused_even_if_forced(world: JoinedStack) -> None:
    world.machines["i-other"] = FakeMachine(Identity("etcd", "old-2", OLD_MEMBERS["old-2"]), ready_at=0)
    world.assert_refused("another stack manages old-2", force=True)


@pytest.mark.parametrize(("down", "message"), [(1, "etcd-1 .* is not healthy"), (2, "would have no quorum")])
def test_unhealthy_stack_is_refused_even_if_forced(world: JoinedStack, down: int, message: str) -> None:
    world.etcd.down |= {world.ids[name] for name in OWN_NAMES[:down]}
    world.assert_refused(message, force=True)


def test_no_member_is_removed_if_the_new_ones_cannot_reach_each_other(world: JoinedStack) -> None:
    own_ids = [world.ids[name] for name in OWN_NAMES]
    world.etcd.broken_links |= {(first, second) for first in own_ids for second in own_ids}
    with pytest.raises(CommandError, match="would have no quorum"):
        world.adopt(force=True)
    assert world.etcd.history == ["snapshot etcd-1"]


def begin_stack_update(world: JoinedStack) -> None:
    prefix = world.stack().prefix
    state, version = world.bucket.read_state(prefix)
    world.bucket.write_state(prefix, replace(state, settled=False), version)


SURPRISES: dict[str, Callable[[JoinedStack], object]] = {
    "clients still use old-3": lambda world: world.etcd.open_streams.update({world.ids["old-3"]: 1}),
    "is not healthy": lambda world: world.etcd.down.add(
        next(world.ids[name] for name in OWN_NAMES if world.ids[name] != world.etcd.leader)
    ),
    "has joined": lambda world: world.etcd.members.append(
        Member(7, "", ("http://10.9.0.7:2380",), is_learner=True)
    ),
    "has not finished": begin_stack_update,
}


@pytest.mark.parametrize("message", SURPRISES)
def test_change_after_the_first_removal_stops_the_adoption(world: JoinedStack, message: str) -> None:
    world.call_after_change("remove old-1", lambda: SURPRISES[message](world))
    with pytest.raises(CommandError, match=message):
        world.adopt()
    assert world.list_member_names() == [*OWN_NAMES, "old-2", "old-3"]


@pytest.mark.parametrize("name", OLD_MEMBERS)
def test_interrupted_adoption_continues(world: JoinedStack, name: str) -> None:
    world.call_after_change(f"remove {name}", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(CommandError, match="To continue, run etcd-resize adopt"):
        world.adopt()
    world.bucket.write_restart_lock(world.stack().prefix, RestartLock(world.clock.time() + 60))
    world.adopt()
    assert (world.list_member_names(), world.stack().settings.endpoints) == (OWN_NAMES, ())


def test_function_removes_no_member_from_another_cluster_at_the_same_addresses(world: JoinedStack) -> None:
    world.etcd.cluster_id += 1
    reply = world.invoke(
        {"action": "remove-old-member", "members": [world.ids[name] for name in OLD_MEMBERS]}
    )
    assert "another cluster answers" in reply["Refused"]
    assert world.etcd.history == []


def test_function_removes_only_one_confirmed_member_for_a_request(world: JoinedStack) -> None:
    with pytest.raises(InvalidRequest):
        world.invoke({"action": "remove-old-member"})
    assert "Refused" in world.invoke({"action": "remove-old-member", "members": [world.ids["etcd-1"]]})
    for _ in range(2):
        world.invoke({"action": "remove-old-member", "members": [world.ids[name] for name in OLD_MEMBERS]})
    assert world.list_member_names() == [*OWN_NAMES, "old-2", "old-3"]


def add_old_member(world: JoinedStack) -> None:
    identity = Identity("etcd", "old-4", "10.9.0.4")
    world.etcd.members.append(Member(4, identity.name, (identity.peer_url,), (identity.client_url,)))


LATE_CHANGES: dict[str, Callable[[JoinedStack], object]] = {
    "would now remove old-4": add_old_member,
    "clients still use old-3": lambda world: world.etcd.open_streams.update({world.ids["old-3"]: 1}),
    "lacks the keys of the v2 API": lambda world: setattr(world.etcd, "serves_v2", True),
}


@pytest.mark.parametrize("message", LATE_CHANGES)
def test_change_during_the_question_stops_the_adoption(world: JoinedStack, message: str) -> None:
    account = SimulatedCluster(world).account

    refusal = read_late_refusal(account, "etcd-resize adopt", lambda: LATE_CHANGES[message](world))

    assert message in refusal
    assert (world.etcd.history, world.bucket.snapshots) == ([], [])


def test_old_member_that_fails_during_the_question_is_still_removed(world: JoinedStack) -> None:
    account = SimulatedCluster(world).account

    confirm_late(account, "etcd-resize adopt", lambda: world.etcd.down.add(world.ids["old-3"]))

    assert world.list_member_names() == OWN_NAMES
