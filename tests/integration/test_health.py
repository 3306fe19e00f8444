"""The health report of a real cluster, before and after a member dies."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.model.membership import HEALTH_KEY, hex_id
from etcd_resize.stack import Stack
from etcd_resize.upkeep.health import examine
from tests.support.by_hand import outside_of
from tests.support.etcd import HandMade
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock

pytestmark = pytest.mark.integration


def test_a_report_of_three_one_of_which_dies(hand_made: Callable[[int], HandMade], etcd: Path) -> None:
    cluster = hand_made(3)
    services = outside_of(cluster, FakeClock())
    whole = examine(Stack(services, PREFIX))
    assert whole
    assert [member.healthy for member in whole.members] == [True] * 3
    assert [member.leads for member in whole.members].count(True) == 1
    for member in whole.members:
        assert member.member.health.read_seconds > 0
        assert member.write_seconds
        assert 0 < member.member.health.db_in_use <= member.member.health.db_size
        assert 0 <= member.lag < 10
    assert _keys(cluster.endpoints[0], etcd) == [HEALTH_KEY]
    follower = next(member.member.name for member in whole.members if not member.leads)
    cluster.named(follower).kill()
    less = examine(Stack(services, PREFIX))
    assert less
    assert [member.member.name for member in less.members if not member.healthy] == [follower]
    dead = next(member for member in less.members if member.member.name == follower)
    assert f"{dead.member.name} ({hex_id(dead.member.id)}): cannot be reached" in map(str, less.problems)


def _keys(endpoint: str, etcd: Path) -> list[str]:
    """All keys of the cluster, from etcdctl."""
    process = subprocess.run(
        [etcd.with_name("etcdctl"), "--endpoints", endpoint, "get", "", "--prefix", "--keys-only"],
        capture_output=True,
        text=True,
        check=True,
    )
    return process.stdout.split()
