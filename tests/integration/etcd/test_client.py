"""Test the contract of the etcd client.

The same tests run against the fake and against each etcd version, so that the fake behaves like etcd.
"""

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
from etcd_resize.etcd.client.connection import Connection
from etcd_resize.etcd.client.session import LEARNER_PROBE_TIMEOUT_SECONDS, LOADING_PROBE_TIMEOUT_SECONDS
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import UNKNOWN_MEMBER_LABEL, Alarm, ClusterView, Member, format_hex_id
from etcd_resize.model.specs import MemberSpec
from etcd_resize.model.urls import build_client_url, build_peer_url
from playground.host.waiting import wait_until
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeCluster
from tests.support.processes.etcd import (
    ETCD_VERSION_PARAMS,
    EtcdProcess,
    UnmanagedCluster,
    build_etcd_environment,
    require_etcd,
)
from tests.support.processes.membership_changes import (
    add_learner_with_retries,
    promote_with_retries,
    remove_with_retries,
    sleep_between_attempts,
)

pytestmark = pytest.mark.integration

CORRUPT_ALARM = 2
"""The number of the alarm CORRUPT, which the package etcd3 is too old to define."""
LARGE_BACKLOG_ENTRIES = 5100
"""A member that is this many entries behind accepts no requests (etcd's ``maxGapBetweenApplyAndCommitIndex``)."""


class FakeBackend:
    """A fake cluster with the members ``m1``, ``m2`` and so on, and the actions that the tests perform on it."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses, self.clock = addresses, FakeClock()

    def start_cluster(self, size: int) -> EtcdClient:
        """Start a healthy cluster, and return a client for it."""
        self.etcd = FakeCluster.bootstrap(self.clock, self.addresses[:size])
        return self.etcd.connect([build_client_url(address) for address in self.addresses])

    def kill(self, name: str) -> None:
        """Stop one member."""
        self.etcd.down |= {member.id for member in self.etcd.members if member.name == name}

    def restart(self, name: str) -> None:
        """Start a member that was stopped."""
        (member_id,) = (member.id for member in self.etcd.members if member.name == name)
        self.etcd.down.remove(member_id)
        self.etcd.unready.add(member_id)

    def start_member(self, name: str, address: str, view: ClusterView) -> None:
        """Start a new member that has already been added to the cluster."""
        del view
        self.etcd.start_member(address, name)

    def raise_nospace_alarm(self, member: Member) -> None:
        """Raise the alarm NOSPACE for a member."""
        self.etcd.alarms = (f"NOSPACE on {member.label}",)

    def wait_briefly(self) -> None:
        """Advance the fake clock by a moment."""
        self.clock.sleep(0.2)

    def stop(self) -> None:
        """Do nothing, because the fake has no processes."""


class RealBackend:
    """A cluster of real etcd processes, with the same actions as ``FakeBackend``."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.addresses, self._etcd, self._folder = addresses, etcd, folder
        self._new_members: list[EtcdProcess] = []

    def start_cluster(self, size: int) -> EtcdClient:
        names = {f"m{number}": self.addresses[number - 1] for number in range(1, size + 1)}
        self.hand_made = UnmanagedCluster(self._etcd, self._folder, names)
        self.hand_made.wait_until_healthy()
        self._gateway = EtcdClient([build_client_url(address) for address in self.addresses[:size]])
        return self._gateway

    def kill(self, name: str) -> None:
        added = (member for member in reversed(self._new_members) if member.name == name)
        (next(added, None) or self.hand_made.get_member(name)).kill()

    def restart(self, name: str) -> None:
        self.hand_made.get_member(name).start()

    def start_member(self, name: str, address: str, view: ClusterView) -> None:
        initial = {member.name or name: member.peer_urls[0] for member in view.members}
        variables = build_etcd_environment(
            MemberSpec(Identity("hand", name, address), "hand"), initial, "existing"
        )
        self._new_members.append(EtcdProcess(self._etcd, self._folder, variables))

    def raise_nospace_alarm(self, member: Member) -> None:
        host, _, port = member.client_urls[0].removeprefix("http://").partition(":")
        with etcd3.client(host=host, port=int(port)) as client:
            client.create_alarm(member_id=member.id)

    def wait_briefly(self) -> None:
        sleep_between_attempts()

    def stop(self) -> None:
        self._gateway.close()
        self.hand_made.stop()
        for newcomer in self._new_members:
            newcomer.kill()


