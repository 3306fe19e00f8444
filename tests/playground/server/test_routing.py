"""Test what functions and machines can reach, inside and outside of the VPC."""

from __future__ import annotations

import io
import json
import socket
import zipfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.machines.machines import Reachability
from playground.machines.process_machine import simulate_download_error_if_unreachable
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient
from tests.support.stacks.permissions import ADMINISTRATOR_POLICY, create_role

pytestmark = [pytest.mark.long, pytest.mark.stack]

PROBE_FUNCTION_CODE = """
import os, socket, urllib.request
import boto3
from botocore.config import Config

ONCE = Config(retries={"total_max_attempts": 1}, connect_timeout=2)

def tried(call):
    try:
        call()
    except Exception as problem:
        return type(problem).__name__
    return "reached"

def handler(event, context):
    far = os.environ["INTERNET_ON_LOOPBACK"].split(":")
    return {
        "member": tried(lambda: socket.create_connection(event["member"], 2).close()),
        "grpc": tried(lambda: __import__("grpc")),
        "s3": tried(lambda: boto3.client("s3", config=ONCE).list_buckets()),
        "signed": tried(lambda: urllib.request.urlopen(event["signed"], timeout=2).read()),
        "ec2": tried(lambda: boto3.client("ec2", config=ONCE).describe_vpcs()),
        "internet": tried(lambda: socket.create_connection((far[0], int(far[1])), 2).close()),
    }
"""
ALL_REACHABLE = dict.fromkeys(("member", "s3", "signed", "ec2", "internet"), "reached") | {
    "grpc": "ModuleNotFoundError"
}
"""The probe's result if everything is reachable. Importing gRPC fails, because the function has no layer."""
ONLY_S3_REACHABLE = ALL_REACHABLE | {"ec2": "EndpointConnectionError", "internet": "ConnectionRefusedError"}


@pytest.fixture
def ask(cloud: StackClient) -> Iterator[Callable[[list[str]], Any]]:
    """Yield a function that reports what a Lambda function in the given subnets can reach."""
    playground, client = cloud.playground, cloud.playground.client("lambda")
    code = io.BytesIO()
    with zipfile.ZipFile(code, "w") as packed:
        packed.writestr("index.py", PROBE_FUNCTION_CODE)
    client.create_function(
        FunctionName="reaching",
        Runtime="python3.13",
        Handler="index.handler",
        Role=create_role(playground, "reaching", ADMINISTRATOR_POLICY),
        Code={"ZipFile": code.getvalue()},
        Timeout=60,
    )
    cloud.s3.put_object(Bucket="templates", Key="any", Body=b"any")
    presigned_url = cloud.s3.generate_presigned_url(
        "get_object", Params={"Bucket": "templates", "Key": "any"}
    )

    with socket.create_server((f"{playground.network}.1.250", 0)) as member:
        event = json.dumps({"member": member.getsockname(), "signed": presigned_url})

        def probe_from_subnets(subnets: list[str]) -> Any:
            groups = ["sg-00000001"] if subnets else []
            client.update_function_configuration(
                FunctionName="reaching", VpcConfig={"SubnetIds": subnets, "SecurityGroupIds": groups}
            )
            return json.loads(client.invoke(FunctionName="reaching", Payload=event)["Payload"].read())

        yield probe_from_subnets
    client.delete_function(FunctionName="reaching")


@pytest.fixture
def no_endpoint(playground: Playground) -> Iterator[None]:
    playground.delete_s3_endpoint()
    yield
    playground.client("ec2").create_vpc_endpoint(
        VpcId=playground.vpc_id,
        ServiceName="com.amazonaws.us-east-1.s3",
        RouteTableIds=[playground.route_table_id],
    )


def test_function_outside_the_vpc_reaches_everything_except_members(ask: Callable[[list[str]], Any]) -> None:
    assert ask([]) == ALL_REACHABLE | {"member": "TimeoutError", "grpc": "ImportError"}


def test_function_in_the_vpc_reaches_members_and_routed_destinations(
    ask: Callable[[list[str]], Any], playground: Playground
) -> None:
    assert ask(playground.subnet_ids) == ONLY_S3_REACHABLE
    assert ask(playground.nat_subnet_ids) == ALL_REACHABLE
    assert ask([*playground.subnet_ids, *playground.nat_subnet_ids]) == ONLY_S3_REACHABLE


def test_function_in_the_vpc_cannot_reach_s3_without_an_endpoint(
    ask: Callable[[list[str]], Any], playground: Playground, no_endpoint: None
) -> None:
    assert ask(playground.subnet_ids) == ALL_REACHABLE | {
        "s3": "ConnectTimeoutError",
        "signed": "URLError",
        "ec2": "ConnectTimeoutError",
        "internet": "TimeoutError",
    }


def test_a_machine_says_why_it_cannot_install_etcd(cloud: StackClient) -> None:
    """Its UserData installs Debian's package, so its subnet would need a NAT gateway."""
    parameters = cloud.build_single_member_parameters()
    cloud.ec2.modify_subnet_attribute(SubnetId=parameters["Subnet"], MapPublicIpOnLaunch={"Value": False})
    assert cloud.create("no-way", SINGLE_MEMBER_TEMPLATE, **parameters) == "CREATE_COMPLETE"
    cloud.ec2.modify_subnet_attribute(SubnetId=parameters["Subnet"], MapPublicIpOnLaunch={"Value": True})
    (machine,) = cloud.playground.list_machines()
    state = machine.folder / "root/etc/etcd-resize/state"
    wait_until(lambda: state.exists() and state.read_text(), "its installation has ended")
    assert state.read_text() == "failed: E: Unable to locate package etcd-server\n"
    assert cloud.delete("no-way") == "DELETE_COMPLETE"


@pytest.mark.parametrize(
    ("host", "ways", "said"),
    [
        ("127.0.0.1:4566", Reachability(s3=True, internet=False), ""),
        (
            "127.0.0.1:4566",
            Reachability(s3=False, internet=False),
            "https://127.0.0.1:4566/e.tar.gz: <urlopen error timed out>",
        ),
        (
            "github.com",
            Reachability(s3=True, internet=False),
            "https://github.com/e.tar.gz: <urlopen error timed out>",
        ),
        ("github.com", Reachability(s3=True, internet=True), ""),
    ],
)
def test_an_archive_comes_from_s3_or_through_a_nat_gateway(host: str, ways: Reachability, said: str) -> None:
    assert (
        simulate_download_error_if_unreachable(
            ["sh", "prepare", "install", f"https://{host}/e.tar.gz?signed"], ways
        )
        == said
    )
