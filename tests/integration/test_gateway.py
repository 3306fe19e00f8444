"""The contract of the etcd gateway. The same tests run on the fake and on each etcd, so the fake behaves like etcd."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import etcd3
import pytest
from etcd3 import etcdrpc

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client import EtcdClient as Contract
from etcd_resize.model.membership import UNKNOWN, ClusterView, Identity, Member, client_url, peer_url
from etcd_resize.model.specs import MemberSpec
from playground.host.waiting import wait_until
from tests.support.changes import added, pause, promoted, removed
from tests.support.etcd import VERSIONS, Etcd, HandMade, program, started_with
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import FakeCluster

pytestmark = pytest.mark.integration

CORRUPT = 2
"""The package etcd3 is too old to have this alarm."""
MANY_ENTRIES = 5100
"""A member that is this many entries behind takes no requests (etcd's ``maxGapBetweenApplyAndCommitIndex``)."""


class Fake:
    """A cluster ``m1``, ``m2`` … on ``FakeCluster``, and what the tests do to it."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses, self.clock = addresses, FakeClock()

    def cluster(self, size: int) -> Contract:
        """Start a healthy cluster, and return a gateway to it."""
        self.etcd = FakeCluster.bootstrapped(self.clock, self.addresses[:size])
        return self.etcd.connect([client_url(address) for address in self.addresses])

    def kill(self, name: str) -> None:
        """Stop one member."""
        self.etcd.down |= {member.id for member in self.etcd.members if member.name == name}

    def boot(self, name: str, address: str, view: ClusterView) -> None:
        """Start a new member that is in the cluster's list already."""
        del view
        self.etcd.boot(address, name)

    def alarm(self, member: Member) -> None:
        """Let a member raise the alarm NOSPACE."""
        self.etcd.alarms = (f"NOSPACE on {member.label}",)

    def settle(self) -> None:
        """Wait a moment."""
        self.clock.sleep(0.2)

    def stop(self) -> None:
        """There is no process to stop."""


class Real:
    """The same with real etcd processes."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.addresses, self._etcd, self._folder = addresses, etcd, folder
        self._newcomers: list[Etcd] = []

    def cluster(self, size: int) -> Contract:
        names = {f"m{number}": self.addresses[number - 1] for number in range(1, size + 1)}
        self.hand_made = HandMade(self._etcd, self._folder, names)
        self.hand_made.wait_healthy()
        self._gateway = EtcdClient([client_url(address) for address in self.addresses[:size]])
        return self._gateway

    def kill(self, name: str) -> None:
        self.hand_made.named(name).kill()

    def boot(self, name: str, address: str, view: ClusterView) -> None:
        initial = {member.name or name: member.peer_urls[0] for member in view.members}
        variables = started_with(MemberSpec(Identity("hand", name, address), "hand"), initial, "existing")
        self._newcomers.append(Etcd(self._etcd, self._folder, variables))

    def alarm(self, member: Member) -> None:
        host, _, port = member.client_urls[0].removeprefix("http://").partition(":")
        with etcd3.client(host=host, port=int(port)) as client:
            client.create_alarm(member_id=member.id)

    def settle(self) -> None:
        pause()

    def stop(self) -> None:
        self._gateway.close()
        self.hand_made.stop()
        for newcomer in self._newcomers:
            newcomer.kill()


World = Fake | Real


@pytest.fixture(params=["fake", *VERSIONS])
def world(request: pytest.FixtureRequest, tmp_path: Path, addresses: list[str]) -> Iterator[World]:
    if request.param == "fake":
        cluster: World = Fake(addresses)
    else:
        cluster = Real(program(request.param), tmp_path, addresses)
    yield cluster
    cluster.stop()


def look(gateway: Contract, name: str) -> Member:
    member = gateway.view().named(name)
    assert member, f"{name} is not listed"
    return member


def test_a_view_names_members_leader_quorum_and_version(world: World) -> None:
    view = world.cluster(3).view()
    assert sorted(member.name for member in view.voters) == ["m1", "m2", "m3"]
    assert all(member.health.serving for member in view.members)
    assert view.leader in view.voters
    assert view.has_quorum
    assert view.version.startswith("3.")
    assert view.alarms == ()


def test_a_learner_costs_a_cluster_of_one_nothing(world: World) -> None:
    gateway = world.cluster(1)
    gateway.view()
    gateway.add_learner(peer_url(world.addresses[1]))
    view = gateway.view()
    assert view.has_quorum
    (learner,) = view.learners
    assert (learner.name, learner.started, learner.health.serving) == ("", False, False)
    with pytest.raises(Retryable, match="in sync"):
        gateway.promote(learner)
    gateway.remove(learner)
    assert gateway.view().learners == ()


def test_only_one_learner_at_a_time_and_no_peer_url_twice(world: World) -> None:
    gateway = world.cluster(1)
    gateway.view()
    gateway.add_learner(peer_url(world.addresses[1]))
    world.settle()
    with pytest.raises(Retryable, match=r"too many learner members|unhealthy"):
        gateway.add_learner(peer_url(world.addresses[2]))
    with pytest.raises(Retryable, match=r"already exist|unhealthy"):
        gateway.add_learner(peer_url(world.addresses[1]))


def test_a_newcomer_starts_is_promoted_and_the_next_one_has_to_wait(world: World) -> None:
    gateway = world.cluster(1)
    gateway.view()
    gateway.add_learner(peer_url(world.addresses[1]))
    world.boot("m2", world.addresses[1], gateway.view())
    wait_until(lambda: look_quietly(gateway, "m2"), "m2 started")
    promoted(gateway, look(gateway, "m2"), world.settle)
    assert len(gateway.view().voters) == 2
    refusals = added(gateway, peer_url(world.addresses[2]), world.settle)
    assert refusals >= 5  # etcd waits until every voter has been connected for 5 s


def look_quietly(gateway: Contract, name: str) -> bool:
    try:
        member = gateway.view().named(name)
    except Retryable:
        return False
    return bool(member and member.health.serving)


def test_of_five_one_may_be_down_when_another_is_added(world: World) -> None:
    """Since 3.5.30 and 3.6.11, etcd only needs as many healthy members as a quorum of the new cluster has."""
    gateway = world.cluster(5)
    world.kill("m5")
    wait_until(lambda: not look(gateway, "m5").health.serving and gateway.view().has_quorum, "m5 down")
    added(gateway, peer_url(world.addresses[5]), world.settle)


def test_nobody_is_added_while_one_of_three_voters_is_down(world: World) -> None:
    gateway = world.cluster(3)
    world.kill("m3")
    wait_until(lambda: not look(gateway, "m3").health.serving and gateway.view().has_quorum, "m3 down")
    with pytest.raises(Retryable, match="unhealthy cluster"):
        gateway.add_learner(peer_url(world.addresses[4]))


def test_of_three_the_dead_one_may_be_removed_and_no_other(world: World) -> None:
    gateway = world.cluster(3)
    world.kill("m3")
    wait_until(lambda: not look(gateway, "m3").health.serving and gateway.view().has_quorum, "m3 down")
    wait_until(
        lambda: look(gateway, "m1").health.serving and look(gateway, "m2").health.serving, "an election"
    )
    with pytest.raises(Retryable, match="unhealthy cluster"):
        gateway.remove(look(gateway, "m2"))
    removed(gateway, look(gateway, "m3"), world.settle)
    assert sorted(member.name for member in gateway.view().members) == ["m1", "m2"]


def test_without_a_quorum_the_members_are_still_seen(world: World) -> None:
    gateway = world.cluster(3)
    world.kill("m2")
    world.kill("m3")
    wait_until(lambda: not gateway.view().has_quorum, "no quorum")
    view = gateway.view()
    assert len(view.members) == 3
    assert not any(member.health.serving for member in view.members)


def test_a_cluster_that_does_not_answer_is_not_there_yet(world: World) -> None:
    gateway = world.cluster(1)
    world.kill("m1")
    with pytest.raises(Retryable, match="no endpoint answers: http://127"):
        gateway.view()


def test_the_leadership_moves_and_only_the_leader_moves_it(world: World) -> None:
    gateway = world.cluster(3)
    view = gateway.view()
    assert view.leader
    target = next(member for member in view.voters if member != view.leader)
    gateway.move_leader(view.leader, target)
    moved = gateway.view().leader
    assert moved
    assert moved.id == target.id
    with pytest.raises(Retryable, match="not leader"):
        gateway.move_leader(view.leader, target)


def test_a_snapshot_comes_in_chunks(world: World) -> None:
    gateway = world.cluster(1)
    (member,) = gateway.view().voters
    assert gateway.revision(member) >= 1
    assert sum(map(len, gateway.snapshot(member))) > 0


def test_a_member_that_is_gone_cannot_be_removed_twice(world: World) -> None:
    gateway = world.cluster(3)
    view = gateway.view()
    gone = next(
        member for member in view.voters if member != view.leader
    )  # without the leader, there would be an election
    removed(gateway, gone, world.settle)
    with pytest.raises(Retryable, match="member not found"):
        gateway.remove(gone)


def test_a_new_member_at_the_address_of_one_that_has_left_is_asked(world: World) -> None:
    """As after the rollback of a shrink: the function in the VPC has just removed the member at that address."""
    gateway = world.cluster(3)
    member = next(voter for voter in gateway.view().voters if voter != gateway.view().leader)
    removed(gateway, member, world.settle)
    world.kill(member.name)
    added(gateway, member.peer_urls[0], world.settle)
    world.boot("again", urlsplit(member.peer_urls[0]).hostname or "", gateway.view())
    wait_until(lambda: look_quietly(gateway, "again"), "the new member is asked")


def test_a_defragmented_member_serves_again_and_a_dead_one_is_not_there(world: World) -> None:
    gateway = world.cluster(3)
    gateway.defragment(look(gateway, "m2"))
    assert look(gateway, "m2").health.serving
    world.kill("m2")
    with pytest.raises(Retryable, match=r"defragment m2 .* cannot be reached"):
        gateway.defragment(look(gateway, "m2"))


def test_under_nospace_members_come_and_go_and_writes_come_back_when_it_is_disarmed(world: World) -> None:
    """This also works when the member that raised the alarm has left."""
    gateway = world.cluster(3)
    full = next(voter for voter in gateway.view().voters if voter != gateway.view().leader)
    world.alarm(full)
    wait_until(lambda: gateway.view().alarms == (f"NOSPACE on {full.label}",), "the alarm")
    with pytest.raises(Refused, match="database space exceeded"):
        gateway.publish("key", "text")
    added(gateway, peer_url(world.addresses[3]), world.settle)
    world.boot("m4", world.addresses[3], gateway.view())
    wait_until(lambda: look_quietly(gateway, "m4"), "m4 started")
    promoted(gateway, look(gateway, "m4"), world.settle)
    assert sum(map(len, gateway.snapshot(look(gateway, "m4")))) > 0
    removed(gateway, full, world.settle)
    wait_until(lambda: gateway.view().has_quorum, "the others serve")
    assert gateway.view().raised("NOSPACE")
    gateway.disarm()
    wait_until(lambda: gateway.view().alarms == (), "the alarm is off")
    gateway.publish("key", "text")


# --- only real etcd ---


@pytest.fixture
def real(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Real]:
    world = Real(each_etcd, tmp_path, addresses)
    yield world
    world.stop()


def test_endpoints_of_two_clusters_are_refused(real: Real, each_etcd: Path, tmp_path: Path) -> None:
    real.cluster(1)
    other = HandMade(each_etcd, tmp_path / "other", {"x1": real.addresses[5]}, token="other")
    pair = EtcdClient([*real.hand_made.endpoints, *other.endpoints])
    try:
        other.wait_healthy()
        with pytest.raises(Refused, match="the endpoints belong to different clusters"):
            pair.view()
    finally:
        pair.close()
        other.stop()


@pytest.mark.ci
def test_new_members_serve_although_nobody_writes(real: Real) -> None:
    """A new member that gets its own name with the snapshot, as most do here, does not answer before the next entry.

    So the gateway must cause an entry.
    """
    gateway = real.cluster(1)
    gateway.view()
    with etcd3.client(host=real.addresses[0], port=2379) as client:
        put = client.kvstub.Put.future
        for writing in [put(etcdrpc.PutRequest(key=b"key", value=b"value")) for _ in range(MANY_ENTRIES)]:
            writing.result()
    for name, address in zip(("m2", "m3", "m4"), real.addresses[1:], strict=False):
        added(gateway, peer_url(address), real.settle)
        real.boot(name, address, gateway.view())
        wait_until(partial(look_quietly, gateway, name), f"{name} serves", patience=15)
        removed(gateway, look(gateway, name), real.settle)


def test_an_alarm_is_seen_with_the_name_of_its_member(real: Real) -> None:
    gateway = real.cluster(1)
    host, port = real.addresses[0], 2379
    with etcd3.client(host=host, port=port) as client:
        client.create_alarm(member_id=gateway.view().voters[0].id)
    (alarm,) = gateway.view().alarms
    assert alarm.startswith("NOSPACE on m1 (")


def test_damaged_data_of_which_etcd_cannot_tell_the_member_refuse_all_writes(real: Real) -> None:
    """If no majority of the members has equal hashes, the alarm has the member ID 0."""
    gateway = real.cluster(1)
    gateway.view()
    with etcd3.client(host=real.addresses[0], port=2379) as client:
        raised = etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.ACTIVATE, memberID=0, alarm=CORRUPT)
        client.maintenancestub.Alarm(raised)
    assert gateway.view().alarms == (f"CORRUPT on {UNKNOWN}",)
    with pytest.raises(Retryable, match="corrupt"):
        gateway.publish("key", "text")


def test_a_member_that_hangs_does_not_hold_the_look_at_the_others(real: Real) -> None:
    gateway = real.cluster(3)
    gateway.view()
    hung = real.hand_made.named("m2")
    hung.pause()
    try:
        wait_until(lambda: look(gateway, "m2").health.problem == "no answer in time", "m2 hangs")
        wait_until(lambda: gateway.view().has_quorum, "the others serve, after an election if m2 led")
    finally:
        hung.resume()


def test_members_that_were_not_given_are_found_through_those_that_were(real: Real) -> None:
    real.cluster(3)
    gateway = EtcdClient(real.hand_made.endpoints[:1])
    try:
        assert all(member.health.serving for member in gateway.view().members)
        real.kill("m1")
        wait_until(lambda: gateway.view().has_quorum, "the others are asked")
    finally:
        gateway.close()
