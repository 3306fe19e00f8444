"""Arrange the stack ``etcd`` as each kind of stack that a user can name."""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import cache
from typing import Any

from etcd_resize.model.previous_release import PREVIOUS_RELEASE_NAME
from etcd_resize_cli.cloud.cloudformation.stacks import parse_template_body
from playground.host.tools import ROOT
from scripts.history import read_release_files
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord, StackRecord
from tests.support.account.services.vpc import NETWORK_PARAMETERS
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.checkout.templates import TEMPLATE, load_template
from tests.support.fakes.recovery.recovery_steps import create_stack

PREVIOUS_RELEASE = f"{PREVIOUS_RELEASE_NAME}.0"
"""The oldest release whose stacks the command manages."""
TOPIC_TYPE = "AWS::SNS::Topic"
PLACEHOLDER_TYPE = "AWS::CloudFormation::WaitConditionHandle"
PARENT_ID = "arn:aws:cloudformation:eu-west-1:123456789012:stack/platform/1"
NESTED_NAME = "etcd-Etcd-ABCDEF"
LENDER_FUNCTION = "arn:aws:lambda:eu-west-1:123456789012:function:lender-etcd-resize"
OWN_TEMPLATE = load_template(ROOT / "examples/one-more-member.yaml")
PARENT_TEMPLATE = load_template(ROOT / "examples/vpc.yaml")


def create_project_stack() -> SimulatedCluster:
    """Return a running cluster of template.yaml."""
    cluster = SimulatedCluster(create_stack(1))
    cluster.account.refresh_service("cloudformation")
    return cluster


def create_edited_stack() -> SimulatedCluster:
    """Return a running cluster whose template.yaml has got the user's topic."""
    cluster = create_project_stack()
    add_resource(cluster.stack, "Orders", TOPIC_TYPE)
    return cluster


def create_nested_stack() -> SimulatedCluster:
    """Return a running cluster that is nested in the stack ``platform``."""
    cluster = create_project_stack()
    cluster.stack.details |= {"RootId": PARENT_ID, "ParentId": PARENT_ID}
    return cluster


def create_failed_stack(status: str) -> SimulatedCluster:
    """Return a stack of template.yaml that has lost its functions in a failed creation or deletion."""
    cluster = create_project_stack()
    cluster.fail_operation(status)
    cluster.account.lambda_.functions.clear()
    return cluster


def build_template_of_release(release: str) -> dict[str, Any]:
    """Return the current template.yaml with the number of another release. This needs no history."""
    template: dict[str, Any] = copy.deepcopy(dict(TEMPLATE))
    template["Metadata"]["AWS::ServerlessRepo::Application"]["SemanticVersion"] = release
    template["Resources"]["Settings"]["Properties"]["Release"] = release
    return template


@cache
def read_released_template(release: str) -> dict[str, Any]:
    """Return the template.yaml of a release."""
    return parse_template_body(read_release_files(release)["template.yaml"])


def create_released_stack(release: str, size: int = 1) -> SimulatedCluster:
    """Return a running cluster with the template, the parameters and the outputs of a release.

    Its functions are those of today.
    """
    cluster = SimulatedCluster(create_stack(size))
    cluster.account.refresh_service("cloudformation")
    template = read_released_template(release)

    stack = cluster.stack
    stack.template = template
    stack.parameters = {
        name: stack.parameters.get(name, str(definition.get("Default", "")))
        for name, definition in template["Parameters"].items()
    }
    stack.outputs = {name: value for name, value in stack.outputs.items() if name in template["Outputs"]}
    return cluster


def add_declared_resources(stack: StackRecord) -> None:
    """List all resources of the stack's template. They are placeholders, because the fakes lack most services."""
    for logical_id, definition in stack.template["Resources"].items():
        if definition["Type"] != STACK_TYPE:
            stack.resources.setdefault(logical_id, ResourceRecord(PLACEHOLDER_TYPE, logical_id.lower()))


def add_resource(stack: StackRecord, logical_id: str, resource_type: str) -> None:
    """Add a resource to a stack and to its template."""
    resources = {**stack.template["Resources"], logical_id: {"Type": resource_type}}
    stack.template = {**stack.template, "Resources": resources}
    stack.resources[logical_id] = ResourceRecord(resource_type, logical_id.lower())


def add_parent_stack(account: FakeAccount) -> StackRecord:
    """Add a stack of examples/vpc.yaml, and the cluster's stack that it nests."""
    parent = account.cloudformation.add_stack(parameters={"ClusterSize": "3"}, template=PARENT_TEMPLATE)
    nested = account.cloudformation.add_stack(
        NESTED_NAME,
        parameters={"ClusterSize": "3"},
        template=TEMPLATE,
        details={"RootId": parent.id, "ParentId": parent.id},
    )
    parent.resources["Etcd"] = ResourceRecord(STACK_TYPE, nested.id)
    return parent


def add_own_template_stack(account: FakeAccount) -> StackRecord:
    """Add a stack of examples/one-more-member.yaml, which also has the user's topic."""
    stack = account.cloudformation.add_stack(
        parameters={"Provider": LENDER_FUNCTION, "ClientEndpoints": "https://10.0.0.1:2379"},
        outputs={"MemberList": "etcd-1, etcd"},
        resources={"Cluster": ResourceRecord("Custom::EtcdCluster", "etcd/cluster")},
        template=OWN_TEMPLATE,
    )
    add_resource(stack, "Orders", TOPIC_TYPE)
    return stack


def add_lookalike_stack(account: FakeAccount) -> StackRecord:
    """Add an own template that has the project's metadata and parameters, and a function of the user."""
    stack = add_own_template_stack(account)
    template: dict[str, Any] = copy.deepcopy(dict(stack.template))
    template["Metadata"] = TEMPLATE["Metadata"]
    template["Resources"]["Cluster"]["Properties"]["ServiceToken"] = LENDER_FUNCTION
    del template["Parameters"]["Provider"]
    del stack.parameters["Provider"]

    stack.parameters |= {"ClusterSize": "1", "Tls": "off", **NETWORK_PARAMETERS}
    template["Parameters"] |= {name: {"Type": "String"} for name in stack.parameters}
    stack.outputs["ClientEndpoints"] = "http://10.0.0.1:2379"
    stack.template = template
    add_resource(stack, "Provider", "AWS::Lambda::Function")
    account.lambda_.functions["provider"] = dict
    return stack


def add_unrelated_stack(account: FakeAccount) -> StackRecord:
    """Add a stack that has only the user's topic."""
    stack = account.cloudformation.add_stack(outputs={"Topic": "orders"}, template={"Resources": {}})
    add_resource(stack, "Orders", TOPIC_TYPE)
    return stack


FOREIGN_STACKS: dict[str, Callable[[FakeAccount], StackRecord]] = {
    "parent": add_parent_stack,
    "own template": add_own_template_stack,
    "lookalike": add_lookalike_stack,
    "unrelated": add_unrelated_stack,
}
