"""Synthesize the example app and variants of it, and print each result as JSON. This runs in .tools/cdk.

All variants share one process, because the CDK takes seconds to start.
"""

from __future__ import annotations

import json
import runpy
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import etcd_cluster
from aws_cdk import App, CfnOutput, Environment, NestedStack, Stack, aws_ec2
from constructs import Construct

ENVIRONMENT = Environment(account="123456789012", region="us-east-1")
ISOLATED = aws_ec2.SubnetType.PRIVATE_ISOLATED


def create_stack(name: str = "Platform", environment: Environment | None = ENVIRONMENT) -> Stack:
    return Stack(App(), name, env=environment)


def create_vpc(stack: Stack, max_azs: int = 3, groups: tuple[str, ...] = ("data",)) -> aws_ec2.IVpc:
    subnets = [aws_ec2.SubnetConfiguration(name=name, subnet_type=ISOLATED) for name in groups]
    return aws_ec2.Vpc(stack, "Vpc", max_azs=max_azs, subnet_configuration=subnets)


def import_vpc(stack: Stack, **attributes: list[str]) -> aws_ec2.IVpc:
    return aws_ec2.Vpc.from_vpc_attributes(
        stack,
        "Vpc",
        vpc_id="vpc-0123456789abcdef0",
        availability_zones=["us-east-1a", "us-east-1b", "us-east-1c"],
        isolated_subnet_ids=["subnet-1", "subnet-2", "subnet-3"],
        **attributes,
    )


def add_cluster(
    scope: Construct, get_vpc: Callable[[Stack], aws_ec2.IVpc] = create_vpc, **arguments: Any
) -> etcd_cluster.EtcdCluster:
    stack = Stack.of(scope)
    vpc = get_vpc(stack)
    defaults = {
        "template_url": "https://example.com/template.yaml",
        "size": 3,
        "domain": "etcd.internal",
        "vpc": vpc,
        "vpc_subnets": aws_ec2.SubnetSelection(subnet_type=ISOLATED),
        "clients": aws_ec2.SecurityGroup(stack, "Clients", vpc=vpc),
    }
    return etcd_cluster.EtcdCluster(scope, "Cluster", **defaults | arguments)


def run_example() -> Construct:
    return runpy.run_module("app")["cluster"]


def use_endpoint_in_another_stack(**arguments: Any) -> Construct:
    cluster = add_cluster(create_stack(), **arguments)
    CfnOutput(Stack(cluster.node.root, "Other", env=ENVIRONMENT), "Endpoint", value=cluster.endpoint)
    return cluster


VARIANTS: dict[str, Callable[[], Construct]] = {
    "example": run_example,
    "moved": lambda: add_cluster(Construct(create_stack(), "Storage")),
    "shared endpoint": use_endpoint_in_another_stack,
    "without TLS": lambda: use_endpoint_in_another_stack(parameters={"Tls": "off"}),
    "two subnets per zone": lambda: add_cluster(create_stack(), partial(create_vpc, groups=("data", "more"))),
    "pending lookup": lambda: add_cluster(
        create_stack(), lambda stack: aws_ec2.Vpc.from_lookup(stack, "Vpc", vpc_id="vpc-0123456789abcdef0")
    ),
    "shared route table": lambda: add_cluster(
        create_stack(), partial(import_vpc, isolated_subnet_route_table_ids=["rtb-1"] * 3)
    ),
    "unknown route tables": lambda: add_cluster(create_stack(), import_vpc),
    "no environment": lambda: add_cluster(create_stack(environment=None)),
    "two zones": lambda: add_cluster(create_stack(), partial(create_vpc, max_azs=2)),
    "one member in one zone": lambda: add_cluster(create_stack(), partial(create_vpc, max_azs=1), size=1),
    "longest name": lambda: add_cluster(create_stack("s" * 33)),
    "long name": lambda: add_cluster(create_stack("s" * 34)),
    "long logical ID": lambda: add_cluster(create_stack(), logical_id="E" * 30),
    "nested stack": lambda: add_cluster(NestedStack(create_stack(), "Inner")),
    "no domain": lambda: add_cluster(create_stack(), domain="off"),
    "repeated parameter": lambda: add_cluster(create_stack(), parameters={"Domain": "other.internal"}),
}


def synthesize(create_cluster: Callable[[], Construct]) -> dict[str, Any]:
    """Return the templates of an app by the names of their stacks, or the construct's refusal."""
    try:
        app = create_cluster().node.root
    except ValueError as error:
        return {"refusal": str(error)}
    return {stack.stack_name: stack.template for stack in app.synth().stacks}


if __name__ == "__main__":
    json.dump({name: synthesize(create) for name, create in VARIANTS.items()}, sys.stdout)
