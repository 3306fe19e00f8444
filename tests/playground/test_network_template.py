"""Test network.yaml in accounts with two and with three availability zones."""

from __future__ import annotations

import os
from unittest import mock

import pytest

from etcd_resize_cli import __main__ as command
from playground.host.tools import ROOT
from playground.load.world import World
from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]

TEMPLATE = (ROOT / "network.yaml").read_text(encoding="utf-8")


def get_subnet_zone_letters(cloud: StackClient, stack: str) -> list[str]:
    """Return the letter of each private subnet's availability zone."""
    subnets = cloud.playground.get_outputs(stack)["SubnetIds"].split(",")
    described = cloud.ec2.describe_subnets(SubnetIds=subnets)["Subnets"]
    by_subnet = {element["SubnetId"]: element["AvailabilityZone"] for element in described}
    return [by_subnet[subnet][-1] for subnet in subnets]


@pytest.mark.parametrize(("number", "expected"), [(2, "aba"), (3, "abc")])
def test_the_private_subnets_are_in_all_zones_that_the_account_has(
    cloud: StackClient, number: int, expected: str
) -> None:
    control_file, stack = cloud.playground.control_dir / "zones", f"network-{number}"
    control_file.write_text(str(number))
    try:
        assert cloud.create(stack, TEMPLATE) == "CREATE_COMPLETE", cloud.playground.get_failure_reason(stack)
    finally:
        control_file.unlink()
    assert get_subnet_zone_letters(cloud, stack) == [*expected]
    assert cloud.delete(stack) == "DELETE_COMPLETE"


def test_an_existing_network_keeps_its_subnets_and_its_nat_gateway(cloud: StackClient) -> None:
    """Release 0.3 named the third zone directly, and always had the NAT gateway."""
    zone_line = next(line for line in TEMPLATE.splitlines() if "!Split" in line)
    old_template = TEMPLATE.replace(zone_line, "      AvailabilityZone: !Select [2, !GetAZs '']")
    old_template = old_template.replace("    Condition: WithNat\n", "")
    assert cloud.create("older-network", old_template) == "CREATE_COMPLETE"
    assert cloud.preview_changes("older-network", TEMPLATE) == []
    assert cloud.delete("older-network") == "DELETE_COMPLETE"


def test_the_nat_gateway_can_be_left_out(cloud: StackClient) -> None:
    assert cloud.create("apart", TEMPLATE, NatGateway="off") == "CREATE_COMPLETE"
    resources = cloud.playground.get_physical_ids("apart")
    assert {"Private1", "S3Endpoint"} <= set(resources)
    assert {"Nat", "NatAddress", "WayOut"} & set(resources) == set()
    assert cloud.delete("apart") == "DELETE_COMPLETE"


def test_availability_zones_can_be_specified(cloud: StackClient) -> None:
    named = "us-east-1c,us-east-1a,us-east-1c"
    assert cloud.create("chosen", TEMPLATE, Zones=named, NatGateway="off") == "CREATE_COMPLETE"
    assert get_subnet_zone_letters(cloud, "chosen") == [*"cac"]
    assert cloud.delete("chosen") == "DELETE_COMPLETE"


def test_vpc_command_prints_zones_that_offer_the_instance_type_only_for_a_new_stack(
    cloud: StackClient, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments = ["--stack", "offered", "vpc", "--zones"]
    type_not_offered = World(cloud.playground, "offered").inject_fault("not-offered", "t4g.small us-east-1a")
    with type_not_offered, mock.patch.dict(os.environ, cloud.playground.environment):
        assert command.main(arguments) == 0
        name, _, value = capsys.readouterr().out.strip().partition("=")
        assert cloud.create("offered", TEMPLATE, **{name: value}, NatGateway="off") == "CREATE_COMPLETE"
        assert get_subnet_zone_letters(cloud, "offered") == [*"bcb"]
        assert (command.main(arguments), capsys.readouterr().out) == (0, "\n")
    assert cloud.delete("offered") == "DELETE_COMPLETE"
