"""Provide a test client for the playground's CloudFormation.

It is faster than sam, and exposes every status of a stack.
"""

from __future__ import annotations

import base64
import dataclasses
import gzip
import hashlib
import itertools
from collections.abc import Iterator
from typing import Any

import boto3
import yaml

from etcd_resize.instance.userdata import render_fetcher
from etcd_resize_cli.templates import TemplateLoader
from playground.client.account import to_api_parameters
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.machines.machines import Machine
from tests.support.machines.containers import render_default_single_member_user_data

TEMPLATE_BUCKET = "templates"
USER_DATA_BUCKET = "user-data"

SINGLE_MEMBER_TEMPLATE = """
Parameters:
  Subnet: {Type: String}
  Image: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>', Default: /aws/service/debian/release/13/latest/arm64}
  Address: {Type: String}
  UserData: {Type: String}
  Frozen: {Type: String, Default: ''}
  InstanceType: {Type: String, Default: t4g.small}
  Tag: {Type: String, Default: lonely}
  More: {Type: String, Default: 'no'}
Conditions:
  Frozen: !Not [!Equals [!Ref Frozen, '']]
  More: !Equals [!Ref More, 'yes']
Resources:
  Interface:
    Type: AWS::EC2::NetworkInterface
    Properties: {SubnetId: !Ref Subnet, PrivateIpAddress: !Ref Address}
  Spare:
    Type: AWS::EC2::NetworkInterface
    Condition: More
    Properties: {SubnetId: !Ref Subnet}
  Instance:
    Type: AWS::EC2::Instance
    Properties:
      ImageId: !If [Frozen, !Ref Frozen, !Ref Image]
      InstanceType: !Ref InstanceType
      NetworkInterfaces: [{DeviceIndex: '0', NetworkInterfaceId: !If [More, !Ref Spare, !Ref Interface]}]
      Tags: [{Key: Name, Value: !Ref Tag}]
      UserData: !Ref UserData
Outputs:
  Address: {Value: !GetAtt Interface.PrimaryPrivateIpAddress}
"""
"""A template with one instance, which runs the only member of a new cluster."""


def encode_user_data_parameter(user_data: bytes) -> dict[str, str]:
    """Encode UserData as the parameter of ``SINGLE_MEMBER_TEMPLATE``."""
    return {"UserData": base64.b64encode(user_data).decode()}


