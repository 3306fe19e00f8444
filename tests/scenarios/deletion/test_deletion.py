"""Test the guards between a Delete of the cluster and the termination of its instances."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.request import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import FAILED_DELETION_REMEDY, Refused, Retryable, Unreached
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.model.instances import Ec2Status
from etcd_resize.model.records import UPDATE_CLEANUP_STATUS
from tests.support.fakes import events
from tests.support.fakes.cloudformation import get_entry_instance
from tests.support.fakes.named_stack import DOMAIN, NamedStack


@pytest.fixture
def world() -> NamedStack:
    stack = NamedStack()
    stack.resize(3, ProtectMachines="false")
    return stack


def send_delete(world: NamedStack, event: str = "delete") -> None:
    world.send_cluster_event(world.member_entries, event, "Delete")


def change_state(world: NamedStack, **changes: object) -> None:
    state, version = world.bucket.read_state(events.STATE_PREFIX)
    world.bucket.write_state(events.STATE_PREFIX, replace(state, **changes), version)  # type: ignore[arg-type]


def stop_instances(world: NamedStack, _: object = None) -> None:
    world.instances.stopped.update(map(get_entry_instance, world.member_entries))
    world.etcd.down.update(member.id for member in world.etcd.members)


def lose_proxy_after_first_view(_: NamedStack, monkeypatch: pytest.MonkeyPatch) -> None:
    view = Gateway.view

    def view_once(gateway: Gateway) -> object:
        monkeypatch.setattr(Gateway, "view", Mock(side_effect=Unreached("Lambda fails")))
        return view(gateway)

    monkeypatch.setattr(Gateway, "view", view_once)
    monkeypatch.setattr(Gateway, "copy", Mock(side_effect=Unreached("Lambda fails")))


OBSTACLES: dict[str, Callable[[NamedStack, pytest.MonkeyPatch], object]] = {
    "stopped instances": stop_instances,
    "stopping instances": lambda world, patch: (
        stop_instances(world),
        patch.setattr(world.instances, "get_state_and_scheduled_stop", lambda _: Ec2Status("stopping")),
    ),
    "no settings": lambda world, _: world.bucket.kept_settings.clear(),
    "unfinished recovery": lambda world, _: change_state(
        world, recovery=replace(world.stack().state.recovery, unfinished=True)
    ),
    "no proxy": lambda _, patch: patch.setattr(Gateway, "view", Mock(side_effect=Unreached("Lambda fails"))),
    "proxy lost": lose_proxy_after_first_view,
    "snapshot keeps failing": lambda _, patch: patch.setattr(
        Gateway, "copy", Mock(side_effect=Retryable("reset"))
    ),
    "snapshot denied": lambda _, patch: patch.setattr(
        Gateway, "copy", Mock(side_effect=Refused("cannot store it", "run etcd-resize repair"))
    ),
}


@pytest.mark.parametrize("was_accepted_before", [False, True])
@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_refused_deletion_keeps_instances_and_names_and_advises_only_delete(
    world: NamedStack, monkeypatch: pytest.MonkeyPatch, obstacle: str, *, was_accepted_before: bool
) -> None:
    if was_accepted_before:
        send_delete(world, "earlier")
    OBSTACLES[obstacle](world, monkeypatch)
    with pytest.raises((Refused, Retryable)) as refusal:
        send_delete(world)
    assert str(refusal.value).endswith(FAILED_DELETION_REMEDY)
    assert str(refusal.value).count("etcd-resize ") == 1
    assert world.instances.protected == {*map(get_entry_instance, world.member_entries)}
    assert not world.stack().state.deleting
    world.delete_names(world.member_entries)
    assert len(world.zone.list_addresses(DOMAIN)) == 3


def test_deletion_without_a_bucket_keeps_the_instances(world: NamedStack) -> None:
    world.bucket.broken = "NoSuchBucket"
    with pytest.raises(Refused, match="NoSuchBucket: run etcd-resize delete"):
        send_delete(world)
    assert world.instances.protected == {*map(get_entry_instance, world.member_entries)}


def test_names_that_an_update_has_released_survive_a_refused_deletion(world: NamedStack) -> None:
    """The update from release 0.2 releases the names."""
    change_state(world, dns_names_released=True)
    stop_instances(world)
    with pytest.raises(Refused, match=r"instances are stopped: start i-.*\. Then run etcd-resize delete"):
        send_delete(world)
    world.delete_names(world.member_entries)
    assert len(world.zone.list_addresses(DOMAIN)) == 3


def test_accepted_deletion_lifts_the_protection_of_a_refused_one(world: NamedStack) -> None:
    stop_instances(world)
    with pytest.raises(Refused):
        send_delete(world, "earlier")
    world.etcd.down.clear()
    send_delete(world)
    assert world.instances.protected == set()


@pytest.mark.parametrize(("event", "snapshots"), [("delete", 1), ("later", 2)])
def test_only_a_repeated_event_reuses_its_last_snapshot(
    world: NamedStack, event: str, snapshots: int
) -> None:
    send_delete(world)
    world.clock.sleep(60)
    send_delete(world, event)
    assert sum("/last-" in name for name in world.bucket.snapshots) == snapshots


def test_outdated_status_of_an_update_does_not_refuse_the_deletion(
    world: NamedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    current_at = world.clock.now + 30
    outdated, current = (
        replace(world.stacks.stack, status=status) for status in (UPDATE_CLEANUP_STATUS, "DELETE_IN_PROGRESS")
    )
    monkeypatch.setattr(
        world.stacks, "describe", lambda _: outdated if world.clock.now < current_at else current
    )
    send_delete(world)
    assert world.stack().state.deleting


def test_older_answer_does_not_hide_the_cleanup_of_an_update(
    world: NamedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    cleanup, older = (
        replace(world.stacks.stack, status=status) for status in (UPDATE_CLEANUP_STATUS, "UPDATE_COMPLETE")
    )
    older_from = world.clock.now + 4
    monkeypatch.setattr(
        world.stacks, "describe", lambda _: cleanup if world.clock.now < older_from else older
    )
    with pytest.raises(Refused, match=r"another template, .* RestoreFrom=\S+$"):
        send_delete(world)


def test_stack_that_borrows_the_function_is_not_told_to_delete_its_owner(world: NamedStack) -> None:
    """Each command in a reason gets the name of the stack that owns the function."""
    stop_instances(world)
    properties = events.build_cluster_properties(world.member_entries)
    properties["ServiceToken"] = events.FUNCTION_ARN.replace(":function:", ":function:owner-")
    with pytest.raises(Refused, match=r"instances are stopped: start [\w, -]+$"):
        world.dispatch_event(
            events.build_event("Delete", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster")
        )
