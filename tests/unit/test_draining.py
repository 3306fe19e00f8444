"""A member sends its clients to the others before it is removed or pauses long, unless that could cost the quorum."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from etcd_resize.errors import GaveUp, Refused, Retryable
from etcd_resize.model.membership import Identity, Member
from etcd_resize.planning.rules import may_drain
from etcd_resize.upkeep.maintenance import maintain
from tests.support.events import PREFIX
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


def large(size: int = 3, in_use: int = 3 * 10**8, **settings: str) -> tuple[FakeStack, list[Etcd]]:
    """A cluster whose databases are mostly free. etcd-1 leads."""
    world = FakeStack(settings=settings)
    machines = grown(world, size)
    world.etcd.versions = {member.id: "3.6.17" for member in world.etcd.members}
    world.etcd.sizes = {member.id: (10**9, in_use) for member in world.etcd.members}
    world.etcd.history.clear()
    return world, machines


def defragment(world: FakeStack, action: str = "defragment") -> None:
    maintain(world.stack(), {"action": action}, 800.0)


@pytest.mark.parametrize("action", ["defragment", "tidy"])
@pytest.mark.parametrize("tls", ["on", "off"])
def test_large_member_has_no_clients_and_does_not_lead_when_it_is_defragmented(
    action: str, tls: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, machines = large(Tls=tls)
    seen = []

    def defragmenting(gateway: FakeGateway, member: Member) -> None:
        view = gateway.view()
        assert may_drain(view, member)  # all are healthy, and another one leads
        seen.append((member.name, drained(machines)))

    monkeypatch.setattr(FakeGateway, "defragment", defragmenting)
    defragment(world, action)
    assert seen == [
        ("etcd-2", ["etcd-2"]),
        ("etcd-3", ["etcd-2", "etcd-3"]),
        ("etcd-1", ["etcd-1", "etcd-2", "etcd-3"]),
    ]
    assert world.bucket.restarts(PREFIX) == 0


@pytest.mark.parametrize(("size", "in_use"), [(3, 10**8), (2, 3 * 10**8), (1, 3 * 10**8)])
def test_nobody_restarts_for_a_small_database_or_in_a_small_cluster(size: int, in_use: int) -> None:
    world, machines = large(size, in_use)
    defragment(world)
    assert drained(machines) == []
    assert sorted(world.etcd.history) == [f"defragment etcd-{number + 1}" for number in range(size)]


def test_instance_of_an_earlier_release_is_defragmented_without_the_order() -> None:
    world, machines = large()
    machines[0].drains = False
    defragment(world)
    assert drained(machines) == ["etcd-2", "etcd-3"]
    assert world.etcd.history == [f"defragment etcd-{number}" for number in (2, 3, 1)]


def test_nobody_restarts_for_a_defragmentation_during_a_resize() -> None:
    world, machines = large()
    state, version = world.bucket.states[PREFIX]
    world.bucket.states[PREFIX] = replace(state, settled=False), version
    defragment(world)
    assert (drained(machines), len(world.etcd.history)) == ([], 3)


def test_nobody_restarts_while_another_function_restarts_members() -> None:
    world, machines = large()
    with world.stack().restarting(100), pytest.raises(Refused, match=r"another command .* 2 minutes"):
        defragment(world)
    assert (drained(machines), world.etcd.history) == ([], [])


@pytest.mark.parametrize("action", ["defragment", "tidy"])
def test_member_that_does_not_come_back_ends_the_defragmentation(
    action: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, machines = large()
    monkeypatch.setattr("tests.support.fake_stack.DRAIN_SECONDS", float("inf"))
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy.* 300 s"):
        defragment(world, action)
    assert (drained(machines), world.etcd.history, world.bucket.restarts(PREFIX)) == (["etcd-2"], [], 0)
