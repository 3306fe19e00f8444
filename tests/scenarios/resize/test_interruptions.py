"""Test resizes during which the function crashes, loses its stored state, or lacks a permission."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import translate_aws_errors
from etcd_resize.errors import Forbidden, Missing, Refused
from tests.support.fakes.stacks.crashes import CrashableStack, CrashInjector, Killed
from tests.support.fakes.stacks.stack import FakeStack

# Test that the function can crash at any point, and that Lambda's retry then produces the same result.


def create(world: CrashableStack) -> Callable[[], object]:
    members = [world.launch_member(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send_cluster_event(members, "event", "Create")


def replace_all(world: CrashableStack) -> Callable[[], object]:
    world.create_cluster(2)
    members = [world.launch_member(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send_cluster_event(members, "event")


def delete(world: CrashableStack) -> Callable[[], object]:
    members = world.create_cluster(2)
    return lambda: world.send_cluster_event(members, "event", "Delete")


def summarize_outcome(world: CrashableStack) -> object:
    """Return the state that must be the same regardless of when the function crashed."""
    state, _ = world.bucket.states["etcd/stacks/etcd"]
    snapshots = sorted(
        {name.partition("/")[2].partition("-")[0] == "last" for name in world.bucket.snapshots}
    )
    members = [(str(member.desired), member.protected) for member in state.members]
    return (
        world.list_member_names(),
        sorted(world.instances.protected),
        (sorted(members), state.reconciled_member_lists, state.settled, state.deleting),
        dict(state.response).get("Endpoints"),
        snapshots,
    )


@pytest.mark.parametrize("action", ["Update", "Delete"])
def test_crash_after_any_change_unprotects_instances_of_nonmembers(
    action: str,
) -> None:
    """CloudFormation terminates these instances during the rollback, or when the whole stack is deleted."""

    def run_with_crash(survived_changes: int) -> int:
        world = CrashableStack(boot_seconds=5)
        before = world.create_cluster(1)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            world.send_cluster_event([*before, world.launch_member("etcd-2")], "event")
        except Killed:
            world.send_cluster_event(before, "next", action)
            staying = before if action == "Update" else []
            assert world.instances.protected == {entry.rpartition("/")[2] for entry in staying}
        return world.crash_injector.changes_made

    changes = run_with_crash(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        run_with_crash(survived_changes)


@pytest.mark.parametrize("tls", ["off", "on"])
@pytest.mark.parametrize("scenario", [create, pytest.param(replace_all, marks=pytest.mark.ci), delete])
def test_retry_after_crash_at_any_change_has_same_result(
    scenario: Callable[[CrashableStack], Callable[[], object]], tls: str
) -> None:
    def run_with_crash(survived_changes: int) -> tuple[object, int]:
        world = CrashableStack(boot_seconds=5, settings={"Tls": tls})
        event = scenario(world)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            event()
        except Killed:
            world.clock.sleep(60)
            event()
        assert world.longest_unstarted <= 5
        return summarize_outcome(world), world.crash_injector.changes_made

    expected, changes = run_with_crash(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        assert run_with_crash(survived_changes)[0] == expected, (
            f"it died after change {survived_changes} of {changes}"
        )


# Test that the cluster stays unchanged if objects of the stored state are deleted during an update.


@pytest.mark.parametrize(
    ("deleted", "rolls_back"),
    [("states", False), ("kept_settings", False), ("members", True), ("key_store", True)],
)
def test_update_adds_no_member_if_stored_state_is_deleted(deleted: str, *, rolls_back: bool) -> None:
    """Without the state or the settings, the rollback has to wait until ``etcd-resize repair`` restores them."""
    world = FakeStack(settings={"Tls": "on"})
    world.resize(1)
    members = list(world.member_entries)
    world.send_settings_event(ClusterSize="2")
    new = world.create_member(2, members)
    objects = getattr(world.bucket, deleted)
    before = dict(objects)
    for key in [key for key in objects if key != "etcd/pki/function"]:
        del objects[key]
    with pytest.raises(Missing, match="run etcd-resize repair"):
        world.send_cluster_event([*members, new], "grow")
    assert world.list_member_names() == ["etcd-1"]

    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    assert world.send_settings_event(ClusterSize="1")["Digest"]
    if not rolls_back:
        with pytest.raises(Missing):
            world.send_cluster_event(members, "back")
        objects.update(before)
    world.send_cluster_event(members, "continued")
    assert world.list_member_names() == ["etcd-1"]


def test_rollback_succeeds_if_member_record_is_unreadable(monkeypatch: pytest.MonkeyPatch) -> None:
    """An example is the record of a new member, which the update could not read either."""
    world = FakeStack()
    world.resize(1)
    members = list(world.member_entries)

    def refuse(*_: object) -> None:
        raise Refused("AccessDenied", remedy="")

    monkeypatch.setattr(world.bucket, "read_member_record", refuse)
    with pytest.raises(Refused, match="AccessDenied"):
        world.send_settings_event(ClusterSize="2")
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    assert world.send_settings_event(ClusterSize="1")["Digest"]
    world.send_cluster_event(members, "back")
    assert world.list_member_names() == ["etcd-1"]


@pytest.mark.parametrize("unreadable", ["read_state", "read_member_record"])
def test_rollback_restores_the_settings_although_other_objects_are_unreadable(
    unreadable: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CloudFormation does not send the event of Settings again when it continues the rollback."""
    world = FakeStack(settings={"Tls": "on", "Domain": "old.internal"})
    world.resize(1)
    old_settings, before = dict(world.settings), world.stack().settings
    world.send_settings_event(
        Domain="new.internal", QuotaBackendBytes="1073741824", AutomaticReplacement="1-all"
    )

    def refuse(*_: object) -> None:
        raise Refused("AccessDenied", remedy="")

    with monkeypatch.context() as patch:
        patch.setattr(world.bucket, unreadable, refuse)
        world.roll_back_settings(old_settings)
    assert world.stack().settings == before
    world.roll_back_cluster(world.member_entries)
    assert [member.launch_settings["Domain"] for member in world.stack().state.members] == ["old.internal"]


# Test that a denied lookup is not mistaken for a missing resource or an outage.


def _raise_access_denied(*_: object) -> None:
    error = {"Code": "UnauthorizedOperation", "Message": "no permissions boundary allows it"}
    with translate_aws_errors("look up the instance"):
        raise ClientError({"Error": error}, "Describe")


def test_delete_without_snapshot_is_refused_if_instance_lookup_is_denied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The permissions boundary of docs/reference/security.md once lacked ec2:DescribeInstanceStatus."""
    world = FakeStack()
    members = world.create_cluster(3)
    world.etcd.down.update(member.id for member in world.etcd.members)
    monkeypatch.setattr(world.instances, "get_state_and_scheduled_stop", _raise_access_denied)
    with pytest.raises(
        Refused, match=r"cannot take the last snapshot: .*: cannot look up the instance: Unauthorized"
    ):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_delete_is_refused_if_stack_lookup_is_denied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    world.etcd.written["/config/key"] = "value"
    monkeypatch.setattr(world.stacks, "describe", _raise_access_denied)
    world.stacks.history.error = Forbidden("AccessDenied", remedy="")
    with pytest.raises(Forbidden):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
