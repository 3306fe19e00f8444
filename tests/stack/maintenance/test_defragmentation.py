"""Test that large members restart before their defragmentation, even while etcd refuses all writes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest
from etcd3.exceptions import Etcd3Exception
from grpc import RpcError

from etcd_resize.etcd.client import create_client
from etcd_resize.planning.housekeeping import DRAIN_THRESHOLD_BYTES
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(600)]

LARGE_VALUE = b"-" * 10**6
KEPT_KEY_COUNT = DRAIN_THRESHOLD_BYTES // len(LARGE_VALUE) + 5


@pytest.mark.parametrize(
    ("version", "tls"), [(tools.SUPPORTED_ETCD_VERSIONS[0], "off"), (tools.SUPPORTED_ETCD_VERSIONS[-1], "on")]
)
def test_full_members_restart_and_then_accept_writes_again(
    version: str, tls: str, playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    require_etcd(version)
    world = new_world(playground, f"full-{tls}")
    quota = str(2 * DRAIN_THRESHOLD_BYTES + 50 * len(LARGE_VALUE))
    world.resize(
        3, EtcdVersion=playground.format_etcd_version_parameter(version), QuotaBackendBytes=quota, Tls=tls
    )
    credentials = world.client_bundle() if tls == "on" else None
    with create_client(world.endpoints[0], credentials, timeout=30) as etcd:
        for number in range(KEPT_KEY_COUNT):
            etcd.put(f"/stay/{number}", LARGE_VALUE)
        while not world.read_cluster_view().alarms:
            with suppress(Etcd3Exception, RpcError):
                for _ in range(10):
                    etcd.put("/history", LARGE_VALUE)
        etcd.compact(etcd.get_response("/stay/0").header.revision, physical=True)
    old_pids = {machine.pid for machine in world.machines}

    playground.invoke_function(world.stack, "Watch/ClusterMaintenance", {"action": "defragment"})

    view = world.wait_for_healthy_voters(3)
    assert not old_pids & {machine.pid for machine in world.machines}
    assert not view.alarms
    assert all(voter.health.db_size < 1.2 * DRAIN_THRESHOLD_BYTES for voter in view.voters)
    with create_client(world.endpoints[0], credentials, timeout=30) as etcd:
        etcd.put("/again", "yes")
        assert sum(1 for _ in etcd.get_prefix("/stay/", keys_only=True)) == KEPT_KEY_COUNT
