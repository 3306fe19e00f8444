"""Test that a denied lookup is not mistaken for a missing resource or an outage."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws import Forbidden, translate_aws_errors
from etcd_resize.errors import Refused
from tests.support.fakes.stack import FakeStack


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
        Refused, match=r"cannot take the last snapshot, .*: cannot look up the instance: Unauthorized"
    ):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_delete_is_refused_if_stack_lookup_is_denied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    monkeypatch.setattr(world.stacks, "describe", _raise_access_denied)
    with pytest.raises(Forbidden):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
