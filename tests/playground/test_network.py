"""network.yaml, in accounts with two and with three availability zones."""

from __future__ import annotations

import os
from unittest import mock

import pytest

from etcd_resize_cli import __main__ as command
from playground.host.tools import ROOT
from playground.load.world import World
from tests.playground.client import Cloud

pytestmark = pytest.mark.stack

TEMPLATE = (ROOT / "network.yaml").read_text(encoding="utf-8")


def zones(cloud: Cloud, stack: str) -> list[str]:
    """The letter of each private subnet's availability zone."""
    subnets = cloud.playground.outputs(stack)["SubnetIds"].split(",")
    described = cloud.ec2.describe_subnets(SubnetIds=subnets)["Subnets"]
    by_subnet = {element["SubnetId"]: element["AvailabilityZone"] for element in described}
    return [by_subnet[subnet][-1] for subnet in subnets]


@pytest.mark.parametrize(("number", "expected"), [(2, "aba"), (3, "abc")])
def test_the_private_subnets_are_in_all_zones_that_the_account_has(
    cloud: Cloud, number: int, expected: str
) -> None:
    order, stack = cloud.playground.control / "zones", f"network-{number}"
    order.write_text(str(number))
    try:
        assert cloud.create(stack, TEMPLATE) == "CREATE_COMPLETE", cloud.playground.reason(stack)
    finally:
        order.unlink()
    assert zones(cloud, stack) == [*expected]
    assert cloud.delete(stack) == "DELETE_COMPLETE"


def test_an_existing_network_keeps_its_subnets_and_its_nat_gateway(cloud: Cloud) -> None:
    """Release 0.3 named the third zone directly, and always had the NAT gateway."""
    now = next(line for line in TEMPLATE.splitlines() if "!Split" in line)
    before = TEMPLATE.replace(now, "      AvailabilityZone: !Select [2, !GetAZs '']")
    before = before.replace("    Condition: WithNat\n", "")
    assert cloud.create("older-network", before) == "CREATE_COMPLETE"
    assert cloud.changes("older-network", TEMPLATE) == []
    assert cloud.delete("older-network") == "DELETE_COMPLETE"


def test_the_nat_gateway_can_be_left_out(cloud: Cloud) -> None:
    assert cloud.create("apart", TEMPLATE, NatGateway="off") == "CREATE_COMPLETE"
    resources = cloud.playground.resources("apart")
    assert {"Private1", "S3Endpoint"} <= set(resources)
    assert {"Nat", "NatAddress", "WayOut"} & set(resources) == set()
    assert cloud.delete("apart") == "DELETE_COMPLETE"


def test_the_zones_can_be_named(cloud: Cloud) -> None:
    named = "us-east-1c,us-east-1a,us-east-1c"
    assert cloud.create("chosen", TEMPLATE, Zones=named, NatGateway="off") == "CREATE_COMPLETE"
    assert zones(cloud, "chosen") == [*"cac"]
    assert cloud.delete("chosen") == "DELETE_COMPLETE"


def test_the_command_names_zones_that_have_the_instance_type_but_not_for_an_existing_stack(
    cloud: Cloud, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["--stack", "offered", "vpc", "--zones"]
    lacking = World(cloud.playground, "offered").ordered("not-offered", "t4g.small us-east-1a")
    with lacking, mock.patch.dict(os.environ, cloud.playground.environment):
        assert command.main(words) == 0
        name, _, value = capsys.readouterr().out.strip().partition("=")
        assert cloud.create("offered", TEMPLATE, **{name: value}, NatGateway="off") == "CREATE_COMPLETE"
        assert zones(cloud, "offered") == [*"bcb"]
        assert (command.main(words), capsys.readouterr().out) == (0, "\n")
    assert cloud.delete("offered") == "DELETE_COMPLETE"
