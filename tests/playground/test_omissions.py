"""The playground omits the fields that AWS omits, and the command copes with it."""

from __future__ import annotations

import json
import os
from unittest import mock

import pytest

from etcd_resize_cli import __main__ as command
from playground.load.world import World
from tests.playground.client import LONELY, Cloud

pytestmark = pytest.mark.stack


def test_a_failed_creation_is_explained_without_optional_fields(
    cloud: Cloud, capsys: pytest.CaptureFixture[str]
) -> None:
    properties = {"ServiceToken": cloud.provider, "CreateFails": "it was told to fail"}
    template = {"Resources": {"Cluster": {"Type": "Custom::EtcdCluster", "Properties": properties}}}
    cloud.api.create_stack(StackName="sparse", TemplateBody=json.dumps(template))
    assert cloud.playground.rest("sparse") == "ROLLBACK_COMPLETE"
    assert not {"Outputs", "Parameters"} & cloud.api.describe_stacks(StackName="sparse")["Stacks"][0].keys()
    assert any("ResourceStatusReason" not in event for event in cloud.raw_events("sparse"))

    order = World(cloud.playground, "sparse").ordered("omit-optional")
    with order, mock.patch.dict(os.environ, cloud.playground.environment):
        assert "ResourceTypes" not in cloud.api.get_template_summary(StackName="sparse")
        assert any("PhysicalResourceId" not in event for event in cloud.raw_events("sparse"))
        command.main(["--stack", "sparse", "why"])
        assert "it was told to fail" in capsys.readouterr().out
        assert command.main(["--stack", "sparse", "resize", "3"]) == 1
        assert "the first deploy of sparse failed" in capsys.readouterr().err
    assert cloud.delete("sparse") == "DELETE_COMPLETE"


def test_a_terminated_instance_has_no_network(cloud: Cloud) -> None:
    assert cloud.create("ended", LONELY, **cloud.lonely()) == "CREATE_COMPLETE"
    instance = cloud.machine().instance
    assert cloud.delete("ended") == "DELETE_COMPLETE"
    (described,) = cloud.ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"]
    assert not {"PrivateIpAddress", "PublicIpAddress", "SubnetId", "VpcId"} & described.keys()
