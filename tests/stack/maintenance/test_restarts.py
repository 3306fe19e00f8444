"""Test the maintenance that restarts members."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from etcd3.exceptions import Etcd3Exception
from grpc import RpcError

from etcd_resize.etcd.client import create_client
from etcd_resize.planning.maintenance.housekeeping import DRAIN_THRESHOLD_BYTES
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.processes.etcd import require_etcd

pytestmark = [pytest.mark.long, pytest.mark.stack]

# Test that large members restart before their defragmentation, even while etcd refuses all writes.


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


# Test that the command and the functions share one lock for disruptive steps, on a real cluster.


def test_disruptive_steps_exclude_each_other_but_a_dead_member_starts(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world, s3 = new_world(playground, "gate"), playground.client("s3")
    world.resize(3)
    bucket = playground.get_outputs("gate")["SnapshotsBucket"]
    key = "gate/stacks/gate/restarts.json"

    def run(*words: str) -> tuple[int, str]:
        result = playground.run_command("etcd-resize", *words, "--stack", "gate", timeout=300, check=False)
        return result.returncode, " ".join(result.stdout.split())

    def store_lock_without_owner(seconds: float) -> None:
        s3.put_object(Bucket=bucket, Key=key, Body=json.dumps({"until": time.time() + seconds}).encode())

    def read_lock_expiry() -> float:
        return float(json.load(s3.get_object(Bucket=bucket, Key=key)["Body"])["until"])

    store_lock_without_owner(900)
    for words in (("restart", "gate-2"), ("defragment",)):
        status, output = run(*words)
        assert status, output
        assert "another command is restarting or removing members" in output
    world.kill(2)
    status, output = run("restart", "gate-2")
    assert (status, "gate-2: healthy" in output) == (0, True), output

    store_lock_without_owner(0)
    for words in (("restart", "gate-1", "gate-3"), ("defragment",)):
        status, output = run(*words)
        assert (status, "Warning: the lock" in output, read_lock_expiry()) == (0, False, 0), output

    store_lock_without_owner(900)
    with ThreadPoolExecutor(1) as pool:
        shrink = pool.submit(world.resize, 2)
        wait_until(
            lambda: "wait: another command is restarting" in run("logs")[1],
            "the update waits",
            180,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        assert world.has_healthy_voters(3)
        store_lock_without_owner(0)
        shrink.result()
    world.wait_for_healthy_voters(2)
    assert read_lock_expiry() == 0
