"""Test the parsing and validation of stack parameters on the command line."""

from __future__ import annotations

import pytest

from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.errors import CommandError

PARAMETER_TYPES = {
    "ClusterSize": "Number",
    "SubnetIds": "List<AWS::EC2::Subnet::Id>",
    "RouteTableIds": "CommaDelimitedList",
    "SnapshotRate": "String",
    "VpcId": "AWS::EC2::VPC::Id",
}


@pytest.mark.parametrize(
    ("words", "values"),
    [
        (["ClusterSize=3"], {"ClusterSize": "3"}),
        (["SubnetIds=subnet-1, subnet-2"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["SubnetIds=subnet-1,", "subnet-2", "VpcId=vpc-1"], {"SubnetIds": "subnet-1,subnet-2", "VpcId": "vpc-1"}),
        (["SubnetIds=subnet-1", ",subnet-2"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["SubnetIds=“subnet-1”\u00a0; 'subnet-2'"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["VpcId = vpc-1 "], {"VpcId": "vpc-1"}),
        (["RouteTableIds="], {"RouteTableIds": ""}),
        (["SnapshotRate=cron(0 3 * * ? *)"], {"SnapshotRate": "cron(0 3 * * ? *)"}),
    ],
)  # fmt: skip
def test_parameter_values_are_normalized(words: list[str], values: dict[str, str]) -> None:
    assert parameters.parse_assignments(words, PARAMETER_TYPES) == values


def test_invalid_value_is_refused_with_list_of_allowed_values() -> None:
    parameters.check_allowed_values(
        {"ClusterSize": "5", "Tls": "on", "VpcId": "vpc-1"}, release_template.get_allowed_values()
    )
    with pytest.raises(CommandError, match=r"^ClusterSize must be one of 1, 2, 3, 4, 5, 6, 7, and not '9'$"):
        parameters.check_allowed_values({"ClusterSize": "9"}, release_template.get_allowed_values())


def test_all_parameter_errors_are_reported_with_suggestions() -> None:
    with pytest.raises(CommandError) as refused:
        parameters.parse_assignments(
            ["ClusterSice=3", "vpcid=vpc-1", "Colour=red", "VpcId", "ClusterSize=1", "ClusterSize=2"],
            PARAMETER_TYPES,
        )
    assert str(refused.value).split("; ") == [
        "there is no parameter ClusterSice: do you mean ClusterSize?",
        "there is no parameter vpcid: do you mean VpcId?",
        "there is no parameter Colour",
        "ClusterSize is there twice",
        "'VpcId' has no value: type NAME=VALUE, like ClusterSize=3",
    ]
