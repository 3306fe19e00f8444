"""Test that a learner is promoted only while it follows the leader, with real etcd behind the proxy function."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import etcd3
import pytest

from etcd_resize.errors import LearnerBehind, Retryable
from etcd_resize.etcd import client
from etcd_resize.model.credentials import User
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host.waiting import wait_until
from tests.support.fakes.services.in_process_proxy import create_proxy_client
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment, wait_for_healthy_cluster
from tests.support.processes.peer_relay import RELAYED_PEER_PORT, PeerRelay

pytestmark = pytest.mark.integration

ROOT = User("root", "secret")
INITIAL_WRITES = 100
"""With this many entries, a learner that misses a few still has the 90% that etcd requires."""
WRITER_COUNT = 8


class GrowingCluster:
    """A cluster of one voter and one learner, whose peer traffic passes through a relay."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str], cleanup: ExitStack) -> None:
        self._etcd, self._folder, self._cleanup = etcd, folder, cleanup
        self._peer_urls: dict[str, str] = {}
        voter, learner = Identity("hand", "m1", addresses[0]), Identity("hand", "m2", addresses[1])
        self.endpoints = [voter.client_url]
        self.relay = cleanup.enter_context(closing(PeerRelay(addresses[:2])))
        self._start_member(voter, "new")
        wait_for_healthy_cluster(self.endpoints, 1)
        self.application = cleanup.enter_context(client.create_client(voter.client_url, None, timeout=30))
        for _ in range(INITIAL_WRITES):
            self.application.put("key", "value")
        self.gateway = create_proxy_client().connect(self.endpoints, None, ROOT)
        self.gateway.add_learner(learner.peer_url)
        self._start_member(learner, "existing")
        wait_until(lambda: self.gateway.view().learners[0].health.serving, "the learner serves")
        (self.learner,) = self.gateway.view().learners

    def _start_member(self, member: Identity, state: str) -> None:
        self._peer_urls[member.name] = member.peer_url
        environment = build_etcd_environment(MemberSpec(member, "hand"), self._peer_urls, state)
        environment["ETCD_LISTEN_PEER_URLS"] = f"http://{member.address}:{RELAYED_PEER_PORT}"
        self._cleanup.callback(EtcdProcess(self._etcd, self._folder, environment).kill)

    def try_promotion(self) -> bool:
        """Attempt the promotion, and return whether the learner is a voter now."""
        with suppress(Retryable):
            self.gateway.promote(self.learner)
        return not self.gateway.view().learners


@pytest.fixture
def cluster(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[GrowingCluster]:
    with ExitStack() as cleanup:
        yield GrowingCluster(each_etcd, tmp_path, addresses, cleanup)


@contextmanager
def write_continuously(application: etcd3.Etcd3Client) -> Iterator[None]:
    """Write from several threads without a pause, and raise the error of any write that has failed."""
    stopped = threading.Event()

    def write() -> None:
        while not stopped.is_set():
            application.put("key", "x" * 1000)

    with ThreadPoolExecutor(WRITER_COUNT) as pool:
        writers = [pool.submit(write) for _ in range(WRITER_COUNT)]
        try:
            yield
        finally:
            stopped.set()
    for writer in writers:
        writer.result()


@pytest.mark.parametrize(
    "condition",
    ["idle", *(pytest.param(name, marks=pytest.mark.long) for name in ("nospace", "authentication"))],
)
def test_learner_is_not_promoted_while_it_is_cut_off(cluster: GrowingCluster, condition: str) -> None:
    if condition == "nospace":
        cluster.application.create_alarm(member_id=cluster.gateway.view().voters[0].id)
    if condition == "authentication":
        cluster.gateway.auth(
            ("UserAdd", {"name": ROOT.name, "password": ROOT.password}),
            ("UserGrantRole", {"user": ROOT.name, "role": "root"}),
            ("AuthEnable", {}),
        )
    with closing(client.EtcdClient(cluster.endpoints, user=ROOT)) as etcd:

        def is_in_sync() -> bool:
            states = [member.health for member in etcd.observe_cluster().members]
            return all(state.serving and state.raft_index == states[0].raft_index for state in states)

        wait_until(is_in_sync, "the learner has the leader's index")
        cluster.relay.connected.clear()
        with pytest.raises(LearnerBehind, match="has received no new entry"):
            etcd.promote(cluster.learner)
        assert not cluster.try_promotion()
        cluster.relay.connected.set()
        wait_until(cluster.try_promotion, "the learner is promoted")
        view = etcd.observe_cluster()
        assert bool(view.alarms) == (condition == "nospace")
        assert etcd.read_revision(cluster.learner) == INITIAL_WRITES + 1, "the check has written a key"


def test_entry_of_an_earlier_attempt_does_not_prove_the_link(cluster: GrowingCluster) -> None:
    cluster.relay.connected.clear()
    assert not cluster.try_promotion()
    cluster.relay.connected.set()
    wait_until(
        lambda: len({member.health.raft_index for member in cluster.gateway.view().members}) == 1,
        "the learner has the leader's index",
    )
    cluster.relay.connected.clear()
    assert not cluster.try_promotion()
    cluster.application.put("key", "the cluster still has a quorum")


@pytest.mark.long
def test_learner_that_always_lags_is_promoted_under_heavy_writes(
    cluster: GrowingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Delay each entry for longer than an attempt waits, so that the learner never reaches a moving target."""
    monkeypatch.setattr("etcd_resize.etcd.client.membership.CATCH_UP_TIMEOUT_SECONDS", 0.05)
    cluster.relay.delay_seconds = 0.3
    with write_continuously(cluster.application):
        wait_until(cluster.try_promotion, "the learner is promoted", timeout=90)
