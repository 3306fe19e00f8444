"""Test that snapshots are taken, checked and restored, with roles that allow nothing else."""

from __future__ import annotations

import hashlib
import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.maintenance import SLOW_SNAPSHOT_REMEDY
from etcd_resize.etcd.snapshot_file import DIGEST_BYTES, verify_stream
from etcd_resize.model.membership import Member
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host.tools import find_etcd
from playground.load import client_bundle
from playground.load.world import World
from playground.machines import archives, images
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.client_certificates import read_credentials, try_credentials_on_each_member
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.permissions import ADMINISTRATOR_POLICY, Role, create_client, create_role

pytestmark = [pytest.mark.long, pytest.mark.stack]

REVISION_BUMP = 10**9
"""A restore adds this number to the revision, so that no revision is used twice."""


def invoke_maintenance(playground: Playground, stack: str, event: object) -> dict[str, Any]:
    """Invoke the stack's ``ClusterMaintenance`` function with an event, and return its response."""
    response = playground.client("lambda").invoke(
        FunctionName=f"{stack}-etcd-upkeep", Payload=json.dumps(event).encode()
    )
    output: dict[str, Any] = json.loads(response["Payload"].read())
    return output


def take_snapshot(playground: Playground, stack: str) -> tuple[str, str]:
    """Take a snapshot, and return its bucket and key."""
    response = invoke_maintenance(playground, stack, {"action": "snapshot"})
    bucket, _, key = response["Snapshot"].removeprefix("s3://").partition("/")
    return bucket, key


def assert_snapshot_check_compares_data(playground: Playground, bucket: str, key: str, data: bytes) -> None:
    """Assert that the daily check accepts the snapshot, but rejects one with a valid checksum and a missing key."""
    check, s3 = "Watch/SnapshotCheck", playground.client("s3")
    response = playground.invoke_function("snaps", check)
    role = Role.from_stack(playground, "snaps", "Check")
    unused = {grant.action for grant in role.find_unused_grants(playground)}
    # Lambda uses these to write the log.
    assert unused == {"logs:CreateLogStream", "logs:PutLogEvents"}
    assert response["Checked"] == f"s3://{bucket}/{key}"
    report = playground.invoke_function("snaps", "Watch/ClusterHealth")
    assert report["snapshot_checked"]["keys"] == int(response["Keys"]) >= 1
    assert not [warning for warning in report["warnings"] if "check" in warning]

    altered = data[:-DIGEST_BYTES].replace(b"k-second", b"k-before")
    altered_key = key.replace("/snapshots/2", "/snapshots/3")
    metadata = s3.head_object(Bucket=bucket, Key=key)["Metadata"]
    body = altered + hashlib.sha256(altered).digest()
    s3.put_object(Bucket=bucket, Key=altered_key, Body=body, Metadata=metadata)
    with pytest.raises(PlaygroundError, match=r"it has \d+ keys at revision \d+, and its member had"):
        playground.invoke_function("snaps", check)
    (warning,) = playground.invoke_function("snaps", "Watch/ClusterHealth")["warnings"]
    assert warning.startswith(f"the check of s3://{bucket}/{altered_key} failed: it has")
    s3.delete_object(Bucket=bucket, Key=altered_key)


