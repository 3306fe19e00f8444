"""Test that the cluster stays unchanged if objects of the stored state are deleted during an update."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Missing, Refused
from tests.support.fakes.stack import FakeStack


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
    world.send_settings_event(Domain="new.internal", QuotaBackendBytes="1073741824")

    def refuse(*_: object) -> None:
        raise Refused("AccessDenied", remedy="")

    with monkeypatch.context() as patch:
        patch.setattr(world.bucket, unreadable, refuse)
        world.roll_back_settings(old_settings)
    assert world.stack().settings == before
    world.roll_back_cluster(world.member_entries)
    assert [member.launch_settings["Domain"] for member in world.stack().state.members] == ["old.internal"]
