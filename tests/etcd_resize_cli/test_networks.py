"""`etcd-resize vpc` finds the parameters for a cluster in a VPC, or says what to do."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.planning.vpc import TABLES
from etcd_resize_cli import __main__ as command
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.problem import Failed

ZONES = {
    "use1-az1": "us-east-1c",
    "use1-az2": "us-east-1a",
    "use1-az4": "us-east-1b",
    "use1-az5": "us-east-1f",
}
"""The zones' names have a different order than their IDs."""
DEFAULT = "VpcId=vpc-default SubnetIds=subnet-az1,subnet-az2,subnet-az4 RouteTableIds=rtb-main ClientCidr=172.31.0.0/16"
INTERNET = {"DestinationCidrBlock": "0.0.0.0/0", "GatewayId": "igw-1", "State": "active"}
NAT = {"DestinationCidrBlock": "0.0.0.0/0", "NatGatewayId": "nat-1", "State": "active"}
LOCAL = {"DestinationCidrBlock": "172.31.0.0/16", "GatewayId": "local", "State": "active"}


FILTERS = {
    "is-default": "IsDefault",
    "vpc-id": "VpcId",
    "availability-zone-id": "AvailabilityZoneId",
    "instance-type": "InstanceType",
}
"""The field that each filter compares (https://docs.aws.amazon.com/AWSEC2/latest/APIReference/)."""


class Account:
    """A fake of a new account: a default VPC with a public subnet in each zone, and no endpoint."""

    region = "us-east-1"
    number = "123"

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self.vpc = {"VpcId": "vpc-default", "CidrBlock": "172.31.0.0/16", "OwnerId": "123", "IsDefault": True}
        self.vpc["InstanceTenancy"] = "default"
        self.subnets = [subnet(f"subnet-{zone.partition('-')[2]}", zone) for zone in reversed(ZONES)]
        self.tables = [table("rtb-main", [None], INTERNET)]
        self.offered = {"t4g.small": list(ZONES)}
        self.endpoints: list[dict[str, Any]] = []
        self.stacks: list[dict[str, Any]] = []
        self.dns = {"EnableDnsSupport": True, "EnableDnsHostnames": True}
        self.refusals: dict[str, str] = {}

    def client(self, _: str) -> Account:
        """The same client for all services."""
        return self

    def __getattr__(self, operation: str) -> Any:
        if not operation.startswith("describe_"):
            raise AttributeError(operation)
        return lambda **request: self._answer(operation, request)

    def _answer(self, operation: str, request: dict[str, Any]) -> dict[str, Any]:
        if refusal := self.refusals.get(operation):
            raise ClientError({"Error": {"Code": "Refused", "Message": refusal}}, operation)
        if operation == "describe_stacks":
            if matches := [stack for stack in self.stacks if stack["StackName"] == request["StackName"]]:
                return {"Stacks": matches}
            raise ClientError(
                {"Error": {"Code": "ValidationError", "Message": "it does not exist"}}, operation
            )
        if operation == "describe_vpc_attribute":
            name = request["Attribute"][0].upper() + request["Attribute"][1:]
            return {name: {"Value": self.dns[name]}}
        responses = {
            "describe_vpcs": ("Vpcs", [self.vpc]),
            "describe_vpc_endpoints": ("VpcEndpoints", self.endpoints),
            "describe_subnets": ("Subnets", self.subnets),
            "describe_route_tables": ("RouteTables", self.tables),
            "describe_instance_type_offerings": (
                "InstanceTypeOfferings",
                [
                    {"InstanceType": kind, "Location": zone}
                    for kind, zones in self.offered.items()
                    for zone in zones
                ],
            ),
        }
        kind, matches = responses[operation]
        for condition in request.get("Filters", []):
            field = FILTERS[condition["Name"]]
            matches = [
                entry for entry in matches if str(entry[field]).lower() in map(str.lower, condition["Values"])
            ]
        return {kind: matches}

    def ask(self, *words: str) -> tuple[str, str]:
        """What the command prints, and what it says to the user."""
        status = command.main(["vpc", *words])
        printed, errors = self._capsys.readouterr()
        assert (status == 0) == (printed != f"{command.STOPS_SAM}\n")
        return printed.removesuffix("\n"), errors

    def refused(self, *words: str) -> str:
        """What the command says to the user when it prints no parameters."""
        printed, errors = self.ask(*words)
        assert printed == command.STOPS_SAM
        return errors


