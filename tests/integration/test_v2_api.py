"""A member of etcd 3.6 joins a real cluster of one whose clients have used the v2 API."""

from __future__ import annotations

import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from etcd_resize.planning.v2_api import SKIP_CHECK
from tests.support.by_hand import Stack
from tests.support.etcd import Etcd, program, started_with, view, wait_healthy

pytestmark = pytest.mark.integration

SHORT_LOG = (("ETCD_SNAPSHOT_COUNT", "10"),)
"""After a restart, the log in memory begins at the last snapshot, so a new member receives a snapshot."""
Used = Callable[..., list[str]]


@pytest.fixture
def used(tmp_path: Path, addresses: list[str]) -> Iterator[Used]:
    """Start an etcd 3.5, write a v2 key, and restart it without the v2 API. Returns its client URLs."""
    identity = Identity("old", "old", addresses[0])

    def start(*settings: tuple[str, str]) -> Etcd:
        variables = started_with(MemberSpec(identity, "old", settings=settings), {"old": identity.peer_url})
        etcd = Etcd(program("3.5.36"), tmp_path / "old", variables)
        ending.callback(etcd.kill)
        wait_healthy([identity.client_url], 1)
        return etcd

    def use(form: bytes, settings: tuple[tuple[str, str], ...] = ()) -> list[str]:
        serving = start(("ETCD_ENABLE_V2", "true"), *settings)
        request = urllib.request.Request(f"{identity.client_url}/v2/keys/old", form, method="PUT")  # noqa: S310 - http
        urllib.request.urlopen(request, timeout=5).close()  # noqa: S310 - the same
        with closing(EtcdClient([identity.client_url])) as gateway:
            (member,) = gateway.view().voters
            assert gateway.serves_v2(member)
            for number in range(30):
                gateway.write(member, "key", str(number))
        serving.kill()
        start(*settings)
        return [identity.client_url]

    with ExitStack() as ending:
        yield use


@pytest.mark.parametrize(
    ("form", "settings", "variable", "message"),
    [
        (b"value=1", SHORT_LOG, "", f"old keys of the v2 API: if no client needs them, set {SKIP_CHECK} in"),
        (b"value=1", (), SKIP_CHECK, "the cluster's log still has requests of the v2 API"),
        (b"value=1&ttl=3600", SHORT_LOG, SKIP_CHECK, "the cluster's log still has requests of the v2 API"),
    ],
    ids=["old key", "request in the log", "key with a TTL"],
)
def test_a_learner_that_the_v2_api_ends_is_removed_and_never_promoted(
    form: bytes,
    settings: tuple[tuple[str, str], ...],
    variable: str,
    message: str,
    used: Used,
    tmp_path: Path,
    addresses: list[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With a TTL, the learner answers until the leader's next request to expire keys."""
    endpoints = used(form, settings)
    etcd = tmp_path / "etcd"
    etcd.write_text(f'#!/bin/sh\nexec env {variable} {program("3.6.17")} "$@"\n')
    etcd.chmod(0o755)
    monkeypatch.setattr(EtcdClient, "promote", lambda *_: pytest.fail("the learner is promoted"))
    stack = Stack(etcd, tmp_path, addresses[1:], ExistingEndpoints=endpoints[0])
    try:
        stack.set("Create", ClusterSize="1")
        with pytest.raises(Refused, match=message):
            stack.reach_list([stack.create(1)])
        after = view(endpoints)
        assert ([member.name for member in after.members], after.has_quorum) == (["old"], True)
    finally:
        stack.stop()
