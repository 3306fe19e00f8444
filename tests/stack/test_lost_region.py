"""A region is lost. Its cluster is created again in another one, and clients keep certificates and names."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import etcd
from playground.load import client_bundle
from playground.load.world import World
from tests.support.applications import accepted, in_folder
from tests.support.desk import Desk
from tests.support.pages import blocks
from tests.support.permissions import Role, calls

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

PAGE = blocks("docs/lost-region.md")
((*CREATE_BUCKET, DEPLOY, SNAPSHOT),) = PAGE["Copy snapshots to another region"]
(ALLOW,) = PAGE["A bucket in another account"]
(RESTORE,) = PAGE["Create the cluster again"]
ROLES = ("Provider", "Maintenance", "Inside", "Health", "Network")


class Client:
    """A client that never changes: the certificate that it has once downloaded, and one name in DNS."""

    def __init__(self, world: World, folder: Path) -> None:
        bundle = world.client_bundle()
        assert bundle
        self._playground = world.playground
        self._environment = world.playground.environment | client_bundle.as_files(bundle, folder)

    def etcdctl(self, world: World, *words: str) -> str:
        """Run etcdctl. Without a name server, it needs the addresses of the world."""
        in_vpc = self._playground.in_vpc
        url = f"https://{world.stack}.internal:2379" if in_vpc else ",".join(world.endpoints)
        command = [*in_vpc, str(etcd().with_name("etcdctl")), "--endpoints", url, *words]
        return subprocess.run(
            command, env=self._environment, check=True, capture_output=True, text=True
        ).stdout


def lose(world: World) -> None:
    """Lose the region: its machines, and the names that only its VPC has."""
    for machine in world.machines:
        world.playground.kill(machine)
    dns, zone = world.playground.client("route53"), world.playground.outputs(world.stack)["HostedZoneId"]
    records = dns.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    changes = [
        {"Action": "DELETE", "ResourceRecordSet": record}
        for record in records
        if record["Type"] not in {"SOA", "NS"}
    ]
    dns.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})


def test_a_client_keeps_its_certificate_and_names_when_the_cluster_moves_to_another_region(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    lost = new_world(playground, "far")
    desk = Desk(lost, tmp_path / "desk")
    of_stack = {"123456789012": playground.client("sts").get_caller_identity()["Account"]}
    desk.type(["export AWS_ACCESS_KEY_ID=222222222222", *CREATE_BUCKET, *ALLOW], of_stack)
    begin = time.time()
    lost.resize(1)
    desk.type([DEPLOY])
    client = Client(lost, tmp_path / "client")
    client.etcdctl(lost, "put", "k", "before")
    desk.type([SNAPSHOT])
    desk.type([f"etcd-resize client add {name} --folder {name}" for name in ("orders", "leaked")])
    desk.type(["etcd-resize client revoke leaked"])
    assert "The newest copy of a snapshot in another region or account is 0" in desk.type(
        ["etcd-resize status"]
    )
    roles = [Role.of_stack(playground, "far", name) for name in ROLES]
    requests = calls(playground, begin)
    denied = {call.action for call in requests if not any(role.granting(call) for role in roles)}
    assert denied == {"s3:ListBucket"}  # HeadBucket, whose refusal says in which region the bucket is
    lose(lost)

    restored = new_world(playground.in_region("eu-west-1"), "far")
    desk.type(RESTORE)
    assert client.etcdctl(restored, "get", "k", "--print-value-only") == "before\n"
    client.etcdctl(restored, "put", "k", "after")
    restored.resize(2)  # the second member gets its certificate from the same authority
    assert client.etcdctl(restored, "get", "k", "--print-value-only") == "after\n"

    def is_accepted(name: str) -> bool:
        return any(accepted(in_folder(desk.folder / name), restored))

    assert (is_accepted("orders"), is_accepted("leaked")) == (True, False)
    desk.type(["etcd-resize client revoke orders --region eu-west-1"])
    assert not is_accepted("orders")