def test_cluster_restored_from_a_full_cluster_accepts_writes(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    """A restore keeps the alarm NOSPACE. Unless the stack disarms it, etcd accepts no writes and no second member."""
    small, large = "100000000", "1000000000"
    world = new_world(playground, "full")
    world.resize(1, QuotaBackendBytes=small)
    with world.connect() as gateway:
        (member,) = gateway.observe_cluster().voters
        with pytest.raises(Refused, match="database space exceeded"):
            fill_database(gateway, member)
    bucket, key = take_snapshot(playground, "full")
    roomy = new_world(playground, "roomy")
    roomy.resize(2, QuotaBackendBytes=large, RestoreFrom=f"s3://{bucket}/{key}")
    assert roomy.wait_for_healthy_voters(2).alarms == ()
    put_key(roomy, b"k-after")
    assert read_test_keys(roomy) == {b"k-after"}


def fill_database(gateway: EtcdClient, member: Member) -> None:
    for number in range(200):
        gateway.measure_write_latency(member, f"/full/{number}", "-" * 10**6)


def test_remedy_for_a_slow_snapshot_gives_the_proxy_function_more_memory(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    ((command,),) = read_command_blocks("docs/incidents/failed-snapshot.md")["Snapshot times out"]
    assert f"deploy with {command.split()[-1]}," in SLOW_SNAPSHOT_REMEDY
    world = new_world(playground, "slow")
    world.resize(1)
    members = world.describe_members_by_id()
    DocShell(world, tmp_path).run_commands([command, "etcd-resize snapshot"])
    function = playground.client("lambda").get_function_configuration(FunctionName="slow-etcd-inside")
    assert (function["MemorySize"], world.describe_members_by_id()) == (2048, members)


def test_manual_snapshot_is_complete_and_a_new_stack_starts_from_it(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    take_snapshot_command, list_snapshots_command = read_command_blocks("docs/guides/snapshots.md")[
        "Snapshots"
    ][0]
    (restore_commands,) = read_command_blocks("docs/guides/snapshots.md")["A new stack from a snapshot"]
    world = new_world(playground, "snaps")
    # The check runs on this host, and reads the bucket's copy of etcd only if the members have its architecture.
    world.resize(
        1,
        EtcdVersion=playground.format_etcd_version_parameter(playground.default_etcd_version),
        ImageId=images.TRIXIE.get_ssm_parameter_name(archives.ARCHITECTURE),
        InstanceType={"amd64": "t3.small", "arm64": "t4g.small"}[archives.ARCHITECTURE],
    )
    put_key(world, b"k-before")
    put_key(world, b"k-second")
    desk = DocShell(world, tmp_path / "desk")
    bucket, _, key = desk.run_commands([take_snapshot_command]).strip().rpartition("s3://")[2].partition("/")
    assert bucket == playground.get_outputs("snaps")["SnapshotsBucket"]
    s3 = playground.client("s3")
    data = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    assert b"".join(verify_stream([data])) == data
    _, local_time, _, _, uri = (
        desk.run_commands([f"TZ=JST-9 {list_snapshots_command}"]).splitlines()[-1].split()
    )
    assert uri == f"s3://{bucket}/{key}"
    assert local_time.endswith("+0900")
    assert_snapshot_check_compares_data(playground, bucket, key, data)
    response = invoke_maintenance(playground, "snaps", {"action": "delete"})
    assert "with one of" in response["errorMessage"]
    put_key(world, b"k-after")
    for machine in world.machines:
        playground.kill(machine)

    restored = new_world(playground, "etcd-2")
    substitutions = {
        "<bucket>/etcd/snapshots/<name>.db": f"{bucket}/{key}",
        "--stack etcd-restored": "--stack etcd-2 ClusterName=etcd-2 ClusterSize=2 …",
    }
    DocShell(restored, tmp_path / "desk-2").deploy(restore_commands, substitutions)
    restored.wait_for_healthy_voters(2)
    assert read_test_keys(restored) == {b"k-before", b"k-second"}
    # etcd tells clients that watch an old revision that it is compacted, so they reread everything.
    _, second = take_snapshot(playground, "etcd-2")
    assert int(second.split("-r")[1].split("-")[0]) > REVISION_BUMP

    damaged = bytearray(data)
    damaged[len(data) // 2] ^= 1
    s3.put_object(Bucket=bucket, Key="damaged.db", Body=bytes(damaged))
    refused = new_world(playground, "damaged")
    result = refused.deploy(1, RestoreFrom=f"s3://{bucket}/damaged.db")
    assert not result.ok
    assert f"s3://{bucket}/damaged.db is damaged: choose another snapshot" in result.reason
    assert not [event for event in refused.event_summaries if event.startswith("start")]
    refused.delete()
    empty = refused.deploy(1)
    assert (
        f"set RestoreFrom=s3://{bucket}/damaged.db, or for an empty cluster RestoreFrom=off" in empty.reason
    )


# Test that a cluster is recreated in another region, and that clients keep their certificates and DNS names.


class StaticClient:
    """A client that is never reconfigured. It keeps the certificate that it downloaded, and one DNS name."""

    def __init__(self, world: World, folder: Path) -> None:
        bundle = world.client_bundle()
        assert bundle
        self._playground = world.playground
        self._environment = world.playground.environment | client_bundle.write_bundle_files(bundle, folder)

    def run_etcdctl(self, world: World, *arguments: str) -> str:
        """Run etcdctl. If there is no name server, use the addresses of this stack's members."""
        in_vpc = self._playground.in_vpc_prefix
        url = f"https://{world.stack}.internal:2379" if in_vpc else ",".join(world.endpoints)
        command = [*in_vpc, str(find_etcd().with_name("etcdctl")), "--endpoints", url, *arguments]
        return subprocess.run(
            command, env=self._environment, check=True, capture_output=True, text=True
        ).stdout


def simulate_region_loss(world: World) -> None:
    """Turn off the stack's machines, and delete the DNS records that exist only in its VPC."""
    for machine in world.machines:
        world.playground.kill(machine)
    dns, zone = world.playground.client("route53"), world.playground.get_outputs(world.stack)["HostedZoneId"]
    records = dns.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    changes = [
        {"Action": "DELETE", "ResourceRecordSet": record}
        for record in records
        if record["Type"] not in {"SOA", "NS"}
    ]
    dns.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})


def assert_other_readers_are_denied(playground: Playground) -> None:
    """Assert that a role which may read all of S3 can list the copies, but read neither a snapshot nor the CA's key."""
    create_role(playground, "auditor", ADMINISTRATOR_POLICY)
    s3 = create_client(playground, "s3", "auditor")
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket="my-copies")["Contents"]]
    assert {Path(key).suffix for key in keys} == {".db", ".json"}
    for key in keys:
        with pytest.raises(ClientError, match="explicit deny in a resource-based policy"):
            s3.get_object(Bucket="my-copies", Key=key)


