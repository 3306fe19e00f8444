"""Large members restart before their defragmentation. That must also work when etcd refuses all writes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest
from etcd3.exceptions import Etcd3Exception
from grpc import RpcError

from etcd_resize.etcd.client import client
from etcd_resize.planning.housekeeping import BRIEF_BYTES
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from tests.support.etcd import program

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(600)]

VALUE = b"-" * 10**6
STAY = BRIEF_BYTES // len(VALUE) + 5


@pytest.mark.parametrize(("version", "tls"), [(tools.SUPPORTED[0], "off"), (tools.SUPPORTED[-1], "on")])
def test_full_members_restart_and_then_take_writes_again(
    version: str, tls: str, playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    program(version)
    world = new_world(playground, f"full-{tls}")
    quota = str(2 * BRIEF_BYTES + 50 * len(VALUE))
    world.resize(3, EtcdVersion=playground.etcd_version(version), QuotaBackendBytes=quota, Tls=tls)
    credentials = world.client_bundle() if tls == "on" else None
    with client(world.endpoints[0], credentials, timeout=30) as etcd:
        for number in range(STAY):
            etcd.put(f"/stay/{number}", VALUE)
        while not world.view().alarms:
            with suppress(Etcd3Exception, RpcError):
                for _ in range(10):
                    etcd.put("/history", VALUE)
        etcd.compact(etcd.get_response("/stay/0").header.revision, physical=True)
    runs = {machine.pid for machine in world.machines}

    playground.invoke(world.stack, "Watch/ClusterMaintenance", {"action": "defragment"})

    view = world.wait_whole(3)
    assert not runs & {machine.pid for machine in world.machines}
    assert not view.alarms
    assert all(voter.health.db_size < 1.2 * BRIEF_BYTES for voter in view.voters)
    with client(world.endpoints[0], credentials, timeout=30) as etcd:
        etcd.put("/again", "yes")
        assert sum(1 for _ in etcd.get_prefix("/stay/", keys_only=True)) == STAY
