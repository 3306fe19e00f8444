"""Test how the command finds its cluster while CloudFormation omits the stack's outputs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.aws.bucket import StateStore
from etcd_resize.errors import Refused
from etcd_resize.model.dns import MemberNames
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import ManagedMember, State
from etcd_resize_cli.cloud import denials, stacks
from etcd_resize_cli.diagnosis import member_logs
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.cluster_connection import ClusterConnection

STACK_ID = "arn:aws-cn:cloudformation:cn-north-1:123456789012:stack/orders/1"
ADDRESS_URL, DOMAIN_URL = "https://10.0.0.1:2379", "https://old.internal:2379"
MEMBER_ENTRY = "etcd-1@10.0.0.1/i-1"


def build_state() -> State:
    desired = DesiredMember.parse(MEMBER_ENTRY)
    assert desired
    member = ManagedMember(desired.with_cluster("etcd", tls=True), settings=(("Domain", "old.internal"),))
    return State(
        members=(member,),
        response=(("Endpoints", ADDRESS_URL), ("Version", "3.6.17")),
        dns_names=(MemberNames("Z1", "old.internal", "etcd-1", "blue", "10.0.0.1"),),
    )


class AccountWithoutOutputs:
    """An account with a cluster of one member, whose update to another domain has failed."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, status: str = "UPDATE_ROLLBACK_FAILED") -> None:
        self.status, self.state = status, build_state()
        self.read_state = Mock(side_effect=lambda _: (self.state, "1"))
        monkeypatch.setattr(StateStore, "read_state", self.read_state)
        self.parameters = {
            STACK_ID: {"ClusterSize": "1", "Domain": "refused.internal"},
            "member": {"MemberName": "etcd-1", "Domain": "old.internal", "HostedZoneId": "Z1"},
        }
        self.resources = {
            STACK_ID: {"Snapshots": "bucket", "Member1": "member"},
            "member": {"Instance": "i-1"},
        }
        self.events: list[dict[str, str]] = []
        self.instance: dict[str, str] = {"PrivateIpAddress": "10.0.0.1"}
        self.api = Mock(describe_stacks=self._describe_stacks, get_paginator=self._get_paginator)
        self.api.get_template.return_value = {"TemplateBody": {"Outputs": {"MemberLogs": {}}}}
        self.api.describe_network_interfaces.return_value = {"NetworkInterfaces": []}
        self.account = Mock(client=lambda _: self.api)
        denials.reset()

    def describe(self, stack_id: str = STACK_ID) -> stacks.Stack:
        stack = stacks.describe_stack(self.account, stack_id)
        assert stack
        return stack

    def _describe_stacks(self, **request: str) -> dict[str, Any]:
        stack_id = request["StackName"]
        parameters = [
            {"ParameterKey": key, "ParameterValue": value} for key, value in self.parameters[stack_id].items()
        ]
        description = {
            "StackName": "orders",
            "StackId": stack_id,
            "StackStatus": self.status,
            "RootId": "arn:stack/parent/1",
        }
        return {"Stacks": [{**description, "Parameters": parameters}]}

    def _get_paginator(self, _: str) -> Mock:
        def paginate(**request: Any) -> list[dict[str, Any]]:
            resources = [
                {
                    "LogicalResourceId": name,
                    "PhysicalResourceId": physical_id,
                    "ResourceStatus": "CREATE_COMPLETE",
                }
                | {"ResourceType": "AWS::CloudFormation::Stack"}
                for name, physical_id in self.resources.get(request.get("StackName", ""), {}).items()
            ]
            reservations = [{"Instances": [self.instance]}]
            return [
                {
                    "StackResourceSummaries": resources,
                    "StackEvents": self.events,
                    "Reservations": reservations,
                }
            ]

        return Mock(paginate=paginate)


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> AccountWithoutOutputs:
    return AccountWithoutOutputs(monkeypatch)