def test_a_client_keeps_its_certificate_and_names_when_the_cluster_moves_to_another_region(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    ((*create_bucket_commands, deploy_command, snapshot_command),) = read_command_blocks(
        "docs/guides/snapshots.md"
    )["Copy snapshots to another region"]
    (bucket_policy_commands,) = read_command_blocks("docs/guides/snapshots.md")[
        "Restrict who can read the copies"
    ]
    (key_policy_commands,) = read_command_blocks("docs/guides/snapshots.md")["A bucket in another account"]
    (restore_commands,) = read_command_blocks("docs/incidents/lost-region.md")["Lost region"]
    lost = new_world(playground, "far")
    desk = DocShell(lost, tmp_path / "desk")
    substitutions = {"123456789012": playground.client("sts").get_caller_identity()["Account"]}
    substitutions |= {"role/on-call": "role/far-on-call", "role/etcd*": "role/far*"}
    commands = [*create_bucket_commands, *bucket_policy_commands, *key_policy_commands]
    printed = desk.run_commands(
        ["export AWS_ACCESS_KEY_ID=222222222222", *commands, 'echo "$key"'], substitutions
    )
    copy_key = printed.split()[-1]
    lost.resize(1)
    desk.run_commands([f"key={copy_key}", deploy_command])
    client = StaticClient(lost, tmp_path / "client")
    client.run_etcdctl(lost, "put", "k", "before")
    desk.run_commands([snapshot_command])
    desk.run_commands([f"etcd-resize client add {name} --folder {name}" for name in ("orders", "leaked")])
    desk.run_commands(["etcd-resize client revoke leaked"])
    assert "The newest copy of a snapshot in another region or account is 0" in desk.run_commands(
        ["etcd-resize status"]
    )
    assert_other_readers_are_denied(playground)
    simulate_region_loss(lost)

    restored = new_world(playground.with_region("eu-west-1"), "far")
    create_role(playground, "far-on-call", ADMINISTRATOR_POLICY)
    desk.run_commands(["export AWS_SESSION_TOKEN=role/far-on-call", *restore_commands])
    assert len({world.playground.get_physical_ids("far")["ProviderRole"] for world in (lost, restored)}) == 2
    assert client.run_etcdctl(restored, "get", "k", "--print-value-only") == "before\n"
    client.run_etcdctl(restored, "put", "k", "after")
    restored.resize(2)  # The same CA issues the second member's certificate.
    assert client.run_etcdctl(restored, "get", "k", "--print-value-only") == "after\n"

    def is_accepted(name: str) -> bool:
        return any(try_credentials_on_each_member(read_credentials(desk.folder / name), restored))

    assert (is_accepted("orders"), is_accepted("leaked")) == (True, False)
    desk.run_commands(["etcd-resize client revoke orders --region eu-west-1"])
    assert not is_accepted("orders")
