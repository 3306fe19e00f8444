"""Clients in another VPC, and a user who has stacks of one name in two accounts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize_cli.access import connecting
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from playground.client.local import Playground
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.pages import blocks

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(300)]

(OTHER_VPC,) = blocks("docs/clients.md")["Clients in another VPC"]


def test_an_update_keeps_the_names_and_the_port_for_another_vpc(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    ec2, route53 = playground.client("ec2"), playground.client("route53")
    world = new_world(playground, "peered")
    world.resize(1)
    outputs = playground.outputs("peered")
    zone, group = outputs["HostedZoneId"], outputs["MemberSecurityGroupId"]
    other = ec2.create_vpc(CidrBlock="10.1.0.0/16")["Vpc"]["VpcId"]
    examples = {
        "ZONE": zone,
        "GROUP": group,
        "eu-central-1": playground.region,
        "vpc-0fedcba9876543210": other,
    }
    Desk(world, tmp_path / "desk").type(OTHER_VPC, examples)

    # A new tag updates the zone, and a new range the group.
    tags = [{"Key": "team", "Value": "orders"}]
    playground.begin_update("peered", {"ClusterSize": "2", "ClientCidr": "127.0.0.0/8"}, Tags=tags)
    assert world.rest() == "UPDATE_COMPLETE", world.reason

    assert playground.outputs("peered")["HostedZoneId"] == zone
    assert {vpc["VPCId"] for vpc in route53.get_hosted_zone(Id=zone)["VPCs"]} == {playground.vpc_id, other}
    rules = ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"][0]["IpPermissions"]
    ranges = {cidr["CidrIp"] for rule in rules if rule["FromPort"] == 2379 for cidr in rule["IpRanges"]}
    assert ranges == {"127.0.0.0/8", "10.1.0.0/16"}
    world.delete()
    ec2.delete_vpc(VpcId=other)


def test_connect_keeps_the_folder_of_an_earlier_release_for_its_stack_and_gives_another_account_its_own(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    new_world(playground, "twice").resize(1)
    for name, value in playground.settings.items():
        monkeypatch.setenv(name, value)
    account = Account()
    stack = stacks.existing(account, "twice")
    namesake = replace(stack, id=stack.id.replace(account.number, "210987654321"))
    place = {"Bucket": stack.outputs["SnapshotsBucket"], "Key": "twice/client/ca.pem"}
    before = playground.client("s3").get_object(**place)["Body"].read()
    changed = b"# after a change of the authority\n" + before
    playground.client("s3").put_object(**place, Body=changed)

    def connect(to: stacks.Stack) -> Path:
        return Path(connecting.connect(account, to)[2].removeprefix("export ETCDCTL_CACERT="))

    def as_release_0_5_left_it(user: str, authorities: bytes | None) -> Path:
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / user))
        file = tmp_path / user / "etcd-resize" / playground.region / "twice/ca.pem"
        if authorities:
            file.parent.mkdir(parents=True)
            file.write_bytes(authorities)
        return file

    for user, authorities in {"new": None, "current": changed, "outdated": before}.items():
        printed = as_release_0_5_left_it(user, authorities)
        assert connect(stack) == printed
        assert printed.read_bytes() == changed
        assert connect(namesake).parent.name == "twice@210987654321"
        assert connect(stack) == printed

    printed = as_release_0_5_left_it("stranger", b"the authority of another account")
    assert connect(stack).parent.name == f"twice@{account.number}"
    assert printed.read_bytes() == b"the authority of another account"
    assert connecting.downloaded(account, stack)[0].encode() == changed
