"""Test clients in another VPC."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(300)]


def test_update_keeps_dns_and_client_access_for_another_vpc(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (other_vpc_commands,) = read_command_blocks("docs/guides/networks.md")["Clients in another VPC"]
    ec2, route53 = playground.client("ec2"), playground.client("route53")
    world = new_world(playground, "peered")
    world.resize(1)
    outputs = playground.get_outputs("peered")
    zone, group = outputs["HostedZoneId"], outputs["MemberSecurityGroupId"]
    other = ec2.create_vpc(CidrBlock="10.1.0.0/16")["Vpc"]["VpcId"]
    examples = {
        "ZONE": zone,
        "GROUP": group,
        "eu-central-1": playground.region,
        "vpc-0fedcba9876543210": other,
    }
    DocShell(world, tmp_path / "desk").run_commands(other_vpc_commands, examples)

    # A new tag updates the hosted zone, and a new CIDR range updates the security group.
    tags = [{"Key": "team", "Value": "orders"}]
    playground.start_stack_update("peered", {"ClusterSize": "2", "ClientCidr": "127.0.0.0/8"}, Tags=tags)
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE", world.failure_reason

    assert playground.get_outputs("peered")["HostedZoneId"] == zone
    assert {vpc["VPCId"] for vpc in route53.get_hosted_zone(Id=zone)["VPCs"]} == {playground.vpc_id, other}
    rules = ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"][0]["IpPermissions"]
    ranges = {cidr["CidrIp"] for rule in rules if rule["FromPort"] == 2379 for cidr in rule["IpRanges"]}
    assert ranges == {"127.0.0.0/8", "10.1.0.0/16"}
    world.delete()
    ec2.delete_vpc(VpcId=other)
