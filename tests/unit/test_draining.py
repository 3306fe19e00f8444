"""A member sends its clients to the others before it is removed, unless that could cost the quorum."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.model.membership import Identity, Member
from etcd_resize.planning.rules import may_drain
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import FakeCluster, FakeGateway
from tests.support.fake_stack import DRAIN_SECONDS, Etcd, FakeStack


def grown(world: FakeStack, size: int) -> list[Etcd]:
    world.grown(size)
    return [*world.machines.values()]


def drained(machines: list[Etcd]) -> list[str]:
    return [machine.identity.name for machine in machines for _ in machine.drained_at]


@pytest.mark.parametrize(
    ("size", "down", "leaving", "may"),
    [(3, None, 1, True), (3, None, 0, False), (2, None, 1, False), (5, 4, 1, False), (5, 1, 1, False)],
    ids=["follower", "leader", "one of two", "another is down", "it is down"],
)
def test_only_a_follower_drains_whose_restart_the_quorum_survives(
    size: int, down: int | None, leaving: int, *, may: bool
) -> None:
    cluster = FakeCluster.bootstrapped(FakeClock(), [f"10.0.0.{number}" for number in range(size)])
    cluster.down = set() if down is None else {cluster.members[down].id}
    view = FakeGateway(cluster, cluster.members[0].client_urls).view()
    assert may_drain(view, view.members[leaving]) is may


@pytest.mark.parametrize("tls", ["on", "off"])
def test_members_drain_before_they_leave_but_not_the_last_but_one(tls: str) -> None:
    world = FakeStack(settings={"Tls": tls})
    machines = grown(world, 4)
    world.resize(1)
    assert (drained(machines), world.names()) == (["etcd-2", "etcd-3"], ["etcd-1"])


def test_instance_of_an_earlier_release_leaves_without_the_order() -> None:
    world = FakeStack()
    machines = grown(world, 5)
    machines[3].drains = False
    world.resize(3)
    assert (drained(machines), len(world.names())) == (["etcd-5"], 3)


def test_member_leaves_although_its_instance_refuses_the_order() -> None:
    @dataclass
    class Refusing(FakeStack):
        def order(self, identity: Identity, text: str) -> None:
            if text.startswith("DRAIN"):
                raise Retryable("refused: the certificate is not for this instance")
            super().order(identity, text)

    world = Refusing()
    world.grown(3)
    world.resize(2)
    assert world.names() == ["etcd-1", "etcd-2"]


def test_quorum_is_checked_again_after_the_drain() -> None:
    @dataclass
    class Hanging(FakeStack):
        def order(self, identity: Identity, text: str) -> None:
            super().order(identity, text)
            if text.startswith("DRAIN"):
                self.etcd.hidden.add(self.etcd.members[1].id)

    world = Hanging()
    machines = grown(world, 3)
    assert not world.deploy(2).ok
    assert (drained(machines), len(world.names())) == (["etcd-3"], 3)


def test_member_drains_once_if_etcd_refuses_its_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd refuses for five seconds after a member has connected, so a restart before each attempt would never end."""
    world = FakeStack()
    machines, remove = grown(world, 3), FakeGateway.remove

    def refusing(gateway: FakeGateway, member: Member) -> None:
        if world.clock.now < machines[2].drained_at[-1] + DRAIN_SECONDS + 5:
            raise Retryable("unhealthy cluster")
        remove(gateway, member)

    monkeypatch.setattr(FakeGateway, "remove", refusing)
    world.resize(2)
    assert (drained(machines), len(world.names())) == (["etcd-3"], 2)
