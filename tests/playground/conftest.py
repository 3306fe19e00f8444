"""Provide a shared playground, and a custom resource provider that is controlled by resource properties."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from tests.playground.stack_client import TEMPLATE_BUCKET, StackClient
from tests.support.processes.addresses import PLAYGROUND_NETWORK

PROVIDER_CODE = '''
import json, logging, os, time, urllib.request

def handler(event, context):
    """Do what the properties tell: sleep, fail, keep silent, answer with an identity."""
    properties = event["ResourceProperties"]
    request = event["RequestType"]
    print("handling", request, event["LogicalResourceId"])
    logging.getLogger().setLevel("INFO")
    logging.getLogger().info("logged %s", event["LogicalResourceId"])
    time.sleep(float(properties.get(request + "Seconds", 0)))
    while os.path.exists(properties.get(request + "WaitsWhile", "")):
        time.sleep(0.05)
    if request in properties.get("Silent", ""):
        return
    told = properties.get(request + "Fails", "")
    marker = properties.get(request + "FailsWhile", "")
    failed = told or (os.path.exists(marker) and "the marker is there")
    identity = properties.get("Identity") or event.get("PhysicalResourceId") or "id-" + event["LogicalResourceId"]
    if properties.get("Anonymous"):
        identity = ""
    if request == "Delete":
        identity = event["PhysicalResourceId"]
    answer = {
        "Status": "FAILED" if failed else "SUCCESS",
        "Reason": failed or "",
        "PhysicalResourceId": identity,
        "Data": {"Value": properties.get("Value", ""), "Long": "x" * int(properties.get(request + "Bytes", 0))},
    }
    answer |= {key: event[key] for key in ("StackId", "RequestId", "LogicalResourceId")}
    urllib.request.urlopen(urllib.request.Request(event["ResponseURL"], json.dumps(answer).encode(), method="PUT"))
'''


@pytest.fixture(scope="session")
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    with Playground(tmp_path_factory.mktemp("playground"), network=PLAYGROUND_NETWORK) as running:
        yield running


@pytest.fixture(scope="session")
def cloud(playground: Playground) -> StackClient:
    playground.client("s3").create_bucket(Bucket=TEMPLATE_BUCKET)
    api = playground.client("cloudformation")
    template = {
        "Resources": {
            "Role": {
                "Type": "AWS::IAM::Role",
                "Properties": {"AssumeRolePolicyDocument": {"Version": "2012-10-17", "Statement": []}},
            },
            "Function": {
                "Type": "AWS::Lambda::Function",
                "Properties": {
                    "Runtime": "python3.13",
                    "Handler": "index.handler",
                    "Timeout": 30,
                    "Role": {"Fn::GetAtt": "Role.Arn"},
                    "Code": {"ZipFile": PROVIDER_CODE},
                },
            },
        },
        "Outputs": {"Arn": {"Value": {"Fn::GetAtt": "Function.Arn"}}},
    }
    api.create_stack(StackName="provider", TemplateBody=json.dumps(template), Capabilities=["CAPABILITY_IAM"])
    cloud = StackClient(playground, "")
    assert cloud.playground.wait_for_stack_operation("provider") == "CREATE_COMPLETE"
    cloud.provider = playground.get_outputs("provider")["Arn"]
    return cloud


@pytest.fixture
def marker(tmp_path: Path) -> Path:
    """Return the path of a file that makes a request fail or wait for as long as it exists."""
    return tmp_path / "marker"
