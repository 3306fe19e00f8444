"""A missing permission is neither an absence nor an outage: what the function may not look up can be there."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import Forbidden, calling
from etcd_resize.errors import Refused
from tests.support.fake_stack import FakeStack


def _denied(*_: object) -> None:
    error = {"Code": "UnauthorizedOperation", "Message": "no permissions boundary allows it"}
    with calling("look up the instance"):
        raise ClientError({"Error": error}, "Describe")


def test_a_stack_is_not_deleted_without_a_snapshot_if_instances_may_be_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The permissions boundary of docs/security.md once lacked ec2:DescribeInstanceStatus."""
    world = FakeStack()
    members = world.grown(3)
    world.etcd.down.update(member.id for member in world.etcd.members)
    monkeypatch.setattr(world.instances, "condition", _denied)
    with pytest.raises(
        Refused, match=r"cannot take the last snapshot, .*: cannot look up the instance: Unauthorized"
    ):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_a_cluster_is_not_deleted_if_the_stack_may_have_another_template(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.grown(3)
    monkeypatch.setattr(world.stacks, "deployed", _denied)
    with pytest.raises(Forbidden):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