def subnet(name: str, zone: str, free: int = 4091, **more: object) -> dict[str, Any]:
    here = {"VpcId": "vpc-default", "SubnetId": name, "AvailabilityZoneId": zone}
    return {**here, "AvailableIpAddressCount": free, "Ipv6Native": False, **more}


def table(name: str, subnets: Iterable[str | None], *routes: dict[str, str]) -> dict[str, Any]:
    """A route table. None in ``subnets`` makes it the main table, for all subnets without their own."""
    associations = [
        {"Main": not subnet, "RouteTableId": name} | ({"SubnetId": subnet} if subnet else {})
        for subnet in subnets
    ]
    return {
        "VpcId": "vpc-default",
        "RouteTableId": name,
        "Associations": associations,
        "Routes": [LOCAL, *routes],
    }


def endpoint(
    *tables: str, service: str = "com.amazonaws.us-east-1.s3", kind: str = "Gateway"
) -> dict[str, Any]:
    return {
        "VpcId": "vpc-default",
        "ServiceName": service,
        "VpcEndpointType": kind,
        "RouteTableIds": [*tables],
    }


def stack(name: str = "etcd", status: str = "UPDATE_COMPLETE", **parameters: str) -> dict[str, Any]:
    described = [{"ParameterKey": key, "ParameterValue": value} for key, value in parameters.items()]
    return {"StackName": name, "StackId": name, "StackStatus": status, "Parameters": described}


