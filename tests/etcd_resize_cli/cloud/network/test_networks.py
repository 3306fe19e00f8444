"""Test that `etcd-resize vpc` finds the network parameters for a cluster, or says what to do."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.planning.network.vpc import ROUTE_TABLES_TAG
from etcd_resize_cli import __main__ as command
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands.catalog import SAM_ABORT_ARGUMENT
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.vpc import INTERNET_ROUTE

ZONES = {
    "use1-az1": "us-east-1c",
    "use1-az2": "us-east-1a",
    "use1-az4": "us-east-1b",
    "use1-az5": "us-east-1f",
}
"""The zone names by zone ID. The names sort in a different order than the IDs."""
DEFAULT_VPC_PARAMETERS = (
    "VpcId=vpc-default SubnetIds=subnet-az1,subnet-az2,subnet-az4"
    " RouteTableIds=rtb-main ClientCidr=172.31.0.0/16"
)
NAT_ROUTE = {"DestinationCidrBlock": "0.0.0.0/0", "NatGatewayId": "nat-1", "State": "active"}
LOCAL_ROUTE = {"DestinationCidrBlock": "172.31.0.0/16", "GatewayId": "local", "State": "active"}


NO_ROLE_NOTE = (
    "Note: PermissionsBoundary is left out, because no service role was found for the stack etcd.\n"
)


def run_vpc_command(account: FakeAccount, *arguments: str) -> tuple[str, str]:
    """Run `etcd-resize vpc`, and return its standard output and standard error."""
    terminal = account.run(" ".join(["etcd-resize vpc", *arguments]))
    assert (terminal.exit_status == 0) == (terminal.stdout != f"{SAM_ABORT_ARGUMENT}\n")
    return terminal.stdout.removesuffix("\n"), terminal.stderr


def run_failing_vpc_command(account: FakeAccount, *arguments: str) -> str:
    """Run `etcd-resize vpc`, check that it prints no parameters, and return its standard error."""
    printed, errors = run_vpc_command(account, *arguments)
    assert printed == SAM_ABORT_ARGUMENT
    return errors


def build_subnet(name: str, zone: str, free_addresses: int = 4091, **overrides: object) -> dict[str, Any]:
    location = {
        "VpcId": "vpc-default",
        "SubnetId": name,
        "AvailabilityZoneId": zone,
        "AvailabilityZone": ZONES.get(zone, zone),
    }
    return {**location, "AvailableIpAddressCount": free_addresses, "Ipv6Native": False, **overrides}


def build_route_table(name: str, subnets: Iterable[str | None], *routes: dict[str, str]) -> dict[str, Any]:
    """Build a route table that is associated with these subnets.

    ``None`` in ``subnets`` makes it the main route table, which applies to all subnets without their own.
    """
    associations = [
        {"Main": not subnet, "RouteTableId": name} | ({"SubnetId": subnet} if subnet else {})
        for subnet in subnets
    ]
    return {
        "VpcId": "vpc-default",
        "RouteTableId": name,
        "Associations": associations,
        "Routes": [LOCAL_ROUTE, *routes],
    }


def build_vpc_endpoint(
    *tables: str, service: str = "com.amazonaws.us-east-1.s3", kind: str = "Gateway"
) -> dict[str, Any]:
    return {
        "VpcId": "vpc-default",
        "ServiceName": service,
        "VpcEndpointType": kind,
        "RouteTableIds": [*tables],
    }


@pytest.fixture
def account() -> FakeAccount:
    """Return a new account: a default VPC with a public subnet in each zone, and no endpoint."""
    created = FakeAccount("us-east-1")
    ec2 = created.ec2
    ec2.vpc["VpcId"], ec2.zones, ec2.endpoints = "vpc-default", {**ZONES}, []
    ec2.subnets = [build_subnet(f"subnet-{zone.partition('-')[2]}", zone) for zone in reversed(ZONES)]
    ec2.route_tables = [build_route_table("rtb-main", [None], INTERNET_ROUTE)]
    ec2.is_offered = lambda instance_type, _: instance_type == "t4g.small"
    return created


def test_default_vpc_of_new_account_is_usable(account: FakeAccount) -> None:
    assert run_vpc_command(account) == (DEFAULT_VPC_PARAMETERS, NO_ROLE_NOTE)


def test_existing_stack_keeps_its_network_parameters(account: FakeAccount) -> None:
    parameters = {"ClientCidr": "", "SubnetIds": "subnet-x,subnet-a", "ClusterSize": "5", "VpcId": "vpc-mine"}
    account.cloudformation.add_stack(parameters=parameters | {"RouteTableIds": "rtb-1"})
    printed, note = run_vpc_command(account)
    assert printed == "VpcId=vpc-mine SubnetIds=subnet-x,subnet-a"
    assert note.startswith("Note: PermissionsBoundary is left out, because the stack etcd exists")
    assert run_vpc_command(account, "vpc-mine", "--instance-type", "m7g.large") == (
        "VpcId=vpc-mine SubnetIds=subnet-x,subnet-a InstanceType=m7g.large",
        note,
    )
    assert "the stack etcd cannot move to another VPC: leave out vpc-default" in run_failing_vpc_command(
        account, "vpc-default"
    )
    account.ec2.endpoints = [build_vpc_endpoint("rtb-main")]
    printed, _ = run_vpc_command(account, "--stack-name", "second", "vpc-default")
    assert printed == DEFAULT_VPC_PARAMETERS.replace("RouteTableIds=rtb-main ", "")


@pytest.mark.parametrize(
    "other", [{"status": "REVIEW_IN_PROGRESS"}, {"parameters": {"Range": "10.0.0.0/20"}}]
)
def test_stack_without_a_vpc_is_ignored(account: FakeAccount, other: dict[str, Any]) -> None:
    account.cloudformation.add_stack(**other)
    assert run_vpc_command(account)[0] == DEFAULT_VPC_PARAMETERS


def test_only_route_tables_without_an_endpoint_get_one(account: FakeAccount) -> None:
    account.ec2.route_tables.append(build_route_table("rtb-own", ["subnet-az2", "subnet-az4"], NAT_ROUTE))
    assert "RouteTableIds=rtb-main,rtb-own " in run_vpc_command(account)[0]
    account.ec2.endpoints = [
        build_vpc_endpoint("rtb-own"),
        build_vpc_endpoint("rtb-main", service="com.amazonaws.us-east-1.dynamodb"),
        build_vpc_endpoint(kind="Interface"),
    ]
    assert "RouteTableIds=rtb-main " in run_vpc_command(account)[0]
    account.ec2.endpoints.append(build_vpc_endpoint("rtb-main"))
    assert "RouteTableIds" not in run_vpc_command(account)[0]


def test_second_stack_names_the_route_tables_of_a_shared_endpoint(account: FakeAccount) -> None:
    """Otherwise, the endpoint could be deleted with the first stack."""
    account.ec2.endpoints = [
        build_vpc_endpoint("rtb-main") | {"Tags": [{"Key": ROUTE_TABLES_TAG, "Value": "rtb-main"}]}
    ]
    assert run_vpc_command(account)[0] == DEFAULT_VPC_PARAMETERS


def test_private_subnets_are_preferred(account: FakeAccount) -> None:
    account.ec2.vpc |= {"VpcId": "vpc-default", "IsDefault": False}
    account.ec2.subnets += [build_subnet("subnet-private", "use1-az2"), build_subnet("subnet-zz", "use1-az1")]
    account.ec2.route_tables.append(build_route_table("rtb-private", ["subnet-private"], NAT_ROUTE))
    printed, _ = run_vpc_command(account, "vpc-default")
    assert "SubnetIds=subnet-az1,subnet-private,subnet-az4 RouteTableIds=rtb-main,rtb-private" in printed


def test_subnets_where_no_member_can_run_are_left_out(account: FakeAccount) -> None:
    offered = {
        "t4g.small": ["use1-az2", "use1-az4", "use1-az5", "use1-lax1-az1"],
        "m7g.large": ["use1-az1"],
    }
    account.ec2.zones["use1-lax1-az1"] = "us-east-1-lax-1a"
    account.ec2.is_offered = lambda instance_type, zone: zone in offered[instance_type]
    account.ec2.subnets += [
        build_subnet("subnet-0local", "use1-lax1-az1"),
        build_subnet("subnet-0v6", "use1-az4", Ipv6Native=True),
        build_subnet("subnet-0full", "use1-az4", free_addresses=7),
        build_subnet("subnet-0outpost", "use1-az4", OutpostArn="arn:aws:outposts:1"),
    ]
    assert run_vpc_command(account)[0].startswith(
        "VpcId=vpc-default SubnetIds=subnet-az2,subnet-az4,subnet-az5 "
    )
    printed, errors = run_vpc_command(account, "--instance-type", "m7g.large")
    assert printed.startswith("VpcId=vpc-default SubnetIds=subnet-az1 ")
    assert printed.endswith(" InstanceType=m7g.large")
    assert "not in three zones" in errors


def test_unmet_network_requirements_are_reported_with_remedy(account: FakeAccount) -> None:
    assert "us-east-1 has no x1.large: choose another InstanceType" in run_failing_vpc_command(
        account, "--instance-type", "x1.large"
    )
    for name, option in (
        ("EnableDnsSupport", "--enable-dns-support"),
        ("EnableDnsHostnames", "--enable-dns-hostnames"),
    ):
        account.ec2.vpc_attributes[name] = False
        command = f"aws ec2 modify-vpc-attribute --vpc-id vpc-default {option}"
        assert command in run_failing_vpc_command(account, "vpc-default")
        account.ec2.vpc_attributes[name] = True
    for subnet in account.ec2.subnets:
        subnet["AvailableIpAddressCount"] = 3
    assert "vpc-default has no subnet that can be used" in run_failing_vpc_command(account)
    account.ec2.vpc["InstanceTenancy"] = "dedicated"
    assert "vpc-default is for dedicated instances" in run_failing_vpc_command(account)
    account.ec2.vpc["IsDefault"] = False
    assert "aws ec2 create-default-vpc" in run_failing_vpc_command(account)
    assert "there is no vpc-other in us-east-1" in run_failing_vpc_command(account, "vpc-other")


def test_shared_vpc_omits_endpoint_and_domain_and_names_the_owner(account: FakeAccount) -> None:
    account.ec2.vpc["OwnerId"] = "456"
    account.responses = {
        "describe_vpc_attribute": build_error("Refused", "not yours"),
        "describe_vpc_endpoints": build_error("Refused", "not yours"),
    }
    printed, errors = run_vpc_command(account, "vpc-default")
    assert printed == DEFAULT_VPC_PARAMETERS.replace("RouteTableIds=rtb-main ", "") + " Domain=off"
    assert "belongs to the account 456" in errors
    assert "Domain=off, and its endpoints are IP addresses" in errors


@pytest.mark.parametrize("operation", ["describe_stacks", "describe_vpcs", "describe_subnets"])
def test_aws_error_is_printed(account: FakeAccount, operation: str) -> None:
    refusal = "The security token included in the request is expired"
    account.responses = {operation: build_error("Refused", refusal)}
    assert run_failing_vpc_command(account) == f"{refusal}\n"


def test_invalid_option_also_stops_sam(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        command.main(["vpc", "--vpc"])
    assert capsys.readouterr().out == f"{SAM_ABORT_ARGUMENT}\n"


def test_an_update_to_another_vpc_is_refused_before_aws_is_asked(account: FakeAccount) -> None:
    account.cloudformation.add_stack(parameters={"VpcId": "vpc-old"})
    stack = get_stack(account.connect(), "etcd")
    with pytest.raises(CommandError, match=r"^VpcId cannot be changed, .*: set VpcId=vpc-old "):
        StackChanger(account.connect(), "etcd", Mock()).update(stack, {"VpcId": "vpc-new"})
    assert account.list_requests("create_change_set") == []
