"""Runs commands from docs/operations.md on real etcd, and a defragmentation by the function."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import HEALTH_KEY, Identity, Member
from etcd_resize.model.specs import MemberSpec
from etcd_resize.stack import Stack
from etcd_resize.upkeep.maintenance import maintain
from tests.support.by_hand import outside_of
from tests.support.etcd import Etcd, HandMade, started_with, wait_healthy
from tests.support.events import PREFIX
from tests.support.pages import blocks

pytestmark = pytest.mark.integration

QUOTA_BYTES = 4 * 1024 * 1024
VALUE = "x" * 500_000


(NO_SPACE,) = blocks("docs/operations.md")["Database full (NOSPACE)"]


def test_a_full_database_takes_writes_again_after_the_commands_of_no_space(
    etcd: Path, tmp_path: Path, addresses: list[str]
) -> None:
    identity = Identity("full", "full-1", addresses[0])
    settings = (("ETCD_QUOTA_BACKEND_BYTES", str(QUOTA_BYTES)),)
    spec = MemberSpec(identity, "full", settings=settings)
    machine = Etcd(etcd, tmp_path, started_with(spec, {identity.name: identity.peer_url}))
    gateway = EtcdClient([identity.client_url])
    try:
        (member,) = wait_healthy([identity.client_url], 1).members
        with pytest.raises(Refused, match="database space exceeded"):
            fill(gateway, member)
        assert gateway.view().alarms == (f"NOSPACE on {member.label}",)
        run("\n".join(NO_SPACE), etcd.parent, identity.client_url)
        gateway.write(member, HEALTH_KEY, "small")
        after = gateway.view()
        assert after.alarms == ()
        assert after.members[0].health.db_size < QUOTA_BYTES
    finally:
        gateway.close()
        machine.kill()


def fill(gateway: EtcdClient, member: Member) -> None:
    for _ in range(50):
        gateway.write(member, HEALTH_KEY, VALUE)


def run(script: str, programs: Path, endpoints: str) -> None:
    environment = {
        "PATH": os.pathsep.join((str(programs), os.defpath)),
        "ETCDCTL_ENDPOINTS": endpoints,
    }
    subprocess.run(
        ["sh", "-euxc", script], env=environment, check=True, capture_output=True, text=True, timeout=60
    )


def test_a_defragmentation_makes_every_database_smaller_and_the_leader_goes_last(
    hand_made: Callable[[int], HandMade], etcd: Path
) -> None:
    cluster = hand_made(3)
    gateway = EtcdClient(cluster.endpoints)
    leader = lead(gateway, "m1")
    for _ in range(16):
        gateway.write(leader, HEALTH_KEY, VALUE)
    compact = [line for line in NO_SPACE if "defrag" not in line and "disarm" not in line]
    run("\n".join(compact), etcd.parent, leader.client_urls[0])
    before = sizes(gateway)
    report = maintain(Stack(outside_of(cluster), PREFIX), {"action": "defragment"}, 60)
    after = sizes(gateway)
    gateway.close()
    assert all(after[name] < size / 4 for name, size in before.items())
    assert report["Defragmented"] == "; ".join(
        f"{name} from {before[name]} to {after[name]} bytes" for name in ("m2", "m3", "m1")
    )


def lead(gateway: EtcdClient, name: str) -> Member:
    """Make this member the leader."""
    view = gateway.view()
    expected = view.named(name)
    assert expected
    assert view.leader
    if expected != view.leader:
        gateway.move_leader(view.leader, expected)
    return expected


def sizes(gateway: EtcdClient) -> dict[str, int]:
    return {member.name: member.health.db_size for member in gateway.view().members}
