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

OUTPUT_TEMPLATE = """
Parameters: {Provider: {Type: String}, Value: {Type: String, Default: a}, Fails: {Type: String, Default: ''}}
Resources:
  A: {Type: Custom::Test, Properties: {ServiceToken: !Ref Provider, Value: !Ref Value, UpdateFails: !Ref Fails}}
Outputs: {Value: {Value: !Ref Value}}
"""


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
        assert "accepts no update in ROLLBACK_COMPLETE" in capsys.readouterr().err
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


def describe_as_product(cloud: StackClient, name: str) -> tuple[str, bool]:
    """Return the status of a stack, and whether it has outputs, as every client but the observer sees them."""
    (stack,) = cloud.cloudformation.describe_stacks(StackName=name)["Stacks"]
    return stack["StackStatus"], "Outputs" in stack


def test_descriptions_are_outdated_and_lack_outputs_with_the_control(cloud: StackClient) -> None:
    world = World(cloud.playground, "lagging")
    assert cloud.create("lagging", OUTPUT_TEMPLATE) == "CREATE_COMPLETE"
    with world.inject_fault("eventual-consistency"), world.inject_fault("hold", "Update Custom::Test"):
        cloud.start_update("lagging", OUTPUT_TEMPLATE, Value="b")
        assert (world.status, cloud.playground.get_outputs("lagging")) == (
            "UPDATE_IN_PROGRESS",
            {"Value": "a"},
        )
        assert [describe_as_product(cloud, "lagging") for _ in range(2)] == [
            ("CREATE_COMPLETE", True),
            ("UPDATE_IN_PROGRESS", False),
        ]
        with world.inject_fault("eventual-consistency", "30 always"):
            assert {describe_as_product(cloud, "lagging") for _ in range(4)} == {("CREATE_COMPLETE", True)}
        with world.inject_fault("eventual-consistency", "0 always"):
            assert describe_as_product(cloud, "lagging") == ("UPDATE_IN_PROGRESS", False)
        assert describe_as_product(cloud, "lagging") == ("UPDATE_IN_PROGRESS", True)
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"


def test_a_stack_has_no_outputs_during_a_rollback_and_after_a_failed_one(cloud: StackClient) -> None:
    world = World(cloud.playground, "hidden")
    cloud.create("hidden", OUTPUT_TEMPLATE, Fails="always")
    assert cloud.update("hidden", OUTPUT_TEMPLATE, Fails="always", Value="b") == "UPDATE_ROLLBACK_FAILED"
    assert describe_as_product(cloud, "hidden") == ("UPDATE_ROLLBACK_FAILED", False)
    with world.inject_fault("hold", "Update Custom::Test"):
        cloud.cloudformation.continue_update_rollback(StackName="hidden")
        assert describe_as_product(cloud, "hidden") == ("UPDATE_ROLLBACK_IN_PROGRESS", False)
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"
    cloud.cloudformation.continue_update_rollback(StackName="hidden", ResourcesToSkip=["A"])
    world.wait_for_stack_operation()
    assert describe_as_product(cloud, "hidden") == ("UPDATE_ROLLBACK_COMPLETE", True)
