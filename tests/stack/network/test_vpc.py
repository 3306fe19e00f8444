"""Test the VPC of a cluster, and the resources that its stacks share."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.planning.network.vpc import STACK_TAG_PREFIX
from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.load.world import World
from scripts.history import list_releases
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import build_release

pytestmark = [pytest.mark.long, pytest.mark.stack]

# Test the network resources that the stacks of a VPC share, and those that an update from an old release keeps.


def list_public_address_flags(world: World) -> list[bool]:
    """Return, for each member, whether its instance has a public address."""
    instances = [machine.instance for machine in world.machines]
    response = world.playground.client("ec2").describe_instances(InstanceIds=instances)["Reservations"]
    return [
        bool(instance.get("PublicIpAddress")) for element in response for instance in element["Instances"]
    ]


def test_stacks_of_a_vpc_share_its_s3_endpoint_in_any_order(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    playground.delete_s3_endpoint()
    tables = {"RouteTableIds": playground.route_table_id}
    first, second = new_world(playground, "first"), new_world(playground, "second")
    first.resize(1, **tables)
    second.resize(3, **tables)
    assert list_public_address_flags(second) == [False] * 3
    names = playground.client("route53").list_resource_record_sets(
        HostedZoneId=playground.get_outputs("second")["HostedZoneId"]
    )["ResourceRecordSets"]
    assert len([name for name in names if name["Type"] in {"A", "SRV"}]) == 3 * 4, (
        "Route 53 refuses some at first"
    )
    first.delete()
    assert playground.invoke_function("second", "Watch/ClusterMaintenance", {"action": "snapshot"})[
        "Snapshot"
    ]
    second.delete()
    assert playground._list_vpc_endpoints() == [], "a template that makes the VPC can delete it"
    second.resize(1, **tables)
    second.resize(1, RouteTableIds="")
    (endpoint,) = playground._list_vpc_endpoints()
    assert f"{STACK_TAG_PREFIX}second" not in {tag["Key"] for tag in endpoint["Tags"]}
    second.resize(1, **tables)


@pytest.mark.usefixtures("with_endpoint")
def test_subnet_without_s3_is_refused_or_reported_and_the_advice_works(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, ec2 = new_world(playground, "moves"), playground.client("ec2")
    world.resize(1)
    before, desk = world.fingerprint_machines(), DocShell(world, tmp_path)
    subnet = ec2.create_subnet(
        VpcId=playground.vpc_id,
        CidrBlock=f"{playground.network}.40.0/24",
        AvailabilityZone=f"{playground.region}a",
    )["Subnet"]["SubnetId"]
    table, later_table = (
        ec2.create_route_table(VpcId=playground.vpc_id)["RouteTable"]["RouteTableId"] for _ in range(2)
    )
    association = ec2.associate_route_table(RouteTableId=table, SubnetId=subnet)["AssociationId"]
    refused = world.deploy(1, SubnetIds=subnet)
    assert (refused.status, world.fingerprint_machines()) == ("UPDATE_ROLLBACK_COMPLETE", before)
    assert f"add {table} to RouteTableIds" in refused.reason
    world.resize(1, SubnetIds=subnet, RouteTableIds=table)
    assert " is fine" in desk.run_commands(["etcd-resize status"])

    ec2.disassociate_route_table(AssociationId=association)
    ec2.associate_route_table(RouteTableId=later_table, SubnetId=subnet)
    printed = desk.run_commands(["etcd-resize status"])
    assert f"no route to S3 from {subnet}" in printed
    desk.deploy(re.findall(r"^Next: (.+)$", printed, re.MULTILINE))
    assert " is fine" in desk.run_commands(["etcd-resize status"])
    world.delete()
    ec2.delete_subnet(SubnetId=subnet)  # Later tests would choose it, because it is private.


@pytest.mark.usefixtures("without_endpoint")
def test_advice_leads_from_the_required_parameters_to_a_cluster_that_admits_clients(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "bare")
    refused = world.deploy(1, RouteTableIds="", ClientCidr="")
    events = playground.client("cloudformation").describe_stack_events(StackName="bare")["StackEvents"]
    assert "Inside" not in {event["LogicalResourceId"] for event in events}
    advice = re.search(r"\((sam delete .+?)\).* RouteTableIds=(\S+)", refused.reason)
    assert advice, refused.reason
    playground.run_command(*advice[1].split(), timeout=300, answers="y\n" * 3)
    world.resize(1, RouteTableIds=advice[2], ClientCidr="")

    desk = DocShell(world, tmp_path)
    assert "set ClientCidr" in playground.get_outputs("bare")["Warnings"]
    assert "set ClientCidr" in desk.run_commands(["etcd-resize status"])
    world.resize(1, ClientCidr=playground.get_required_parameters()["ClientCidr"])
    assert playground.get_outputs("bare")["Warnings"] == "none"
    assert " is fine" in desk.run_commands(["etcd-resize status"])
    world.delete()


def test_members_with_public_addresses_need_no_nat_gateway_to_get_etcd_from_the_internet(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world = new_world(playground, "pulls")
    refused = world.deploy(1, Dialect="ignition")
    assert "private subnets with a NAT gateway, or PublicAddresses=on in public ones" in refused.reason
    world.delete()
    world.resize(1, Dialect="ignition", PublicAddresses="on")
    assert list_public_address_flags(world) == [True]


def test_update_from_an_earlier_release_keeps_s3_and_internet_access(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """In release 0.4, the S3 endpoint is a resource of the stack, and the subnet decides on public addresses."""
    release = build_release("0.4.0", playground, tmp_path / "0.4.0")
    release_0_19, *later_releases = (
        build_release(number, playground, tmp_path / number) for number in list_releases(since="0.19.0")
    )
    playground.delete_s3_endpoint()
    world = new_world(playground, "third")
    subnet, *_ = playground.nat_subnet_ids  # Release 0.4 calls AWS from this subnet.
    playground.client("ec2").modify_subnet_attribute(SubnetId=subnet, MapPublicIpOnLaunch={"Value": True})
    parameters = {"ClusterName": "third", "ClusterSize": "1", "SubnetIds": subnet, "TimeoutSeconds": "120"}
    parameters["RouteTableIds"] = playground.route_table_id
    deployment = playground.deploy("third", parameters, template=release.template)
    assert deployment.ok, deployment.reason

    steps = [(release_0_19, {}), (release_0_19, {"Members": "green"})]
    steps += [(later_release, {}) for later_release in later_releases]
    for step, changes in steps:
        updated = playground.deploy("third", {"ClusterSize": "1", **changes}, template=step.template)
        assert updated.ok, updated.reason

    updated = playground.deploy("third", {"ClusterSize": "1", "Members": "blue"})
    assert updated.ok, updated.reason
    assert list_public_address_flags(world) == [True]
    (endpoint,) = [endpoint for endpoint in playground._list_vpc_endpoints() if endpoint["RouteTableIds"]]
    assert endpoint["RouteTableIds"] == [playground.route_table_id]


# Test a cluster in the VPC that network.yaml creates, using the parameters that the network stack outputs.


def assert_another_vpc_is_refused(world: World, vpc: str) -> None:
    """Deploy the default VPC with sam, and check that nothing was replaced or moved before the refusal."""
    playground, seen = world.playground, len(world.journal_records)
    default = {name: playground.get_required_parameters()[name] for name in ("VpcId", "SubnetIds")}
    refused = world.deploy(1, **default)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert refused.reason.startswith("VpcId cannot be changed")
    assert f"set VpcId={vpc} " in refused.reason
    touched = {record["logical"] for record in world.journal_records[seen:] if record["kind"] == "resource"}
    assert not touched & {"ProviderSecurityGroup", "MemberSecurityGroup", "Inside", "Member1"}


def test_a_cluster_runs_in_a_vpc_of_network_yaml(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    deployment = playground.deploy("network", {}, template=ROOT / "network.yaml")
    assert deployment.ok, deployment.reason
    printed = dict(
        assignment.split("=") for assignment in playground.get_outputs("network")["Parameters"].split()
    )
    world = new_world(playground, "apart")
    world.resize(1, **printed)
    assert_another_vpc_is_refused(world, printed["VpcId"])
    world.resize(2)
    world.delete()
    assert playground.delete_stack("network").ok


# Test the guide's moves between subnets.


def test_guide_adds_a_third_zone_and_moves_only_the_member_whose_subnet_changes(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    blocks = read_command_blocks("docs/guides/networks.md")
    (add_zone,) = blocks["Add a third availability zone"]
    (move,) = blocks["Move to other subnets"]
    first, second, third = playground.get_required_parameters()["SubnetIds"].split(",")
    world = new_world(playground, "spread")
    world.resize(3, SubnetIds=f"{first},{second}")
    desk, ec2 = DocShell(world, tmp_path), playground.client("ec2")

    def list_instances() -> set[str]:
        return {machine.instance for machine in world.machines}

    original = list_instances()
    (third_subnet,) = ec2.describe_subnets(SubnetIds=[third])["Subnets"]
    desk.deploy(add_zone, {"etcd-3": "spread-3", "us-east-1c": third_subnet["AvailabilityZone"]})
    spread = list_instances()
    assert len(spread - original) == 1
    assert f"SubnetIds={first},{second},{third}" in desk.run_commands(["etcd-resize status --parameters"])

    other = playground.nat_subnet_ids[0]
    examples = {"subnet-a,subnet-b,subnet-c": f"{other},{second},{third}", "rtb-a": playground.route_table_id}
    printed = desk.deploy(move, examples)
    assert "\nreplaced: spread-1\n" in printed
    assert len(list_instances() - spread) == 1
    world.delete()


# Test clients in another VPC.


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
