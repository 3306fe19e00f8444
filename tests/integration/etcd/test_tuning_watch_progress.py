"""Test that each etcd with the stack's settings sends the current revision to idle watches, as Kubernetes needs."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import pytest

from etcd_resize.etcd.client import create_client
from etcd_resize.etcd.tuning import build_settings_for_many_clients
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from tests.support.processes.etcd import (
    EtcdProcess,
    build_etcd_environment,
    require_etcd,
    wait_for_healthy_cluster,
)

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = [pytest.mark.long, pytest.mark.integration]


def test_each_etcd_reports_progress_within_seconds(addresses: list[str], tmp_path: Path) -> None:
    """The stack does not know the version of a distribution's etcd, which is 3.6 or older."""
    known = [(version, version) for version in ("3.4.23", *tools.SUPPORTED_ETCD_VERSIONS)]
    with ExitStack() as cleanup:
        watches = []
        for address, (version, configured_version) in zip(
            addresses, [*known, (tools.DEFAULT_ETCD_VERSION, "")], strict=False
        ):
            member = Identity("etcd", "m", address)
            spec = MemberSpec(member, "t", settings=build_settings_for_many_clients(configured_version, b""))
            etcd = EtcdProcess(
                require_etcd(version),
                tmp_path / address,
                build_etcd_environment(spec, {"m": member.peer_url}),
            )
            cleanup.callback(etcd.kill)
            wait_for_healthy_cluster([member.client_url], 1)
            connection = cleanup.enter_context(create_client(member.client_url, None, timeout=10))
            revision = connection.put("other", "key").header.revision
            requests = SimpleQueue[object]()
            cleanup.callback(requests.put, None)
            create = etcdrpc.WatchCreateRequest(key=b"idle", progress_notify=True)
            requests.put(etcdrpc.WatchRequest(create_request=create))
            watches.append(
                (etcdrpc.WatchStub(connection.channel).Watch(iter(requests.get, None), 60), revision)
            )
        for watch, revision in watches:
            created, progress = next(watch), next(watch)
            assert (created.created, progress.header.revision, [*progress.events]) == (True, revision, [])
