"""Test parameter values with surrounding spaces, which the template itself must remove."""

from __future__ import annotations

import json
from typing import Any

import pytest
import yaml
from botocore.exceptions import ClientError

from etcd_resize_cli.templates import TemplateLoader
from playground.host.tools import ROOT
from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.ci, pytest.mark.stack]

SECURITY_GROUP_PARAMETERS = ("ClientSecurityGroupId", "PrometheusSecurityGroupId", "ExistingSecurityGroupId")


def build_security_group_template() -> str:
    """Build a template with only the members' security group, and the parameters and conditions of its rules."""
    full_template: dict[str, Any] = yaml.load((ROOT / "template.yaml").read_text(), TemplateLoader)  # noqa: S506 - a safe one
    conditions = ("HasClientCidr", "HasClientSecurityGroup", "HasPrometheus", "HasExistingSecurityGroup")
    provider_group = {"GroupDescription": "the function", "VpcId": {"Ref": "VpcId"}}
    return json.dumps(
        {
            "Parameters": {
                name: full_template["Parameters"][name]
                for name in (*SECURITY_GROUP_PARAMETERS, "ClientCidr", "ClusterName", "VpcId")
            },
            "Conditions": {name: full_template["Conditions"][name] for name in conditions},
            "Resources": {
                "ProviderSecurityGroup": {"Type": "AWS::EC2::SecurityGroup", "Properties": provider_group},
                "MemberSecurityGroup": full_template["Resources"]["MemberSecurityGroup"],
            },
        }
    )


def test_member_security_group_rules_ignore_surrounding_spaces(cloud: StackClient) -> None:
    values = {"ClientCidr": "10.1.0.0/16"} | {
        name: f"sg-{number:08}" for number, name in enumerate(SECURITY_GROUP_PARAMETERS)
    }
    parameters = {"VpcId": cloud.playground.vpc_id, **values}
    assert cloud.create("pasted", build_security_group_template(), **parameters) == "CREATE_COMPLETE"
    group = cloud.playground.get_physical_ids("pasted")["MemberSecurityGroup"]

    def rules() -> Any:
        (response,) = cloud.ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"]
        return response["IpPermissions"]

    before = rules()
    assert all(value in str(before) for value in values.values())
    padded_values = {name: f" {value} " for name, value in values.items()}
    assert (
        cloud.update("pasted", build_security_group_template(), **parameters | padded_values)
        == "UPDATE_COMPLETE"
    )
    assert rules() == before
    assert ("MemberSecurityGroup", "UPDATE_IN_PROGRESS") not in cloud.list_resource_statuses("pasted")
    cloud.delete("pasted")


@pytest.mark.parametrize("typed", ["{subnet},", "{subnet}, subnet-none", ""])
def test_unknown_subnet_is_refused_before_anything_is_created(cloud: StackClient, typed: str) -> None:
    """If a user types a space between two subnets, sam sends the first of these values."""
    declared = {"Subnets": {"Type": "List<AWS::EC2::Subnet::Id>"}}
    subnet_template = json.dumps(
        {"Parameters": declared, "Resources": {"Topic": {"Type": "AWS::SNS::Topic"}}}
    )
    subnet = cloud.playground.subnet_ids[0]
    with pytest.raises(ClientError, match="for parameter name Subnets does not exist"):
        cloud.create("no-subnet", subnet_template, Subnets=typed.format(subnet=subnet))
    assert cloud.create("subnets", subnet_template, Subnets=f"{subnet}, {subnet}") == "CREATE_COMPLETE"
    cloud.delete("subnets")
