"""Test the reason that a failed growth gives."""

from __future__ import annotations

from tests.support.fakes.stacks.stack import FakeStack


def test_growth_still_reaches_the_new_voters_after_the_first_member_has_died() -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.call_after_change("promote etcd-3", lambda: world.kill(1))
    deployment = world.deploy(3)
    assert not deployment.ok
    assert world.etcd.has_quorum
    assert "(Replace1)" in deployment.reason
    assert "is not healthy" in deployment.reason
