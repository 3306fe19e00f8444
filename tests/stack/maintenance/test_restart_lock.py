"""Test that the command and the functions share one lock for disruptive steps, on a real cluster."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(900)]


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

    def store_lock_of_release_0_8(seconds: float) -> None:
        s3.put_object(Bucket=bucket, Key=key, Body=json.dumps({"until": time.time() + seconds}).encode())

    def read_lock_expiry() -> float:
        return float(json.load(s3.get_object(Bucket=bucket, Key=key)["Body"])["until"])

    store_lock_of_release_0_8(900)
    for words in (("restart", "gate-2"), ("defragment",)):
        status, output = run(*words)
        assert status, output
        assert "another command is restarting or removing members" in output
    world.kill(2)
    status, output = run("restart", "gate-2")
    assert (status, "gate-2: healthy" in output) == (0, True), output

    store_lock_of_release_0_8(0)
    for words in (("restart", "gate-1", "gate-3"), ("defragment",)):
        status, output = run(*words)
        assert (status, "Warning: the lock" in output, read_lock_expiry()) == (0, False, 0), output

    store_lock_of_release_0_8(900)
    with ThreadPoolExecutor(1) as pool:
        shrink = pool.submit(world.resize, 2)
        wait_until(
            lambda: "wait: another command is restarting" in run("logs")[1],
            "the update waits",
            180,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        assert world.has_healthy_voters(3)
        store_lock_of_release_0_8(0)
        shrink.result()
    world.wait_for_healthy_voters(2)
    assert read_lock_expiry() == 0
