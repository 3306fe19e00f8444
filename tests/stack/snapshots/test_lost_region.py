"""Test that a cluster is recreated in another region, and that clients keep their certificates and DNS names."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.host.tools import find_etcd
from playground.load import client_bundle
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.client_certificates import read_credentials, try_credentials_on_each_member
from tests.support.stacks.permissions import ADMINISTRATOR_POLICY, create_client, create_role

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(900)]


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
    (restore_commands,) = read_command_blocks("docs/incidents/lost-region.md")["Lost region"]
    lost = new_world(playground, "far")
    desk = DocShell(lost, tmp_path / "desk")
    substitutions = {"123456789012": playground.client("sts").get_caller_identity()["Account"]}
    substitutions |= {"role/on-call": "role/far-on-call", "role/etcd*": "role/far*"}
    desk.run_commands(
        ["export AWS_ACCESS_KEY_ID=222222222222", *create_bucket_commands, *bucket_policy_commands],
        substitutions,
    )
    lost.resize(1)
    desk.run_commands([deploy_command])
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
