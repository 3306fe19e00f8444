"""Objects of the stored state are deleted in the middle of an update. The cluster stays as it is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Missing, Refused
from tests.support.fake_stack import FakeStack


@pytest.mark.parametrize(
    ("deleted", "rolls_back"),
    [("states", False), ("kept_settings", False), ("members", True), ("key_store", True)],
)
def test_an_update_whose_stored_state_is_deleted_adds_nobody(deleted: str, *, rolls_back: bool) -> None:
    """Without the state or the settings, its rollback waits until ``etcd-resize repair`` has brought them back."""
    world = FakeStack(settings={"Tls": "on"})
    world.resize(1)
    members = list(world.listed)
    world.set(ClusterSize="2")
    new = world.create(2, members)
    objects = getattr(world.bucket, deleted)
    before = dict(objects)
    for key in [key for key in objects if key != "etcd/pki/function"]:
        del objects[key]
    with pytest.raises(Missing, match="run etcd-resize repair"):
        world.send([*members, new], "grow")
    assert world.names() == ["etcd-1"]

    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    assert world.set(ClusterSize="1")["Digest"]
    if not rolls_back:
        with pytest.raises(Missing):
            world.send(members, "back")
        objects.update(before)
    world.send(members, "continued")
    assert world.names() == ["etcd-1"]


def test_a_rollback_needs_no_record_that_s3_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as that of a new member, which an update could not read either."""
    world = FakeStack()
    world.resize(1)
    members = list(world.listed)

    def refuse(*_: object) -> None:
        raise Refused("AccessDenied", remedy="")

    monkeypatch.setattr(world.bucket, "member", refuse)
    with pytest.raises(Refused, match="AccessDenied"):
        world.set(ClusterSize="2")
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    assert world.set(ClusterSize="1")["Digest"]
    world.send(members, "back")
    assert world.names() == ["etcd-1"]
