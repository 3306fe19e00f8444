"""Test that the network function refuses a new stack only if it would certainly fail for lack of a route to S3."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Forbidden, Refused, Unavailable
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.resources.network import vpc_guard
from etcd_resize_cli.deployment.release_template import get_parameter_defaults

EVENT = {
    "RequestType": "Create",
    "StackId": "arn:aws:cloudformation:eu-west-1:123456789012:stack/orders/1",
    "ResourceProperties": {"VpcId": "vpc-1", "SubnetIds": ["a", " b", "c"]},
}


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Return the clients for a new stack with the default parameters, none of whose subnets reaches S3."""
    clients = Mock()
    clients.find_route_tables_without_s3.return_value = {"a": "rtb-1", "b": "rtb-2", "c": "rtb-1"}
    clients.describe.return_value = StackDescription(
        StackStatus.CREATE_IN_PROGRESS, parameters={**get_parameter_defaults()}
    )
    monkeypatch.setattr(vpc_guard, "NetworkInterfaces", lambda: clients)
    monkeypatch.setattr(vpc_guard, "Stacks", lambda: clients)
    return clients


@pytest.mark.parametrize(
    ("parameters", "tables"),
    [
        ({}, "rtb-1,rtb-2"),
        ({"PublicAddresses": "on"}, "rtb-1,rtb-2"),
        ({"RouteTableIds": "rtb-9, rtb-1"}, "rtb-9,rtb-1,rtb-2"),
    ],
)
def test_refusal_names_the_deletion_and_the_whole_value(
    aws: Mock, parameters: dict[str, str], tables: str
) -> None:
    aws.describe.return_value.parameters.update(parameters)
    with pytest.raises(
        Refused,
        match=f"sam delete --stack-name orders --region eu-west-1 --s3-bucket=.* RouteTableIds={tables} ",
    ):
        vpc_guard.handle_vpc_guard_resource(EVENT)


@pytest.mark.parametrize(
    "parameters",
    [
        {"RouteTableIds": "rtb-1, rtb-2"},
        {"RouteTableIds": "rtb-1", "ClusterSize": "1"},
        {"RouteTableIds": "rtb-1", "PublicAddresses": "on"},
        {"EtcdVersion": "distribution"},
        {"EtcdRelease": "https://mirror.internal/etcd.tar.gz"},
        {"BaseUserData": "#cloud-config"},
        {"Dialect": "ignition"},
    ],
)
def test_stack_whose_members_may_start_is_accepted(aws: Mock, parameters: dict[str, str]) -> None:
    aws.describe.return_value.parameters.update(parameters)
    assert vpc_guard.handle_vpc_guard_resource(EVENT).physical_id == "vpc-1"


@pytest.mark.parametrize(
    "description",
    [{"parent": "arn"}, {"status": "UPDATE_IN_PROGRESS"}, {"status": "CREATE_COMPLETE"}, {"parameters": {}}],
)
def test_nested_existing_or_unknown_stack_is_accepted(aws: Mock, description: dict[str, Any]) -> None:
    aws.describe.return_value = replace(aws.describe.return_value, **description)
    assert vpc_guard.handle_vpc_guard_resource(EVENT).physical_id == "vpc-1"


@pytest.mark.parametrize("call", ["describe", "find_route_tables_without_s3"])
@pytest.mark.parametrize("error", [Forbidden, Unavailable])
def test_failed_lookup_refuses_nothing(aws: Mock, call: str, error: type[Refused]) -> None:
    getattr(aws, call).side_effect = error("the call has failed", "")
    assert vpc_guard.handle_vpc_guard_resource(EVENT).physical_id == "vpc-1"
