"""A client of the playground's CloudFormation. It is faster than sam, and shows every status of a stack."""

from __future__ import annotations

import base64
import dataclasses
import gzip
import itertools
from collections.abc import Iterator
from typing import Any

import yaml

from etcd_resize_cli.templates import Loader
from playground.client.account import as_parameters
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.machines.machines import Machine
from tests.support.containers import lonely

BUCKET = "templates"

LONELY = """
Parameters:
  Subnet: {Type: String}
  Image: {Type: 'AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>', Default: /aws/service/debian/release/13/latest/arm64}
  Address: {Type: String}
  UserData0: {Type: String}
  UserData1: {Type: String}
  UserData2: {Type: String}
  UserData3: {Type: String}
  UserData4: {Type: String}
  UserData5: {Type: String}
  Frozen: {Type: String, Default: ''}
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
      NetworkInterfaces: [{DeviceIndex: '0', NetworkInterfaceId: !If [More, !Ref Spare, !Ref Interface]}]
      Tags: [{Key: Name, Value: !Ref Tag}]
      UserData: !Sub '${UserData0}${UserData1}${UserData2}${UserData3}${UserData4}${UserData5}'
Outputs:
  Address: {Value: !GetAtt Interface.PrimaryPrivateIpAddress}
"""
"""One instance, which runs the only member of a new cluster."""


def as_user_data(user_data: bytes) -> dict[str, str]:
    """The UserData in six parameters of ``LONELY``, because one takes only 4,096 characters."""
    text = base64.b64encode(user_data).decode()
    return {f"UserData{part}": text[part * 4096 :][:4096] for part in range(6)}


@dataclasses.dataclass
class Cloud:
    """The APIs of a playground. ``provider``: the ARN of the function for the custom resources of a test."""

    playground: Playground
    provider: str
    _hosts: Iterator[int] = dataclasses.field(default_factory=lambda: itertools.count(11))

    def __post_init__(self) -> None:
        self.api = self.playground.client("cloudformation")
        self.ec2 = self.playground.client("ec2")
        self.s3 = self.playground.client("s3")

    def upload(self, name: str, template: str) -> str:
        """Store a template; return its TemplateURL."""
        self.s3.put_object(Bucket=BUCKET, Key=name, Body=template.encode())
        return f"https://s3.amazonaws.com/{BUCKET}/{name}"

    def lonely(self) -> dict[str, str]:
        """The parameters of a new stack of ``LONELY``, with an address that no other stack has."""
        address = f"{self.playground.network}.1.{next(self._hosts)}"
        return {
            "Subnet": self.playground.subnet_ids[0],
            "Address": address,
            **as_user_data(gzip.compress(lonely(address))),
        }

    def machine(self) -> Machine:
        """Wait until the etcd of the only machine runs, because the stack is complete earlier."""
        wait_until(lambda: self.playground.machines()[0].state == "running", "its etcd runs")
        (machine,) = self.playground.machines()
        return machine

    def create(self, name: str, template: str, **parameters: str) -> str:
        arguments = _arguments(template, {"Provider": self.provider, **parameters})
        self.api.create_stack(StackName=name, **arguments)
        return self.playground.rest(name)

    def update(self, name: str, template: str, **parameters: str) -> str:
        self.start_update(name, template, **parameters)
        return self.playground.rest(name)

    def start_update(self, name: str, template: str, **parameters: str) -> None:
        arguments = _arguments(template, {"Provider": self.provider, **parameters})
        self.api.update_stack(StackName=name, **arguments)

    def changes(self, name: str, template: str, **parameters: str) -> list[dict[str, Any]]:
        """The changes in a change set, which is not executed."""
        arguments = _arguments(template, {"Provider": self.provider, **parameters})
        identity = self.api.create_change_set(StackName=name, ChangeSetName="asked", **arguments)["Id"]
        described = self.api.describe_change_set(ChangeSetName=identity)
        self.api.delete_change_set(ChangeSetName=identity)
        assert bool(described["Changes"]) == (described["Status"] == "CREATE_COMPLETE")
        return [change["ResourceChange"] for change in described["Changes"]]

    def delete(self, name: str) -> str:
        identity = self.playground.identity(name)
        self.api.delete_stack(StackName=name)
        return self.playground.rest(identity)

    def events(self, name: str) -> list[tuple[str, str]]:
        """The logical ID and the status of each event, the oldest first."""
        return [(event["LogicalResourceId"], event["ResourceStatus"]) for event in self.raw_events(name)]

    def raw_events(self, name: str) -> list[dict[str, Any]]:
        pages = self.api.get_paginator("describe_stack_events").paginate(StackName=name)
        return [event for page in pages for event in page["StackEvents"]][::-1]

    def statuses(self, name: str) -> list[str]:
        """The statuses of the stack itself, the oldest first."""
        return [
            event["ResourceStatus"]
            for event in self.raw_events(name)
            if event["PhysicalResourceId"] == event["StackId"]
        ]

    def requests(self, stack: str) -> list[tuple[str, str, str | None]]:
        """Request, logical ID and physical ID of each event that functions got for a stack and its nested stacks."""
        return [
            (record["request"], record["logical"], record["physical"])
            for record in self.playground.journal.records()
            if record["kind"] == "event" and record["stack"].startswith(stack)
        ]

    def answers(self, stack: str) -> list[dict[str, Any]]:
        return [
            record
            for record in self.playground.journal.records()
            if record["kind"] == "answer" and record["stack"].startswith(stack)
        ]


def _arguments(template: str, parameters: dict[str, str]) -> dict[str, Any]:
    declared = yaml.load(template, Loader).get("Parameters", {})  # noqa: S506 - a safe one
    return {
        "TemplateBody": template,
        "Capabilities": ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"],
        "Parameters": as_parameters({name: parameters[name] for name in parameters if name in declared}),
    }