Backend = FakeBackend | RealBackend


@pytest.fixture(params=["fake", *ETCD_VERSION_PARAMS])
def world(request: pytest.FixtureRequest, tmp_path: Path, addresses: list[str]) -> Iterator[Backend]:
    if request.param == "fake":
        cluster: Backend = FakeBackend(addresses)
    else:
        cluster = RealBackend(require_etcd(request.param), tmp_path, addresses)
    yield cluster
    cluster.stop()


def get_member(gateway: EtcdClient, name: str) -> Member:
    member = gateway.observe_cluster().find_member_by_name(name)
    assert member, f"{name} is not listed"
    return member


def test_view_reports_members_leader_quorum_and_version(world: Backend) -> None:
    view = world.start_cluster(3).observe_cluster()
    assert sorted(member.name for member in view.voters) == ["m1", "m2", "m3"]
    assert all(member.health.serving for member in view.members)
    assert view.leader in view.voters
    assert view.has_quorum
    assert view.version.startswith("3.")
    assert view.alarms == ()


def test_unstarted_learner_does_not_affect_the_quorum_of_a_single_member(world: Backend) -> None:
    gateway = world.start_cluster(1)
    gateway.observe_cluster()
    gateway.add_learner(build_peer_url(world.addresses[1]))
    view = gateway.observe_cluster()
    assert view.has_quorum
    (learner,) = view.learners
    assert (learner.name, learner.started, learner.health.serving) == ("", False, False)
    with pytest.raises(Retryable, match=r"in sync|has not published a client URL"):
        gateway.promote(learner)
    gateway.remove(learner)
    assert gateway.observe_cluster().learners == ()


def test_second_learner_and_duplicate_peer_url_are_refused(world: Backend) -> None:
    gateway = world.start_cluster(1)
    gateway.observe_cluster()
    gateway.add_learner(build_peer_url(world.addresses[1]))
    world.wait_briefly()
    with pytest.raises(Retryable, match=r"too many learner members|unhealthy"):
        gateway.add_learner(build_peer_url(world.addresses[2]))
    with pytest.raises(Retryable, match=r"already exist|unhealthy"):
        gateway.add_learner(build_peer_url(world.addresses[1]))


@pytest.mark.long
def test_next_member_must_wait_after_a_promotion(world: Backend) -> None:
    gateway = world.start_cluster(1)
    gateway.observe_cluster()
    gateway.add_learner(build_peer_url(world.addresses[1]))
    world.start_member("m2", world.addresses[1], gateway.observe_cluster())
    wait_until(lambda: is_serving(gateway, "m2"), "m2 started")
    promote_with_retries(gateway, get_member(gateway, "m2"), world.wait_briefly)
    assert len(gateway.observe_cluster().voters) == 2
    refusals = add_learner_with_retries(gateway, build_peer_url(world.addresses[2]), world.wait_briefly)
    assert refusals >= 5  # etcd waits until every voter has been connected for 5 seconds.


def is_serving(gateway: EtcdClient, name: str) -> bool:
    try:
        member = gateway.observe_cluster().find_member_by_name(name)
    except Retryable:
        return False
    return bool(member and member.health.serving)


@pytest.mark.long
def test_member_can_be_added_while_one_of_five_voters_is_down(world: Backend) -> None:
    """Since 3.5.30 and 3.6.11, etcd only needs as many healthy members as a quorum of the new cluster has."""
    gateway = world.start_cluster(5)
    world.kill("m5")
    wait_until(
        lambda: not get_member(gateway, "m5").health.serving and gateway.observe_cluster().has_quorum,
        "m5 down",
    )
    add_learner_with_retries(gateway, build_peer_url(world.addresses[5]), world.wait_briefly)


