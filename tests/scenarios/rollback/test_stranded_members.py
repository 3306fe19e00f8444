"""Test that no cleanup of CloudFormation can terminate an instance whose member may still vote.

``FakeStack.terminate`` fails if it terminates a voter.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import chain, repeat
from unittest.mock import DEFAULT, Mock

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.engine.executor import INTERRUPTED_CHANGE_SECONDS
from etcd_resize.errors import Refused, Unreached
from etcd_resize.etcd.proxy_client import ProxyClient, ProxyGateway
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import RecoveryRecord, State
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack

PROTECTION_SETTINGS = pytest.mark.parametrize(
    ("before", "during"), [("true", "true"), ("true", "false"), ("false", "true"), ("false", "false")]
)


def grow_and_begin_rollback(before: str = "true", during: str = "false") -> tuple[FakeStack, list[str]]:
    """Grow from one member to three with these values of ProtectMachines, and roll the settings back.

    Return the stack, whose desired members are those from before the growth, and the members that were added.
    """
    world = FakeStack()
    world.resize(1, ProtectMachines=before)
    old, settings = world.member_entries, world.settings
    world.resize(3, ProtectMachines=during)
    added, world.member_entries = world.member_entries[1:], old
    world.roll_back_settings(settings)
    return world, added


def finish_rollback(world: FakeStack, added: list[str]) -> None:
    """Send the rollback's event for ``Cluster`` as CloudFormation does, with the old properties, and clean up."""
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_ROLLBACK_IN_PROGRESS)
    properties, old = (
        events.build_cluster_properties(members, SettingsDigest=world.digest)
        for members in (world.member_entries, [*world.member_entries, *added])
    )
    world.dispatch_event(
        events.build_event("Update", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster", old=old)
    )
    world.delete_obsolete_members(added)


def change_state(world: FakeStack, change: Callable[[State], State]) -> None:
    state, version = world.bucket.read_state(events.STATE_PREFIX)
    world.bucket.write_state(events.STATE_PREFIX, change(state), version)


def make_proxy_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProxyClient, "send_request", Mock(side_effect=Unreached("Rate Exceeded")))


def are_protected(world: FakeStack, entries: list[str]) -> bool:
    return {*map(get_entry_instance, entries)} <= world.instances.protected


@PROTECTION_SETTINGS
def test_late_rollback_of_an_upgrade_keeps_the_only_voters(before: str, during: str) -> None:
    world = FakeStack()
    world.resize(2, EtcdVersion="3.6.17", ProtectMachines=before)
    old, settings = world.member_entries, world.settings
    world.send_settings_event(EtcdVersion="3.7.4", ProtectMachines=during, AutomaticReplacement="1-all")
    upgraded = [world.create_member(number, old) for number in (1, 2)]
    world.reconcile(upgraded)  # The response is lost.
    world.roll_back_settings(settings)
    world.roll_back_cluster(old)
    world.delete_obsolete_members(upgraded)
    assert are_protected(world, upgraded)

    world.resize(2, EtcdVersion="3.7.4", Replace1="green", Replace2="green")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert world.instances.protected.isdisjoint(map(get_entry_instance, upgraded))


@PROTECTION_SETTINGS
def test_rollback_without_the_proxy_keeps_the_new_voters_until_the_deletion(
    monkeypatch: pytest.MonkeyPatch, before: str, during: str
) -> None:
    world, added = grow_and_begin_rollback(before, during)
    make_proxy_unreachable(monkeypatch)
    finish_rollback(world, added)
    assert are_protected(world, added)
    monkeypatch.undo()
    world.delete()
    assert not world.instances.protected


def test_rollback_does_not_trust_a_recorded_protection(monkeypatch: pytest.MonkeyPatch) -> None:
    world, added = grow_and_begin_rollback("true", "true")
    world.instances.protected.clear()  # A command was killed before it could restore the protection.
    make_proxy_unreachable(monkeypatch)
    finish_rollback(world, added)
    assert are_protected(world, added)


def test_rollback_protects_the_voters_after_the_cancelled_update_has_made_its_last_change() -> None:
    world, added = grow_and_begin_rollback("true", "true")
    change_state(
        world, lambda state: replace(state, settled=False, recovery=RecoveryRecord(1, unfinished=True))
    )
    world.clock.ticks.append(world.instances.protected.clear)  # Its call of EC2 is still on the way.
    world.roll_back_cluster(world.member_entries)
    assert world.clock.now - world.stack().state.lock.started_at >= INTERRUPTED_CHANGE_SECONDS
    assert are_protected(world, added)


def test_rollback_during_a_recovery_keeps_the_new_voters() -> None:
    world, added = grow_and_begin_rollback()
    change_state(world, lambda state: replace(state, recovery=RecoveryRecord(1, unfinished=True)))
    finish_rollback(world, added)
    assert are_protected(world, added)


