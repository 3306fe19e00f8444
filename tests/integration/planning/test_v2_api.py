"""Test an etcd 3.6 member that joins a real single-member cluster whose clients have used the v2 API."""

from __future__ import annotations

import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from etcd_resize.planning.v2_api import SKIP_CHECK_SETTING
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from tests.support.processes.etcd import (
    EtcdProcess,
    build_etcd_environment,
    read_cluster_view,
    require_etcd,
    wait_for_healthy_cluster,
)
from tests.support.processes.process_stack import ProcessStack

pytestmark = pytest.mark.integration

SHORT_LOG_SETTINGS = (("ETCD_SNAPSHOT_COUNT", "10"),)
"""After a restart, the log in memory starts at the last snapshot, so a new member receives a snapshot."""
StartClusterWithV2Key = Callable[..., list[str]]


@pytest.fixture
def used(tmp_path: Path, addresses: list[str]) -> Iterator[StartClusterWithV2Key]:
    """Yield a function that starts etcd 3.5, writes a v2 key, and restarts etcd without the v2 API.

    The function returns the client URLs.
    """
    identity = Identity("old", "old", addresses[0])

    def start(*settings: tuple[str, str]) -> EtcdProcess:
        variables = build_etcd_environment(
            MemberSpec(identity, "old", settings=settings), {"old": identity.peer_url}
        )
        etcd = EtcdProcess(require_etcd(SUPPORTED_ETCD_VERSIONS[0]), tmp_path / "old", variables)
        cleanup.callback(etcd.kill)
        wait_for_healthy_cluster([identity.client_url], 1)
        return etcd

    def write_v2_key_and_restart(form: bytes, settings: tuple[tuple[str, str], ...] = ()) -> list[str]:
        serving = start(("ETCD_ENABLE_V2", "true"), *settings)
        request = urllib.request.Request(f"{identity.client_url}/v2/keys/old", form, method="PUT")  # noqa: S310 - http
        urllib.request.urlopen(request, timeout=5).close()  # noqa: S310 - the same
        with closing(EtcdClient([identity.client_url])) as gateway:
            (member,) = gateway.observe_cluster().voters
            assert gateway.is_serving_v2_api(member)
            for number in range(30):
                gateway.measure_write_latency(member, "key", str(number))
        serving.kill()
        start(*settings)
        return [identity.client_url]

    with ExitStack() as cleanup:
        yield write_v2_key_and_restart


@pytest.mark.long
@pytest.mark.parametrize(
    ("form", "settings", "variable", "message"),
    [
        (
            b"value=1",
            SHORT_LOG_SETTINGS,
            "",
            f"old keys of the v2 API: if no client needs them, set {SKIP_CHECK_SETTING} in",
        ),
        (b"value=1", (), SKIP_CHECK_SETTING, "the cluster's log still has requests of the v2 API"),
        (
            b"value=1&ttl=3600",
            SHORT_LOG_SETTINGS,
            SKIP_CHECK_SETTING,
            "the cluster's log still has requests of the v2 API",
        ),
    ],
    ids=["old key", "request in the log", "key with a TTL"],
)
def test_learner_that_crashes_on_v2_data_is_removed_and_never_promoted(
    form: bytes,
    settings: tuple[tuple[str, str], ...],
    variable: str,
    message: str,
    used: StartClusterWithV2Key,
    tmp_path: Path,
    addresses: list[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If the key has a TTL, the learner responds until the leader's next request to expire keys."""
    endpoints = used(form, settings)
    etcd = tmp_path / "etcd"
    etcd.write_text(f'#!/bin/sh\nexec env {variable} {require_etcd(SUPPORTED_ETCD_VERSIONS[1])} "$@"\n')
    etcd.chmod(0o755)
    monkeypatch.setattr(EtcdClient, "promote", lambda *_: pytest.fail("the learner is promoted"))
    stack = ProcessStack(etcd, tmp_path, addresses[1:], ExistingEndpoints=endpoints[0])
    try:
        stack.send_settings_event("Create", ClusterSize="1")
        with pytest.raises(Refused, match=message):
            stack.reconcile([stack.create_member(1)])
        after = read_cluster_view(endpoints)
        assert ([member.name for member in after.members], after.has_quorum) == (["old"], True)
    finally:
        stack.stop()