def test_member_cannot_be_added_while_one_of_three_voters_is_down(world: Backend) -> None:
    gateway = world.start_cluster(3)
    world.kill("m3")
    wait_until(
        lambda: not get_member(gateway, "m3").health.serving and gateway.observe_cluster().has_quorum,
        "m3 down",
    )
    with pytest.raises(Retryable, match="unhealthy cluster"):
        gateway.add_learner(build_peer_url(world.addresses[4]))


def test_only_the_dead_one_of_three_members_can_be_removed(world: Backend) -> None:
    gateway = world.start_cluster(3)
    world.kill("m3")
    wait_until(
        lambda: not get_member(gateway, "m3").health.serving and gateway.observe_cluster().has_quorum,
        "m3 down",
    )
    wait_until(
        lambda: get_member(gateway, "m1").health.serving and get_member(gateway, "m2").health.serving,
        "an election",
    )
    with pytest.raises(Retryable, match="unhealthy cluster") as refusal:
        gateway.remove(get_member(gateway, "m2"))
    assert not refusal.value.may_have_disrupted
    remove_with_retries(gateway, get_member(gateway, "m3"), world.wait_briefly)
    assert sorted(member.name for member in gateway.observe_cluster().members) == ["m1", "m2"]


def test_members_are_listed_without_a_quorum(world: Backend) -> None:
    gateway = world.start_cluster(3)
    world.kill("m2")
    world.kill("m3")
    wait_until(lambda: not gateway.observe_cluster().has_quorum, "no quorum")
    view = gateway.observe_cluster()
    assert len(view.members) == 3
    assert not any(member.health.serving for member in view.members)


@pytest.mark.ci
def test_restarted_member_is_silent_until_it_has_had_a_quorum(world: Backend) -> None:
    """Its client port does not even serve the metrics, although the member is connected to a peer."""
    gateway = world.start_cluster(4)
    url = build_client_url(world.addresses[1])
    for name in ("m2", "m3", "m4"):
        world.kill(name)
    world.restart("m2")
    first_url = build_client_url(world.addresses[0])
    member_id = format_hex_id(get_member(gateway, "m2").id)
    wait_until(
        lambda: member_id in gateway.fetch_metrics([first_url])[first_url].connected_peers, "m2 has started"
    )
    assert not get_member(gateway, "m2").health.reachable
    assert not gateway.fetch_metrics([url])
    world.restart("m3")
    wait_until(lambda: is_serving(gateway, "m2"), "m2 serves")
    world.kill("m3")
    assert get_member(gateway, "m2").health.reachable
    assert gateway.fetch_metrics([url])


def test_unreachable_cluster_raises_a_retryable_error(world: Backend) -> None:
    gateway = world.start_cluster(1)
    world.kill("m1")
    with pytest.raises(Retryable, match="no endpoint answers: http://127"):
        gateway.observe_cluster()


def test_only_the_leader_can_transfer_the_leadership(world: Backend) -> None:
    gateway = world.start_cluster(3)
    view = gateway.observe_cluster()
    assert view.leader
    target = next(member for member in view.voters if member != view.leader)
    gateway.move_leader(view.leader, target)
    moved = gateway.observe_cluster().leader
    assert moved
    assert moved.id == target.id
    with pytest.raises(Retryable, match="not leader"):
        gateway.move_leader(view.leader, target)


def test_snapshot_is_streamed_in_chunks(world: Backend) -> None:
    gateway = world.start_cluster(1)
    (member,) = gateway.observe_cluster().voters
    assert gateway.read_revision(member) >= 1
    assert sum(map(len, gateway.stream_snapshot(member))) > 0