def test_rollback_does_not_trust_a_member_list_without_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that was cut off during the growth does not list the new voters."""
    world, added = grow_and_begin_rollback("false", "false")
    view = world.stack().connect(world.stack().state).view()
    stale = replace(view, members=view.members[:1], has_quorum=False)
    monkeypatch.setattr(ProxyGateway, "view", lambda _: stale)
    monkeypatch.setattr(ProxyGateway, "view_with_statuses", lambda *_: (stale, {}))
    finish_rollback(world, added)
    assert are_protected(world, added)


def test_rollback_does_not_trust_the_member_list_of_another_cluster() -> None:
    world, added = grow_and_begin_rollback()
    members, world.etcd.cluster_id = world.etcd.members, 0xABC
    world.etcd.members = members[:1]
    finish_rollback(world, added)
    assert are_protected(world, added)


@pytest.mark.parametrize("is_rebuilt", [True, False], ids=["rebuilt", "earlier version"])
def test_rollback_handles_new_voters_that_the_state_has_forgotten(
    monkeypatch: pytest.MonkeyPatch, *, is_rebuilt: bool
) -> None:
    world, added = grow_and_begin_rollback()
    change_state(
        world,
        lambda state: replace(
            state,
            members=state.members[:1],
            reconciled_member_lists=(tuple(world.member_entries),),
            response=state.response if is_rebuilt else (("Endpoints", state.endpoints[0]),),
        ),
    )
    if is_rebuilt:
        make_proxy_unreachable(monkeypatch)
    finish_rollback(world, added)
    assert (len(world.etcd.voters), are_protected(world, added)) == ((3, True) if is_rebuilt else (1, False))


def test_rollback_lets_go_of_an_instance_whose_member_has_left() -> None:
    world, added = grow_and_begin_rollback()
    world.call_after_change("remove etcd-2", lambda: setattr(world.etcd, "alarms", ("CORRUPT on etcd-1",)))
    finish_rollback(world, added)
    assert [are_protected(world, [entry]) for entry in added] == [False, True]


@pytest.mark.parametrize(
    "instances", ["unprotected", "being unprotected", "manually unprotected", "protected", "terminated"]
)
def test_rollback_fails_only_if_ec2_leaves_a_voter_to_the_cleanup(
    monkeypatch: pytest.MonkeyPatch, instances: str
) -> None:
    world, added = grow_and_begin_rollback(
        "true", "true" if instances in {"protected", "manually unprotected"} else "false"
    )
    if instances == "manually unprotected":
        world.instances.protected.clear()
    if instances == "terminated":
        world.instances.terminated.update(map(get_entry_instance, added))
    if instances == "being unprotected":  # EC2 still shows the protection that the failed update has lifted.
        monkeypatch.setattr(world.instances, "is_fully_protected", lambda _: True)
    make_proxy_unreachable(monkeypatch)
    monkeypatch.setattr(world.instances, "protect", Mock(side_effect=Refused("EC2 refuses", remedy="")))
    if instances.endswith("unprotected"):
        with pytest.raises(Refused, match=r"EC2 refuses; etcd-2, etcd-3 may still vote: fix this, then run"):
            world.roll_back_cluster(world.member_entries)
    else:
        world.roll_back_cluster(world.member_entries)
        assert world.stack().state.reconciled_member_lists[0] == tuple(world.member_entries)


@pytest.mark.parametrize("status", ["ROLLBACK_IN_PROGRESS", "DELETE_IN_PROGRESS"])
def test_members_that_cannot_leave_a_joined_cluster_keep_their_instances(
    monkeypatch: pytest.MonkeyPatch, status: str
) -> None:
    """CloudFormation goes on after the refusal, and would take the quorum from the other owner's member."""
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"ProtectMachines": "false"})
    members = world.create_cluster(2)
    world.stacks.stack = replace(world.stacks.stack, status=status)
    make_proxy_unreachable(monkeypatch)
    with pytest.raises(Refused, match=r"^Rate Exceeded"):
        world.send_cluster_event(members, action="Delete")
    assert are_protected(world, members)
    monkeypatch.undo()
    world.delete()
    assert (world.list_member_names(), world.instances.protected) == (["m1"], set())


def test_failed_protection_of_members_that_cannot_leave_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"ProtectMachines": "false"})
    members = world.create_cluster(2)
    make_proxy_unreachable(monkeypatch)
    outcomes = chain([Refused("Unavailable", remedy="")], repeat(DEFAULT))
    monkeypatch.setattr(world.instances, "protect", Mock(wraps=world.instances.protect, side_effect=outcomes))
    with pytest.raises(Refused):
        world.send_cluster_event(members, action="Delete")
    assert are_protected(world, members)


def test_failed_creation_keeps_its_instances_until_it_has_its_last_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Another resource has failed after the cluster had started, so clients may have written to it."""
    world = FakeStack(settings={"ProtectMachines": "false"})
    members = world.create_cluster(1)
    world.stacks.stack = replace(world.stacks.stack, status="ROLLBACK_IN_PROGRESS")
    make_proxy_unreachable(monkeypatch)
    with pytest.raises(Unreached):
        world.send_cluster_event(members, action="Delete")
    assert are_protected(world, members)


@pytest.mark.parametrize("error", [Refused("S3 is down", ""), KeyError("a bug")], ids=["outage", "bug"])
def test_deletion_that_cannot_write_its_state_keeps_the_voters_of_a_joined_cluster(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"ProtectMachines": "false"})
    members = world.create_cluster(2)
    monkeypatch.setattr(world.bucket, "write_state", Mock(side_effect=error))
    with pytest.raises(type(error)):
        world.send_cluster_event(members, action="Delete")
    assert are_protected(world, members)
    monkeypatch.undo()
    world.delete()
    assert (world.list_member_names(), world.instances.protected) == (["m1"], set())


def test_rollback_releases_a_forgotten_voter_but_adopts_no_member_that_never_joined() -> None:
    world, added = grow_and_begin_rollback(during="true")
    never_joined = world.create_member(4)
    change_state(world, lambda state: replace(state, members=state.members[:1], response=()))
    world.instances.unprotect = Mock(wraps=world.instances.unprotect)  # type: ignore[method-assign]
    finish_rollback(world, [*added, never_joined])
    assert {call.args[0] for call in world.instances.unprotect.call_args_list} == {
        *map(get_entry_instance, added)
    }
