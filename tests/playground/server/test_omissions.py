"""Test that the playground omits the same fields as AWS, and that the command handles their absence."""

from __future__ import annotations

import json
import os
from unittest import mock

import pytest

from etcd_resize_cli import __main__ as command
from playground.load.world import World
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]


def test_a_failed_creation_is_explained_without_optional_fields(
    cloud: StackClient, capsys: pytest.CaptureFixture[str]
) -> None:
    properties = {"ServiceToken": cloud.provider, "CreateFails": "it was told to fail"}
    template = {"Resources": {"Cluster": {"Type": "Custom::EtcdCluster", "Properties": properties}}}
    cloud.cloudformation.create_stack(StackName="sparse", TemplateBody=json.dumps(template))
    assert cloud.playground.wait_for_stack_operation("sparse") == "ROLLBACK_COMPLETE"
    assert (
        not {"Outputs", "Parameters"}
        & cloud.cloudformation.describe_stacks(StackName="sparse")["Stacks"][0].keys()
    )
    assert any("ResourceStatusReason" not in event for event in cloud.list_stack_events("sparse"))

    omit_optional = World(cloud.playground, "sparse").inject_fault("omit-optional")
    with omit_optional, mock.patch.dict(os.environ, cloud.playground.environment):
        assert "ResourceTypes" not in cloud.cloudformation.get_template_summary(StackName="sparse")
        assert any("PhysicalResourceId" not in event for event in cloud.list_stack_events("sparse"))
        command.main(["--stack", "sparse", "why"])
        assert "it was told to fail" in capsys.readouterr().out
        assert command.main(["--stack", "sparse", "resize", "3"]) == 1
        assert "the first deploy of sparse failed" in capsys.readouterr().err
    assert cloud.delete("sparse") == "DELETE_COMPLETE"


def test_a_terminated_instance_has_no_network(cloud: StackClient) -> None:
    assert (
        cloud.create("ended", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters())
        == "CREATE_COMPLETE"
    )
    instance = cloud.wait_for_machine().instance
    assert cloud.delete("ended") == "DELETE_COMPLETE"
    (described,) = cloud.ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"]
    assert not {"PrivateIpAddress", "PublicIpAddress", "SubnetId", "VpcId"} & described.keys()
