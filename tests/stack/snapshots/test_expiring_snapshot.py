"""Test that the provider function's role suffices to replace a snapshot that is about to expire, and to keep one."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.snapshot_names import format_name_prefix
from playground.client.local import Playground
from playground.load.world import World
from tests.support.stacks.permissions import Role, read_denials

pytestmark = [pytest.mark.long, pytest.mark.stack]

STACK = "ageing"
FOLDER = f"{STACK}/snapshots/"
AGE_SECONDS = 13.5 * 86400


def list_snapshot_keys(playground: Playground, bucket: str) -> list[str]:
    entries = playground.client("s3").list_objects_v2(Bucket=bucket, Prefix=FOLDER)["Contents"]
    return sorted(entry["Key"] for entry in entries)


def test_expiring_snapshot_is_replaced_while_etcd_works_and_is_kept_during_an_outage(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world = new_world(playground, STACK)
    world.resize(1, SnapshotRate="rate(30 days)")
    s3 = playground.client("s3")
    response = playground.invoke_function(STACK, "Watch/ClusterMaintenance", {"action": "snapshot"})
    bucket, key = parse_s3_uri(response["Snapshot"])

    old_name = f"{format_name_prefix(time.time() - AGE_SECONDS, last=False)}-{key.partition('Z-')[2]}"
    old_key = FOLDER + old_name
    content = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    s3.put_object(Bucket=bucket, Key=old_key, Body=content)
    s3.delete_object(Bucket=bucket, Key=key)

    playground.invoke_function(STACK, "Provider", {"renew": True})
    _, new_key = list_snapshot_keys(playground, bucket)
    assert new_key.startswith(f"{FOLDER}2")

    s3.delete_object(Bucket=bucket, Key=new_key)
    world.kill(1)
    playground.invoke_function(STACK, "Provider", {"renew": True})

    copy_key = f"{FOLDER}last-{old_name}"
    assert list_snapshot_keys(playground, bucket) == [old_key, copy_key]
    assert s3.get_object(Bucket=bucket, Key=copy_key)["Body"].read() == content
    assert not read_denials(playground, Role.from_stack(playground, STACK, "Provider").name)
    world.restart(1)