@pytest.mark.long
def test_member_cannot_be_removed_twice(world: Backend) -> None:
    gateway = world.start_cluster(3)
    view = gateway.observe_cluster()
    # Removing the leader would cause an election.
    gone = next(member for member in view.voters if member != view.leader)
    remove_with_retries(gateway, gone, world.wait_briefly)
    with pytest.raises(Retryable, match="member not found"):
        gateway.remove(gone)


@pytest.mark.long
def test_new_member_at_the_address_of_a_removed_member_is_probed(world: Backend) -> None:
    """This happens when a shrink is rolled back: the proxy function has just removed the member at that address."""
    gateway = world.start_cluster(3)
    member = next(
        voter for voter in gateway.observe_cluster().voters if voter != gateway.observe_cluster().leader
    )
    remove_with_retries(gateway, member, world.wait_briefly)
    world.kill(member.name)
    add_learner_with_retries(gateway, member.peer_urls[0], world.wait_briefly)
    world.start_member("again", urlsplit(member.peer_urls[0]).hostname or "", gateway.observe_cluster())
    wait_until(lambda: is_serving(gateway, "again"), "the new member is asked")


def test_defragment_works_on_a_live_member_and_is_retryable_on_a_dead_one(world: Backend) -> None:
    gateway = world.start_cluster(3)
    gateway.defragment(get_member(gateway, "m2"))
    assert get_member(gateway, "m2").health.serving
    world.kill("m2")
    with pytest.raises(Retryable, match=r"defragment m2 .* cannot be reached"):
        gateway.defragment(get_member(gateway, "m2"))


@pytest.mark.long
def test_nospace_alarm_allows_membership_changes_and_blocks_writes_until_disarmed(world: Backend) -> None:
    """Disarming also works after the member that raised the alarm has been removed."""
    gateway = world.start_cluster(3)
    full = next(
        voter for voter in gateway.observe_cluster().voters if voter != gateway.observe_cluster().leader
    )
    world.raise_nospace_alarm(full)
    wait_until(
        lambda: gateway.observe_cluster().alarms == (Alarm("NOSPACE", full.id, full.label),), "the alarm"
    )
    with pytest.raises(Refused, match="database space exceeded"):
        gateway.measure_write_latency(full, "key", "text")
    add_learner_with_retries(gateway, build_peer_url(world.addresses[3]), world.wait_briefly)
    world.start_member("m4", world.addresses[3], gateway.observe_cluster())
    wait_until(lambda: is_serving(gateway, "m4"), "m4 started")
    promote_with_retries(gateway, get_member(gateway, "m4"), world.wait_briefly)
    assert sum(map(len, gateway.stream_snapshot(get_member(gateway, "m4")))) > 0
    remove_with_retries(gateway, full, world.wait_briefly)
    wait_until(lambda: gateway.observe_cluster().has_quorum, "the others serve")
    assert gateway.observe_cluster().find_alarms("NOSPACE")
    gateway.disarm()
    wait_until(lambda: gateway.observe_cluster().alarms == (), "the alarm is off")
    gateway.measure_write_latency(get_member(gateway, "m4"), "key", "text")


# --- Tests that need real etcd ---