@pytest.fixture
def account(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Account:
    fake = Account(capsys)
    monkeypatch.setattr("etcd_resize_cli.cloud.account.Account", lambda *_: fake)
    return fake


def test_the_default_vpc_of_a_new_account_will_do(account: Account) -> None:
    assert account.ask() == (DEFAULT, "")


def test_a_stack_that_exists_keeps_all_that_it_has(account: Account) -> None:
    has = {"ClientCidr": "", "SubnetIds": "subnet-x,subnet-a", "ClusterSize": "5", "VpcId": "vpc-mine"}
    account.stacks = [stack(**has, RouteTableIds="rtb-1")]
    assert account.ask() == ("VpcId=vpc-mine SubnetIds=subnet-x,subnet-a", "")
    assert account.ask("vpc-mine", "--instance-type", "m7g.large") == (
        "VpcId=vpc-mine SubnetIds=subnet-x,subnet-a InstanceType=m7g.large",
        "",
    )
    assert "the stack etcd cannot move to another VPC: leave out vpc-default" in account.refused(
        "vpc-default"
    )
    account.endpoints = [endpoint("rtb-main")]
    printed, _ = account.ask("--stack-name", "second", "vpc-default")
    assert printed == DEFAULT.replace("RouteTableIds=rtb-main ", "")


@pytest.mark.parametrize("other", [stack(status="REVIEW_IN_PROGRESS"), stack(Range="10.0.0.0/20")])
def test_a_stack_without_a_vpc_does_not_count(account: Account, other: dict[str, Any]) -> None:
    account.stacks = [other]
    assert account.ask() == (DEFAULT, "")


def test_only_route_tables_without_an_endpoint_get_one(account: Account) -> None:
    account.tables.append(table("rtb-own", ["subnet-az2", "subnet-az4"], NAT))
    assert "RouteTableIds=rtb-main,rtb-own " in account.ask()[0]
    account.endpoints = [
        endpoint("rtb-own"),
        endpoint("rtb-main", service="com.amazonaws.us-east-1.dynamodb"),
        endpoint(kind="Interface"),
    ]
    assert "RouteTableIds=rtb-main " in account.ask()[0]
    account.endpoints.append(endpoint("rtb-main"))
    assert "RouteTableIds" not in account.ask()[0]


def test_second_stack_names_the_route_tables_of_a_shared_endpoint(account: Account) -> None:
    """Otherwise, the endpoint could be deleted with the first stack."""
    account.endpoints = [endpoint("rtb-main") | {"Tags": [{"Key": TABLES, "Value": "rtb-main"}]}]
    assert account.ask()[0] == DEFAULT


def test_private_subnets_come_first(account: Account) -> None:
    account.vpc |= {"VpcId": "vpc-default", "IsDefault": False}
    account.subnets += [subnet("subnet-private", "use1-az2"), subnet("subnet-zz", "use1-az1")]
    account.tables.append(table("rtb-private", ["subnet-private"], NAT))
    printed, _ = account.ask("vpc-default")
    assert "SubnetIds=subnet-az1,subnet-private,subnet-az4 RouteTableIds=rtb-main,rtb-private" in printed


def test_subnets_where_no_member_can_run_are_left_out(account: Account) -> None:
    account.offered = {
        "t4g.small": ["use1-az2", "use1-az4", "use1-az5", "use1-lax1-az1"],
        "m7g.large": ["use1-az1"],
    }
    account.subnets += [
        subnet("subnet-0local", "use1-lax1-az1"),
        subnet("subnet-0v6", "use1-az4", Ipv6Native=True),
        subnet("subnet-0full", "use1-az4", free=7),
        subnet("subnet-0outpost", "use1-az4", OutpostArn="arn:aws:outposts:1"),
    ]
    assert account.ask()[0].startswith("VpcId=vpc-default SubnetIds=subnet-az2,subnet-az4,subnet-az5 ")
    printed, errors = account.ask("--instance-type", "m7g.large")
    assert printed.startswith("VpcId=vpc-default SubnetIds=subnet-az1 ")
    assert printed.endswith(" InstanceType=m7g.large")
    assert "not in three zones" in errors


def test_what_is_missing_is_named_with_what_to_do(account: Account) -> None:
    assert "us-east-1 has no x1.large: choose another InstanceType" in account.refused(
        "--instance-type", "x1.large"
    )
    for name, option in (
        ("EnableDnsSupport", "--enable-dns-support"),
        ("EnableDnsHostnames", "--enable-dns-hostnames"),
    ):
        account.dns[name] = False
        command = f"aws ec2 modify-vpc-attribute --vpc-id vpc-default {option}"
        assert command in account.refused("vpc-default")
        account.dns[name] = True
    for subnet in account.subnets:
        subnet["AvailableIpAddressCount"] = 3
    assert "vpc-default has no subnet that can be used" in account.refused()
    account.vpc["InstanceTenancy"] = "dedicated"
    assert "vpc-default is for dedicated instances" in account.refused()
    account.vpc["IsDefault"] = False
    assert "aws ec2 create-default-vpc" in account.refused()
    assert "there is no vpc-other in us-east-1" in account.refused("vpc-other")


def test_a_shared_vpc_needs_its_owner(account: Account) -> None:
    account.vpc["OwnerId"] = "456"
    account.refusals = {"describe_vpc_attribute": "not yours", "describe_vpc_endpoints": "not yours"}
    printed, errors = account.ask("vpc-default")
    assert printed == DEFAULT.replace("RouteTableIds=rtb-main ", "") + " Domain=off"
    assert "belongs to the account 456" in errors


@pytest.mark.parametrize("operation", ["describe_stacks", "describe_vpcs", "describe_subnets"])
def test_a_refusal_of_aws_is_shown(account: Account, operation: str) -> None:
    refusal = "The security token included in the request is expired"
    account.refusals = {operation: refusal}
    assert account.refused() == f"{refusal}\n"


def test_a_wrong_option_stops_sam_as_well(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        command.main(["vpc", "--vpc"])
    assert capsys.readouterr().out == f"{command.STOPS_SAM}\n"


def test_an_update_to_another_vpc_is_refused_before_aws_is_asked() -> None:
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {"VpcId": "vpc-old"}, {})
    account = Mock()
    account.client().get_template_summary.return_value = {"Parameters": []}
    with pytest.raises(Failed, match=r"^VpcId cannot be changed, .*: set VpcId=vpc-old "):
        Changer(account, "etcd", Mock()).update(stack, {"VpcId": "vpc-new"})
    account.client().create_change_set.assert_not_called()
