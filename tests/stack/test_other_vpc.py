"""Test clients in another VPC, and a user who has stacks with the same name in two accounts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from playground.client.local import Playground
from playground.load.world import World
from tests.support.doc_pages import read_command_blocks
from tests.support.doc_shell import DocShell

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(300)]

(OTHER_VPC_COMMANDS,) = read_command_blocks("docs/clients.md")["Clients in another VPC"]


def test_update_keeps_dns_and_client_access_for_another_vpc(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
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
    DocShell(world, tmp_path / "desk").run_commands(OTHER_VPC_COMMANDS, examples)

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


def test_connect_reuses_a_legacy_folder_and_separates_accounts(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    new_world(playground, "twice").resize(1)
    for name, value in playground.aws_variables.items():
        monkeypatch.setenv(name, value)
    account = Account()
    stack = stacks.get_cluster_stack(account, "twice")
    other_account_stack = replace(stack, id=stack.id.replace(account.account_id, "210987654321"))
    ca_object = {"Bucket": stack.outputs["SnapshotsBucket"], "Key": "twice/client/ca.pem"}
    before = playground.client("s3").get_object(**ca_object)["Body"].read()
    changed = b"# after a change of the authority\n" + before
    playground.client("s3").put_object(**ca_object, Body=changed)

    def connect(to: stacks.Stack) -> Path:
        return Path(
            connection.download_certificates_and_build_etcdctl_exports(account, to)[2].removeprefix(
                "export ETCDCTL_CACERT="
            )
        )

    def create_release_0_5_folder(user: str, authorities: bytes | None) -> Path:
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / user))
        file = tmp_path / user / "etcd-resize" / playground.region / "twice/ca.pem"
        if authorities:
            file.parent.mkdir(parents=True)
            file.write_bytes(authorities)
        return file

    for user, authorities in {"new": None, "current": changed, "outdated": before}.items():
        ca_file = create_release_0_5_folder(user, authorities)
        assert connect(stack) == ca_file
        assert ca_file.read_bytes() == changed
        assert connect(other_account_stack).parent.name == "twice@210987654321"
        assert connect(stack) == ca_file

    ca_file = create_release_0_5_folder("stranger", b"the authority of another account")
    assert connect(stack).parent.name == f"twice@{account.account_id}"
    assert ca_file.read_bytes() == b"the authority of another account"
    assert connection.read_local_certificate_files(account, stack)[0].encode() == changed
