"""Real etcd survives large values in the memory of a small instance. Its log still covers a downtime of ten seconds."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from etcd3.exceptions import Etcd3Exception
from grpc import RpcError

from etcd_resize.etcd.client import client
from etcd_resize.etcd.tuning import CATCH_UP, log_settings
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from tests.support.etcd import Etcd, started_with, wait_healthy
from tests.support.memory import limited

pytestmark = [
    pytest.mark.ci,
    pytest.mark.integration,
    pytest.mark.timeout(120),
    pytest.mark.parametrize("each_etcd", tools.SUPPORTED, indirect=True),
]

SCALE = 4
"""The values and the memory are this much smaller than on a t4g.small. The settings of the log are real."""
MEMORY, HEAP = 1550 // SCALE, 1295 // SCALE
"""MiB that the system leaves to etcd, and what talk.sh sets as the limit of its heap."""
VALUE = os.urandom(500_000 // SCALE)
QUOTA = 3000 * len(VALUE)
"""Enough for the whole log that etcd keeps."""


class Cluster:
    """Members with the settings that the stack gives them. Clients write to the ``leader``."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str], size: int) -> None:
        actual = [Identity("etcd", f"m{number}", addresses[number]) for number in range(size)]
        settings = (
            *log_settings(tools.etcd_version(etcd), "t4g.small", b""),
            ("ETCD_QUOTA_BACKEND_BYTES", str(QUOTA)),
            ("GOMEMLIMIT", f"{HEAP}MiB"),
        )
        urls = {member.name: member.peer_url for member in actual}
        self.urls = [member.client_url for member in actual]
        self.members = [
            Etcd(etcd, folder, started_with(MemberSpec(member, "t", settings=settings), urls))
            for member in actual
        ]
        leader = wait_healthy(self.urls, size).leader
        assert leader
        self.leader = next(member for member in self.members if member.client_url in leader.client_urls)

    def write(self, most: int, value: bytes, clients: int) -> int:
        """Write at full speed until etcd refuses it. Return how often it succeeded."""

        def go_on(_: int) -> int:
            with ExitStack() as ending:
                writing = client(self.leader.client_url, None, timeout=20)
                ending.callback(writing.close)
                for number in range(most // clients):
                    try:
                        writing.put("key", value)
                    except (Etcd3Exception, RpcError):
                        return number
            return most // clients

        with ThreadPoolExecutor(clients) as threads:
            return sum(threads.map(go_on, range(clients)))


def test_etcd_survives_large_values_until_its_quota_is_full(
    each_etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    with limited(MEMORY) as processes:
        cluster = Cluster(each_etcd, tmp_path, addresses, 1)
        (member,) = cluster.members
        try:
            processes.write_text(str(member.process.pid))
            written = cluster.write(4000, VALUE, clients=4)
            assert member.running, f"killed after {written} writes"
            assert written > CATCH_UP
            member.kill()
            member.start()
            processes.write_text(str(member.process.pid))
            wait_healthy(cluster.urls, 1)
        finally:
            member.kill()


def test_a_member_that_was_down_for_ten_seconds_catches_up_from_the_log(
    each_etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    cluster = Cluster(each_etcd, tmp_path, addresses, 3)
    try:
        away = next(member for member in cluster.members if member != cluster.leader)
        away.kill()
        assert cluster.write(10 * 200, b"small", clients=20) == 10 * 200
        away.start()
        wait_healthy(cluster.urls, 3)
        assert "applied snapshot" not in (tmp_path / f"{away.name}.log").read_text()
    finally:
        for member in cluster.members:
            member.kill()