def test_the_outputs_describe_the_cluster_and_not_the_failed_update(cloud: AccountWithoutOutputs) -> None:
    assert dict(cloud.describe().outputs) == {
        "Provider": "arn:aws-cn:lambda:cn-north-1:123456789012:function:orders-etcd-resize",
        "SnapshotsBucket": "bucket",
        "MemberLogs": "s3://bucket/_logs/",
        "HostedZoneId": "Z1",
        "Domain": "old.internal",
        "ClientEndpoints": DOMAIN_URL,
        "EtcdVersion": "3.6.17",
    }


def test_the_endpoints_are_addresses_if_clients_cannot_use_the_names(cloud: AccountWithoutOutputs) -> None:
    state = cloud.state
    without_names_in_certificates = replace(state, members=(replace(state.members[0], settings=()),))
    for cloud.state in (without_names_in_certificates, replace(state, dns_names_unresolvable=True)):
        assert cloud.describe().get_output("ClientEndpoints") == ADDRESS_URL


def test_the_names_of_an_earlier_release_come_from_a_members_stack(cloud: AccountWithoutOutputs) -> None:
    cloud.state = replace(cloud.state, dns_names=())
    assert cloud.describe().get_output("ClientEndpoints") == DOMAIN_URL
    cloud.parameters["member"]["Domain"] = ""
    outputs = cloud.describe().outputs
    assert (outputs["ClientEndpoints"], outputs.get("HostedZoneId")) == (ADDRESS_URL, None)


def test_what_cannot_be_read_is_unknown_until_it_can_be_read(cloud: AccountWithoutOutputs) -> None:
    cloud.read_state.side_effect = Refused("AccessDenied", "")
    stack = cloud.describe()
    assert (stack.has_cluster, stack.outputs["Domain"]) == (True, "old.internal")
    with pytest.raises(CommandError, match="its output ClientEndpoints cannot be found"):
        stack.get_output("ClientEndpoints")
    cloud.read_state.side_effect = lambda _: (cloud.state, "1")
    assert stack.get_output("ClientEndpoints") == DOMAIN_URL


def test_an_unreadable_template_does_not_count_as_an_earlier_release(cloud: AccountWithoutOutputs) -> None:
    cloud.api.get_template.side_effect = ClientError({"Error": {"Code": "Throttling"}}, "GetTemplate")
    with pytest.raises(CommandError, match="its output MemberLogs cannot be found"):
        member_logs.print_member_log(cloud.account, cloud.describe(), "etcd-1", 1)


def test_a_bucket_that_a_failed_deletion_has_retained_is_found(cloud: AccountWithoutOutputs) -> None:
    del cloud.resources[STACK_ID]["Snapshots"]
    cloud.status, cloud.events = (
        "DELETE_FAILED",
        [{"LogicalResourceId": "Snapshots", "PhysicalResourceId": "kept"}],
    )
    assert cloud.describe().get_output("SnapshotsBucket") == "kept"


def test_a_member_whose_stack_has_no_outputs_is_never_left_out(cloud: AccountWithoutOutputs) -> None:
    def list_members() -> list[str]:
        return [*map(str, ClusterConnection(cloud.account, cloud.describe()).desired_members)]

    assert list_members() == [MEMBER_ENTRY]
    cloud.instance = {}  # A terminated instance has no address.
    with pytest.raises(CommandError, match="its output Listed cannot be found"):
        list_members()
    cloud.resources["member"]["Member"] = "etcd/etcd-1@10.0.0.1"
    assert list_members() == [MEMBER_ENTRY]
    del cloud.resources["member"]["Member"]
    cloud.api.describe_network_interfaces.return_value = {
        "NetworkInterfaces": [{"PrivateIpAddress": "10.0.0.1"}]
    }
    assert list_members() == [MEMBER_ENTRY]


@pytest.mark.parametrize(
    ("status", "has_cluster"),
    [
        *(
            (status, True)
            for status in ("UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_FAILED")
        ),
        *((status, False) for status in ("CREATE_IN_PROGRESS", "ROLLBACK_COMPLETE", "DELETE_IN_PROGRESS")),
        ("DELETE_FAILED", True),
    ],
)
def test_only_the_status_says_that_there_is_no_cluster(
    cloud: AccountWithoutOutputs, status: str, *, has_cluster: bool
) -> None:
    cloud.status, cloud.resources = status, {}
    assert cloud.describe().has_cluster == has_cluster
