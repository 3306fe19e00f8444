"""Test that a stack refuses to move to another VPC, and never refuses the rollback of that attempt."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers import network
from tests.support.fakes.network_defaults import FakeNestedStacksClient

REFUSAL = r"^VpcId cannot be changed, .*: set VpcId=vpc-old and its subnets again"


def build_request(action: str, vpc: str) -> dict[str, Any]:
    physical = {} if action == "Create" else {"PhysicalResourceId": "vpc-old"}
    properties = {"VpcId": vpc, "Provider": "arn:provider"}
    return {"RequestType": action, "StackId": "stack", "ResourceProperties": properties, **physical}


def fake_account(monkeypatch: pytest.MonkeyPatch, vpcs: set[str], resources: Collection[str]) -> None:
    monkeypatch.setattr(network, "NetworkInterfaces", lambda: Mock(find_member_vpcs=lambda *_: vpcs))
    monkeypatch.setattr(network, "Stacks", lambda: Mock(list_resources=lambda _: resources))


def test_another_vpc_is_refused_and_the_rollback_is_accepted() -> None:
    with pytest.raises(Refused, match=REFUSAL):
        network.handle_vpc_guard_resource(build_request("Update", "vpc-new"))
    assert network.handle_vpc_guard_resource(build_request("Update", "vpc-old")).physical_id == "vpc-old"
    assert network.handle_vpc_guard_resource(build_request("Delete", "vpc-new")).physical_id == "vpc-old"


def test_the_update_that_adds_the_guard_cannot_change_the_vpc(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_account(monkeypatch, {"vpc-old"}, ["Cluster"])
    with pytest.raises(Refused, match=REFUSAL):
        network.handle_vpc_guard_resource(build_request("Create", "vpc-new"))
    assert network.handle_vpc_guard_resource(build_request("Create", "vpc-old")).physical_id == "vpc-old"


@pytest.mark.parametrize("vpcs", [set(), {"vpc-old"}])
def test_a_new_stack_ignores_instances_of_a_deleted_namesake(
    monkeypatch: pytest.MonkeyPatch, vpcs: set[str]
) -> None:
    fake_account(monkeypatch, vpcs, ["NetworkProvider"])
    assert network.handle_vpc_guard_resource(build_request("Create", "vpc-new")).physical_id == "vpc-new"


def test_a_failed_lookup_is_not_reported_as_a_change_of_the_vpc(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_account(monkeypatch, {"vpc-old"}, [])
    monkeypatch.setattr(network, "Stacks", lambda: FakeNestedStacksClient(refuses=True))
    monkeypatch.setattr(network, "retry_while_refused", lambda call: call())
    with pytest.raises(Refused, match="AccessDenied"):
        network.handle_vpc_guard_resource(build_request("Create", "vpc-new"))


def test_a_subnet_that_members_share_is_passed_to_lambda_once() -> None:
    request = build_request("Update", "vpc-old")
    request["ResourceProperties"]["SubnetIds"] = ["subnet-b", "subnet-a", " subnet-b"]
    assert network.handle_vpc_guard_resource(request).attributes == {"DistinctSubnetIds": "subnet-b,subnet-a"}
