"""Takes, checks and restores snapshots between two resizes, with roles that allow nothing else."""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.snapshot_file import DIGEST_BYTES, verified
from etcd_resize.model.membership import Member
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.keys import keys, put
from tests.support.pages import blocks
from tests.support.permissions import Role, calls

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

PAGE = blocks("docs/operations.md")
TAKE, LIST = PAGE["Snapshots"][0]
(RESTORE,) = PAGE["A new stack from a snapshot"]
REVISIONS_BUMPED = 10**9
"""A restore adds this to the revision, so that no old revision comes again."""


def maintain(playground: Playground, stack: str, event: object) -> dict[str, Any]:
    """The answer of the stack's ``ClusterMaintenance`` to an event."""
    answer = playground.client("lambda").invoke(
        FunctionName=f"{stack}-etcd-upkeep", Payload=json.dumps(event).encode()
    )
    output: dict[str, Any] = json.loads(answer["Payload"].read())
    return output


def snapshot(playground: Playground, stack: str) -> tuple[str, str]:
    """Take a snapshot, and return its bucket and key."""
    answer = maintain(playground, stack, {"action": "snapshot"})
    bucket, _, key = answer["Snapshot"].removeprefix("s3://").partition("/")
    return bucket, key


def assert_restored_and_compared(playground: Playground, bucket: str, key: str, data: bytes) -> None:
    """The daily check accepts the snapshot, but not one with other data, even if its sha256 is right."""
    check, s3 = "Watch/SnapshotCheck", playground.client("s3")
    begin = time.time()
    answer = playground.invoke("snaps", check)
    role = Role.of_stack(playground, "snaps", "Check")
    health = Role.of_stack(playground, "snaps", "Health")  # its scheduled report may run just now
    requests = calls(playground, begin)
    assert [call for call in requests if not (role.granting(call) or health.granting(call))] == []
    unused = {
        grant.action for grant in role.allowed if not any(grant in role.granting(call) for call in requests)
    }
    assert unused == {"logs:CreateLogStream", "logs:PutLogEvents"}  # Lambda writes the log with them
    assert answer["Checked"] == f"s3://{bucket}/{key}"
    report = playground.invoke("snaps", "Watch/ClusterHealth")
    assert report["snapshot_checked"]["keys"] == int(answer["Keys"]) >= 1
    assert not [warning for warning in report["warnings"] if "check" in warning]

    altered = data[:-DIGEST_BYTES].replace(b"k-before", b"k-behind")
    later = key.replace("/snapshots/2", "/snapshots/3")
    written = s3.head_object(Bucket=bucket, Key=key)["Metadata"]
    body = altered + hashlib.sha256(altered).digest()
    s3.put_object(Bucket=bucket, Key=later, Body=body, Metadata=written)
    with pytest.raises(PlaygroundError, match="its keys differ from those of its member at revision"):
        playground.invoke("snaps", check)
    (warning,) = playground.invoke("snaps", "Watch/ClusterHealth")["warnings"]
    assert warning.startswith(f"the check of s3://{bucket}/{later} failed: its keys differ")
    s3.delete_object(Bucket=bucket, Key=later)


@pytest.mark.long
def test_a_snapshot_of_a_full_cluster_starts_one_that_takes_writes(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    """A restore keeps the alarm NOSPACE. The stack must turn it off, or etcd takes no writes and no second member."""
    small, large = "100000000", "1000000000"
    world = new_world(playground, "full")
    world.resize(1, QuotaBackendBytes=small)
    with world.gateway() as gateway:
        (member,) = gateway.view().voters
        with pytest.raises(Refused, match="database space exceeded"):
            fill(gateway, member)
    bucket, key = snapshot(playground, "full")
    roomy = new_world(playground, "roomy")
    roomy.resize(2, QuotaBackendBytes=large, RestoreFrom=f"s3://{bucket}/{key}")
    assert roomy.wait_whole(2).alarms == ()
    put(roomy, b"k-after")
    assert keys(roomy) == {b"k-after"}


def fill(gateway: EtcdClient, member: Member) -> None:
    for number in range(200):
        gateway.write(member, f"/full/{number}", "-" * 10**6)


@pytest.mark.ci
def test_a_snapshot_by_hand_is_whole_and_a_new_stack_starts_from_it(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "snaps")
    world.resize(1, EtcdVersion=playground.etcd_version(playground.version))
    put(world, b"k-before")
    begin = time.time()
    desk = Desk(world, tmp_path / "desk")
    bucket, _, key = desk.type([TAKE]).strip().rpartition("s3://")[2].partition("/")
    # also that of the health report, which a schedule may request just now
    roles = [Role.of_stack(playground, "snaps", name) for name in ("Maintenance", "Inside", "Health")]
    assert [call for call in calls(playground, begin) if not any(role.granting(call) for role in roles)] == []
    assert bucket == playground.outputs("snaps")["SnapshotsBucket"]
    s3 = playground.client("s3")
    data = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    assert b"".join(verified([data])) == data
    assert desk.type([LIST]).splitlines()[-1].endswith(f"s3://{bucket}/{key}")
    assert_restored_and_compared(playground, bucket, key, data)
    answer = maintain(playground, "snaps", {"action": "delete"})
    assert "with one of" in answer["errorMessage"]
    put(world, b"k-after")
    for machine in world.machines:
        playground.kill(machine)

    restored = new_world(playground, "etcd-2")
    named = {
        "<bucket>/etcd/snapshots/<name>.db": f"{bucket}/{key}",
        "--stack etcd-2": "--stack etcd-2 ClusterName=etcd-2 ClusterSize=2 …",
    }
    Desk(restored, tmp_path / "desk-2").deploy(RESTORE, named)
    restored.wait_whole(2)
    assert keys(restored) == {b"k-before"}
    # etcd tells clients that watch an old revision that it is compacted, so they read all again
    _, second = snapshot(playground, "etcd-2")
    assert int(second.split("-r")[1].split("-")[0]) > REVISIONS_BUMPED

    damaged = bytearray(data)
    damaged[len(data) // 2] ^= 1
    s3.put_object(Bucket=bucket, Key="damaged.db", Body=bytes(damaged))
    refused = new_world(playground, "damaged")
    result = refused.deploy(1, RestoreFrom=f"s3://{bucket}/damaged.db")
    assert not result.ok
    assert f"s3://{bucket}/damaged.db is damaged: choose another snapshot" in result.reason
    assert not [event for event in refused.story if event.startswith("start")]
    refused.delete()
    empty = refused.deploy(1)
    assert (
        f"set RestoreFrom=s3://{bucket}/damaged.db, or for an empty cluster RestoreFrom=off" in empty.reason
    )
