"""With the settings of a new member, each etcd tells an idle watch the current revision, as Kubernetes needs it."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import pytest

from etcd_resize.etcd.client import client
from etcd_resize.etcd.tuning import client_settings
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from tests.support.etcd import Etcd, program, started_with, wait_healthy

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

pytestmark = [pytest.mark.integration, pytest.mark.ci]


def test_each_etcd_reports_progress_within_seconds(addresses: list[str], tmp_path: Path) -> None:
    """The stack does not know the version of a distribution's etcd, which is 3.6 or older."""
    known = [(version, version) for version in ("3.4.23", *tools.SUPPORTED)]
    with ExitStack() as ending:
        watches = []
        for address, (version, told) in zip(addresses, [*known, (tools.ETCD, "")], strict=False):
            member = Identity("etcd", "m", address)
            spec = MemberSpec(member, "t", settings=client_settings(told, b""))
            etcd = Etcd(program(version), tmp_path / address, started_with(spec, {"m": member.peer_url}))
            ending.callback(etcd.kill)
            wait_healthy([member.client_url], 1)
            connection = ending.enter_context(client(member.client_url, None, timeout=10))
            revision = connection.put("other", "key").header.revision
            requests = SimpleQueue[object]()
            ending.callback(requests.put, None)
            create = etcdrpc.WatchCreateRequest(key=b"idle", progress_notify=True)
            requests.put(etcdrpc.WatchRequest(create_request=create))
            watches.append(
                (etcdrpc.WatchStub(connection.channel).Watch(iter(requests.get, None), 60), revision)
            )
        for watch, revision in watches:
            created, progress = next(watch), next(watch)
            assert (created.created, progress.header.revision, [*progress.events]) == (True, revision, [])
