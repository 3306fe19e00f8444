"""Test both halves of the relay between the real etcdctl and real members that are slow or frozen."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.etcd.client.connection import create_client
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.etcd.proxy_operations import RelayCall
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.proxy.relay import KEEPALIVE_INTERVAL_SECONDS, relay_call
from etcd_resize_cli.etcdctl.advice import DEFRAGMENTATION_NOTE, LOGIN_NOTE
from etcd_resize_cli.etcdctl.arguments import EtcdctlArguments
from etcd_resize_cli.etcdctl.process import UNKNOWN_OUTCOME_MESSAGE, run_etcdctl
from etcd_resize_cli.etcdctl.relay import Relay
from playground.host.waiting import wait_until
from tests.support.processes.etcd import EtcdProcess, UnmanagedCluster, run_script

pytestmark = pytest.mark.integration

StartCluster = Callable[[int], UnmanagedCluster]

MANY_PINGS_SECONDS = 4.5 * KEEPALIVE_INTERVAL_SECONDS
"""etcd disconnects a client at the latest at its fourth ping, if they are too frequent."""


class RelayUser:
    """A user who runs etcdctl through the relay. The proxy function's half runs in this process."""

    def __init__(self, cluster: UnmanagedCluster, etcd: Path, capfd: pytest.CaptureFixture[str]) -> None:
        self.defragmented: list[str] = []
        """The members for which the proxy function has got a defragmentation."""
        self._urls = {member.name: member.client_url for member in cluster.members}
        self._program = str(etcd.with_name("etcdctl"))
        self._capfd = capfd

    def run(self, line: str) -> tuple[int, str]:
        """Return the exit status and the messages of a command."""
        relay = Relay(ProxyClient(self._invoke, time), self._urls, None)
        status = run_etcdctl(self._program, EtcdctlArguments(line.split()), relay)
        return status, self._capfd.readouterr().err

    def _invoke(self, event: Mapping[str, Any], _timeout: float) -> Mapping[str, Any]:
        request = RelayCall(**{"credentials": None, **event["told"]})
        if request.method.endswith("/Defragment"):
            self.defragmented += [name for name, url in self._urls.items() if url == request.url]
        return {"answer": to_dict(relay_call(request))}


@contextmanager
def prolong_defragmentation(member: EtcdProcess) -> Iterator[None]:
    """Keep a defragmentation of this member from ending during the block. It waits for a snapshot that nobody reads."""
    with create_client(member.client_url, None, [("grpc.http2.bdp_probe", 0)], timeout=20) as client:
        for number in range(8):
            client.put(f"/filler/{number}", "x" * 1_000_000)

        stream = client.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"")
        next(stream)
        try:
            yield
        finally:
            stream.cancel()


def wait_for_defragmentation(member: EtcdProcess, folder: Path) -> None:
    log = next(folder.rglob(f"{member.name}.log"))
    wait_until(lambda: "defragmenting" in log.read_text(), f"{member.name} is being defragmented")


def build_defragmentation(member: EtcdProcess) -> RelayCall:
    method = "/etcdserverpb.Maintenance/Defragment"
    return RelayCall(member.client_url, None, method, "", "", timeout_seconds=100, needs_quorum=False)


@pytest.mark.ci
@pytest.mark.parametrize("healthy_seconds", [0, pytest.param(MANY_PINGS_SECONDS, marks=pytest.mark.long)])
def test_call_to_a_member_that_freezes_ends_before_its_deadline(
    hand_made: StartCluster, tmp_path: Path, healthy_seconds: float
) -> None:
    (member,) = hand_made(1).members

    with ThreadPoolExecutor() as pool, prolong_defragmentation(member):
        call = pool.submit(relay_call, build_defragmentation(member))
        wait_for_defragmentation(member, tmp_path)
        assert wait([call], healthy_seconds).not_done

        member.pause()
        reply = call.result(timeout=3 * KEEPALIVE_INTERVAL_SECONDS)

    assert (reply.outcome, reply.code) == ("failed", "UNAVAILABLE")


@pytest.mark.long
def test_slow_defragmentation_outlasts_many_pings(
    each_etcd: Path, addresses: list[str], tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    cluster = UnmanagedCluster(each_etcd, tmp_path, {"m1": addresses[0]})
    request.addfinalizer(cluster.stop)
    cluster.wait_until_healthy()
    (member,) = cluster.members

    with ThreadPoolExecutor() as pool, prolong_defragmentation(member):
        call = pool.submit(relay_call, build_defragmentation(member))
        assert wait([call], MANY_PINGS_SECONDS).not_done, call.result()

    assert call.result().outcome == "answered"


@pytest.mark.ci
def test_defrag_pauses_no_second_member_after_a_timeout_even_if_it_is_run_again(
    hand_made: StartCluster, etcd: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = hand_made(3)
    user = RelayUser(cluster, etcd, capfd)

    with prolong_defragmentation(cluster.get_member("m2")):
        status, messages = user.run("defrag --command-timeout=4s")
        assert (status, user.defragmented) == (1, ["m1", "m2"])
        assert messages.endswith(f"{UNKNOWN_OUTCOME_MESSAGE}\n{DEFRAGMENTATION_NOTE}\n")

        user.defragmented.clear()
        with monkeypatch.context() as patch:
            patch.setattr("etcd_resize_cli.etcdctl.relay.HEALTH_READ_TIMEOUT_SECONDS", 1.0)
            status, messages = user.run("defrag --command-timeout=3s")
        assert status == 1
        assert set(user.defragmented) <= {"m2"}
        assert "a test read from m2 has failed" in messages

    cluster.wait_until_healthy()
    user.defragmented.clear()
    assert user.run("defrag --command-timeout=5m") == (0, "")
    assert user.defragmented == ["m1", "m2", "m3"]


def test_denial_names_the_flag_only_to_somebody_who_has_not_logged_in(
    hand_made: StartCluster, etcd: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster = hand_made(2)
    script = "etcdctl user add root:pw; etcdctl user add app:pw; etcdctl auth enable"
    run_script(script, etcd.parent, cluster.endpoints[0])
    user = RelayUser(cluster, etcd, capfd)

    for line in ("get a", "put a b", "user list", "defrag"):
        status, messages = user.run(line)
        assert status == 1
        assert messages.endswith(f"\n{LOGIN_NOTE}\n")

    _, messages = user.run("get a --user app:pw")
    assert messages.endswith("Error: etcdserver: permission denied\n")
    assert user.run("defrag --user root:pw") == (0, "")