@pytest.fixture
def real(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[RealBackend]:
    world = RealBackend(each_etcd, tmp_path, addresses)
    yield world
    world.stop()


def test_endpoints_of_two_clusters_are_refused(real: RealBackend, each_etcd: Path, tmp_path: Path) -> None:
    real.start_cluster(1)
    other = UnmanagedCluster(each_etcd, tmp_path / "other", {"x1": real.addresses[5]}, token="other")
    pair = EtcdClient([*real.hand_made.endpoints, *other.endpoints])
    try:
        other.wait_until_healthy()
        with pytest.raises(Refused, match="the endpoints belong to different clusters"):
            pair.observe_cluster()
    finally:
        pair.close()
        other.stop()


@pytest.mark.long
def test_new_members_serve_in_an_idle_cluster(real: RealBackend) -> None:
    """The client must cause a new log entry, or a new member may never respond.

    A new member that receives its own name with the snapshot, as most do here, does not respond before the next
    entry.
    """
    gateway = real.start_cluster(1)
    gateway.observe_cluster()
    with etcd3.client(host=real.addresses[0], port=2379) as client:
        put = client.kvstub.Put.future
        for writing in [
            put(etcdrpc.PutRequest(key=b"key", value=b"value")) for _ in range(LARGE_BACKLOG_ENTRIES)
        ]:
            writing.result()
    for name, address in zip(("m2", "m3", "m4"), real.addresses[1:], strict=False):
        add_learner_with_retries(gateway, build_peer_url(address), real.wait_briefly)
        real.start_member(name, address, gateway.observe_cluster())
        wait_until(partial(is_serving, gateway, name), f"{name} serves", timeout=15)
        remove_with_retries(gateway, get_member(gateway, name), real.wait_briefly)


def test_learner_gets_long_requests_only_until_it_has_responded(
    real: RealBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request that outlasts a restart of etcd would hide a crash during the learner's probation."""
    gateway, timeouts, read_status = real.start_cluster(1), list[float](), Connection.read_status

    def record_timeout(
        connection: Connection, timeout: float = 1.0, *, may_be_starting: bool = False
    ) -> object:
        timeouts.extend([timeout] if may_be_starting else [])
        return read_status(connection, timeout, may_be_starting=may_be_starting)

    monkeypatch.setattr(Connection, "read_status", record_timeout)
    gateway.observe_cluster()
    add_learner_with_retries(gateway, build_peer_url(real.addresses[1]), real.wait_briefly)
    real.start_member("m2", real.addresses[1], gateway.observe_cluster())
    wait_until(partial(is_serving, gateway, "m2"), "m2 serves", timeout=15)
    assert set(timeouts) == {LOADING_PROBE_TIMEOUT_SECONDS}
    real.kill("m2")
    assert not is_serving(gateway, "m2")
    assert timeouts[-1] == LEARNER_PROBE_TIMEOUT_SECONDS


def test_alarm_is_reported_with_the_name_of_its_member(real: RealBackend) -> None:
    gateway = real.start_cluster(1)
    host, port = real.addresses[0], 2379
    with etcd3.client(host=host, port=port) as client:
        client.create_alarm(member_id=gateway.observe_cluster().voters[0].id)
    (alarm,) = gateway.observe_cluster().alarms
    assert str(alarm).startswith("NOSPACE on m1 (")


def test_corruption_alarm_for_an_unknown_member_blocks_all_writes(real: RealBackend) -> None:
    """If no majority of the members has equal hashes, the alarm has the member ID 0."""
    gateway = real.start_cluster(1)
    gateway.observe_cluster()
    with etcd3.client(host=real.addresses[0], port=2379) as client:
        raised = etcdrpc.AlarmRequest(action=etcdrpc.AlarmRequest.ACTIVATE, memberID=0, alarm=CORRUPT_ALARM)
        client.maintenancestub.Alarm(raised)
    assert gateway.observe_cluster().alarms == (Alarm("CORRUPT", 0, UNKNOWN_MEMBER_LABEL),)
    with pytest.raises(Retryable, match="corrupt"):
        gateway.delete_key("key")


def test_hanging_member_does_not_block_the_view_of_the_others(real: RealBackend) -> None:
    gateway = real.start_cluster(3)
    gateway.observe_cluster()
    hung = real.hand_made.get_member("m2")
    hung.pause()
    try:
        wait_until(lambda: get_member(gateway, "m2").health.problem == "no answer in time", "m2 hangs")
        wait_until(
            lambda: gateway.observe_cluster().has_quorum, "the others serve, after an election if m2 led"
        )
    finally:
        hung.resume()


def test_other_members_are_discovered_through_one_endpoint(real: RealBackend) -> None:
    real.start_cluster(3)
    gateway = EtcdClient(real.hand_made.endpoints[:1])
    try:
        assert all(member.health.serving for member in gateway.observe_cluster().members)
        real.kill("m1")
        wait_until(lambda: gateway.observe_cluster().has_quorum, "the others are asked")
    finally:
        gateway.close()