@dataclasses.dataclass
class StackClient:
    """A client that deploys and inspects stacks in a playground.

    ``provider`` is the ARN of the function that handles the custom resources of the tests.
    """

    playground: Playground
    provider: str
    _host_numbers: Iterator[int] = dataclasses.field(default_factory=lambda: itertools.count(11))

    def __post_init__(self) -> None:
        self.cloudformation = self.playground.client("cloudformation")
        self.ec2 = self.playground.client("ec2")
        self.s3 = self.playground.client("s3")

    def upload_template(self, name: str, template: str) -> str:
        """Upload a template, and return its TemplateURL."""
        self.s3.put_object(Bucket=TEMPLATE_BUCKET, Key=name, Body=template.encode())
        return f"https://s3.amazonaws.com/{TEMPLATE_BUCKET}/{name}"

    def build_single_member_parameters(self) -> dict[str, str]:
        """Build the parameters for a new stack of ``SINGLE_MEMBER_TEMPLATE``, with an unused address."""
        address = f"{self.playground.network}.1.{next(self._host_numbers)}"
        fetcher = self._upload_user_data(render_default_single_member_user_data(address))
        return {
            "Subnet": self.playground.subnet_ids[0],
            "Address": address,
            **encode_user_data_parameter(gzip.compress(fetcher)),
        }

    def _upload_user_data(self, document: bytes) -> bytes:
        """Store UserData that is too large for EC2 in S3, and return short UserData that downloads it."""
        playground = self.playground
        target = {"Bucket": USER_DATA_BUCKET, "Key": hashlib.sha256(document).hexdigest()}
        self.s3.create_bucket(Bucket=USER_DATA_BUCKET)
        self.s3.put_object(Body=document, **target)
        host = playground.gateway_address if playground.kind == "container" else "127.0.0.1"
        signer = boto3.client(
            "s3",
            region_name=playground.region,
            endpoint_url=f"https://{host}:{playground.port}",
            aws_access_key_id="playground",
            aws_secret_access_key="playground",
        )
        return render_fetcher("cloud-init", signer.generate_presigned_url("get_object", target), document)

    def wait_for_machine(self) -> Machine:
        """Wait until etcd runs on the only machine, and return that machine.

        The stack is complete before etcd has started.
        """
        wait_until(lambda: self.playground.list_machines()[0].state == "running", "its etcd runs")
        (machine,) = self.playground.list_machines()
        return machine

    def create(self, name: str, template: str, **parameters: str) -> str:
        """Create a stack, wait until the operation ends, and return the stack's status."""
        arguments = _build_stack_arguments(template, {"Provider": self.provider, **parameters})
        self.cloudformation.create_stack(StackName=name, **arguments)
        return self.playground.wait_for_stack_operation(name)

    def update(self, name: str, template: str, **parameters: str) -> str:
        """Update a stack, wait until the operation ends, and return the stack's status."""
        self.start_update(name, template, **parameters)
        return self.playground.wait_for_stack_operation(name)

    def start_update(self, name: str, template: str, **parameters: str) -> None:
        arguments = _build_stack_arguments(template, {"Provider": self.provider, **parameters})
        self.cloudformation.update_stack(StackName=name, **arguments)

    def preview_changes(self, name: str, template: str, **parameters: str) -> list[dict[str, Any]]:
        """Create a change set, delete it without executing it, and return its resource changes."""
        arguments = _build_stack_arguments(template, {"Provider": self.provider, **parameters})
        change_set_id = self.cloudformation.create_change_set(
            StackName=name, ChangeSetName="asked", **arguments
        )["Id"]
        described = self.cloudformation.describe_change_set(ChangeSetName=change_set_id)
        self.cloudformation.delete_change_set(ChangeSetName=change_set_id)
        assert bool(described["Changes"]) == (described["Status"] == "CREATE_COMPLETE")
        return [change["ResourceChange"] for change in described["Changes"]]

    def delete(self, name: str) -> str:
        """Delete a stack, wait until the operation ends, and return the stack's status."""
        stack_id = self.playground.get_stack_id(name)
        self.cloudformation.delete_stack(StackName=name)
        return self.playground.wait_for_stack_operation(stack_id)

    def list_resource_statuses(self, name: str) -> list[tuple[str, str]]:
        """Return the logical ID and the status of each stack event, oldest first."""
        return [
            (event["LogicalResourceId"], event["ResourceStatus"]) for event in self.list_stack_events(name)
        ]

    def list_stack_events(self, name: str) -> list[dict[str, Any]]:
        """Return the complete stack events, oldest first."""
        pages = self.cloudformation.get_paginator("describe_stack_events").paginate(StackName=name)
        return [event for page in pages for event in page["StackEvents"]][::-1]

    def list_stack_statuses(self, name: str) -> list[str]:
        """Return the statuses that the stack itself has had, oldest first."""
        return [
            event["ResourceStatus"]
            for event in self.list_stack_events(name)
            if event["PhysicalResourceId"] == event["StackId"]
        ]

    def list_requests(self, stack: str) -> list[tuple[str, str, str | None]]:
        """Return the custom resource requests of a stack and its nested stacks.

        Each request is a tuple of request type, logical ID and physical ID.
        """
        return [
            (record["request"], record["logical"], record["physical"])
            for record in self.playground.journal.read_records()
            if record["kind"] == "event" and record["stack"].startswith(stack)
        ]

    def list_responses(self, stack: str) -> list[dict[str, Any]]:
        """Return the journal records of the custom resource responses for a stack and its nested stacks."""
        return [
            record
            for record in self.playground.journal.read_records()
            if record["kind"] == "answer" and record["stack"].startswith(stack)
        ]


def _build_stack_arguments(template: str, parameters: dict[str, str]) -> dict[str, Any]:
    declared = yaml.load(template, TemplateLoader).get("Parameters", {})  # noqa: S506 - a safe one
    return {
        "TemplateBody": template,
        "Capabilities": ["CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND"],
        "Parameters": to_api_parameters({name: parameters[name] for name in parameters if name in declared}),
    }
