"""The examples, which nest this project's template. They are built and deployed as their page says."""

from __future__ import annotations

import ipaddress
import json
import ssl
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from playground.machines.userdata import fetches
from tests.support.desk import Desk
from tests.support.names import endpoint_addresses
from tests.support.origin import Origin
from tests.support.pages import blocks

pytestmark = [pytest.mark.stack, pytest.mark.timeout(400)]

NewWorld = Callable[[Playground, str], World]
PAGE = blocks("examples/README.md")
ONE = {"ClusterSize=3": "ClusterSize=1"}
"""One member shows the same as three, but faster."""
AS_RELEASE_0_2_SAID = ["sam deploy --stack-name plain --parameter-overrides ClusterSize=1"]
BUNDLE = "--cacert=etcd-client/ca.pem --cert=etcd-client/client.pem --key=etcd-client/client-key.pem"


@pytest.fixture(autouse=True)
def _without_sums(playground: Playground) -> None:
    if playground.kind == "container":
        pytest.skip(
            "a container checks the sum of its etcd, and the examples cannot be told that of an archive here"
        )


def etcdctl(desk: Desk, world: World, command: str, options: str = "") -> str:
    """What etcdctl prints about a stack's cluster."""
    endpoints = world.playground.outputs(world.stack)["ClientEndpoints"]
    return desk.type([f"etcdctl --endpoints={endpoints} {options} {command}"])


def members(desk: Desk, world: World, options: str = "") -> list[str]:
    """The names of the members that have started."""
    listed = etcdctl(desk, world, "member list", options).splitlines()
    return sorted(line.split(", ")[2] for line in listed if ", started, " in line)


def vpc_policy(playground: Playground) -> str:
    """The ARN of a policy like AWS's AmazonVPCFullAccess, which the playground lacks."""
    all_resources = {
        "Version": "2012-10-17",
        "Statement": {"Effect": "Allow", "Action": "ec2:*", "Resource": "*"},
    }
    created = playground.client("iam").create_policy(
        PolicyName="vpc", PolicyDocument=json.dumps(all_resources)
    )
    return str(created["Policy"]["Arn"])


@pytest.mark.long
def test_a_cluster_in_a_vpc_of_its_own_grows_by_the_number_outside(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "vpc")
    desk = Desk(world, tmp_path / "clone", Origin(tmp_path / "origin"))
    (new,), (_, larger) = PAGE["With the service role"], PAGE["Cluster with its own VPC"]
    inside = ipaddress.ip_network(f"{playground.network}.128.0/20")
    here = {**ONE, "10.0.0.0/20": str(inside), "123456789012": "000000000000"}
    with pytest.raises(AssertionError, match="ROLLBACK_COMPLETE"):
        desk.type(new, {**here, " ManagedPolicyArns=arn:aws:iam::aws:policy/AmazonVPCFullAccess": ""})
    assert "role/etcd-resize/AWSCloudFormation is not authorized to perform: ec2:" in playground.reason("vpc")
    world.delete()
    desk.deploy(new[1:], {**here, "arn:aws:iam::aws:policy/AmazonVPCFullAccess": vpc_policy(playground)})
    assert (playground.describe("vpc") or {})["RoleARN"].endswith(":role/etcd-resize")
    outputs = playground.outputs("vpc")
    desk.type([outputs["ClientBundleCommand"]])
    assert members(desk, world, BUNDLE) == ["etcd-1"]
    desk.deploy(larger, {"ClusterSize=5": "ClusterSize=2"})
    assert members(desk, world, BUNDLE) == ["etcd-1", "etcd-2"]
    addresses = endpoint_addresses(playground, "vpc")
    assert len(addresses) == 2
    assert all(ipaddress.ip_address(address) in inside for address in addresses)
    world.delete()
    assert outputs["VpcId"] not in {vpc["VpcId"] for vpc in playground.client("ec2").describe_vpcs()["Vpcs"]}
    assert not {*addresses} & {machine.address for machine in playground.machines()}


@pytest.mark.long
def test_a_cluster_without_tls_refuses_a_name_twice_is_joined_and_left_again(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, other = new_world(playground, "plain"), new_world(playground, "more")
    desk = Desk(world, tmp_path / "clone", Origin(tmp_path / "origin"))
    playground.remove_endpoint()  # the example creates it
    (plain,) = PAGE["Without TLS"]
    (join,) = PAGE["Join an existing cluster"]
    (why,) = PAGE["A deployment fails"]
    desk.deploy(plain, ONE)
    etcdctl(desk, world, "put kept yes")
    before = world.frozen()
    with pytest.raises(AssertionError, match="type is not permitted"):
        desk.type(["sam build", *AS_RELEASE_0_2_SAID])  # this builds the project's own template
    assert world.frozen() == before
    outputs = playground.outputs("plain")
    all_members = f"{playground.network}.0.0/16"
    existing = {
        "http://10.0.0.5:2379": outputs["ClientEndpoints"],
        "sg-0123456789abcdef0": outputs["MemberSecurityGroupId"],
        "10.0.0.0/16": all_members,
    }
    with pytest.raises(AssertionError, match="ROLLBACK_COMPLETE"):
        desk.type(join, {**existing, "ClusterSize=1": "ClusterSize=1 ClusterName=etcd"})
    assert "already has the name etcd-1" in desk.type(why, {"vpc": "more"})
    other.delete()
    desk.type(join[1:], existing)  # the build is done already
    assert members(desk, world) == ["etcd-1", "more-1"]
    (group,) = playground.client("ec2").describe_security_groups(GroupIds=[outputs["MemberSecurityGroupId"]])[
        "SecurityGroups"
    ]
    assert all_members in [
        ip_range["CidrIp"] for rule in group["IpPermissions"] for ip_range in rule["IpRanges"]
    ]
    other.delete()
    assert members(desk, world) == ["etcd-1"]
    assert etcdctl(desk, world, "get kept --print-value-only") == "yes\n"


@pytest.mark.long
def test_members_on_flatcar_boot_from_an_ignition_document(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "flatcar")
    desk = Desk(world, tmp_path / "clone", Origin(tmp_path / "origin"))
    playground.remove_endpoint()  # the example creates it
    (flatcar,) = PAGE["Flatcar"]
    image = "ami-0fedcba9876543210"
    clients = f"ClientCidr={playground.network}.0.0/16"
    desk.deploy(flatcar, {**ONE, "ClientCidr=10.0.0.0/16": clients, "ami-0123456789abcdef0": image})
    outputs = playground.outputs("flatcar")
    desk.type([outputs["ClientBundleCommand"]])
    assert members(desk, world, BUNDLE) == ["etcd-1"]
    (machine,) = [
        machine
        for machine in playground.machines()
        if {machine.address} == endpoint_addresses(playground, "flatcar")
    ]
    assert machine.image == image
    elsewhere = fetches(machine.user_data)
    assert elsewhere
    trusted = ssl.create_default_context(cafile=playground.environment["AWS_CA_BUNDLE"])
    with urllib.request.urlopen(elsewhere[0], context=trusted) as document:  # noqa: S310 - it is https
        units = json.load(document)["systemd"]["units"]
    masked = sorted(unit["name"] for unit in units if unit.get("mask"))
    assert masked == ["locksmithd.service", "update-engine.service"]
