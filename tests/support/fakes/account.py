"""Simulate an AWS account with several clusters, for the tests of ``list`` and ``status``."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from botocore.exceptions import ClientError

from etcd_resize.aws import PROVIDER_TAG, STACK_ID_TAG, format_tags
from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.subcommands import list as list_command
from etcd_resize_cli.subcommands import status as status_command

LATENCY_SECONDS = 0.05
NOW, TEMPLATE = datetime.now(UTC), release_files.read_template_text("template.yaml")
REPORT = {
    "state": "healthy",
    "has_quorum": True,
    "wanted": 1,
    "snapshot_age": 600,
    "alarms": [],
    "managed": [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1"}],
    "members": [
        {"id": "1", "name": "etcd-1", "endpoint": "https://10.0.0.1:2379", "version": "3.6.17"}
        | {
            "healthy": True,
            "leader": True,
            "learner": False,
            "db_size": 0,
            "quota_used": 0,
            "read_seconds": 0,
        }
    ],
}
INSTANCE = {
    "InstanceId": "i-1",
    "PrivateIpAddress": "10.0.0.1",
    "State": {"Name": "running"},
    "LaunchTime": NOW,
}
ACCESS_DENIED = ClientError({"Error": {"Code": "AccessDenied", "Message": "not here"}}, "DescribeStacks")


class FakeAccount:
    """A fake account that supports only read calls, each of which takes ``LATENCY_SECONDS``."""

    exceptions = SimpleNamespace(ResourceNotFoundException=LookupError)

    def __init__(self, *names: str, region: str = "eu-west-1") -> None:
        self.names, self.region = names, region
        self.calls: list[tuple[float, float]] = []
        self.before_call: Callable[[str, dict[str, Any]], object] = lambda *_: None
        self.log_events: dict[str, list[dict[str, Any]]] = defaultdict(list)
        """The events of each log group, oldest first."""
        self.responses: dict[str, Any] = {}
        """The responses that replace the default ones, by operation."""

    def client(self, _: str) -> FakeAccount:
        return self

    def with_region(self, region: str) -> FakeAccount:
        return FakeAccount("far", region=region)

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=lambda **request: [self._call(operation, **request)])

    def __getattr__(self, operation: str) -> Any:
        return partial(self._call, operation)

    def _call(self, operation: str, **request: Any) -> Any:
        started_at = time.monotonic()
        self.before_call(operation, request)
        time.sleep(LATENCY_SECONDS)
        self.calls.append((started_at, time.monotonic()))
        if self.region == "forbidden":
            raise ACCESS_DENIED
        if operation in self.responses:
            return self.responses[operation]
        stack = {
            "StackStatus": "CREATE_COMPLETE",
            "Parameters": [{"ParameterKey": "ClusterSize", "ParameterValue": "1"}],
        }
        # The ARN of each stack's provider function is simply the name of the stack.
        provider = next(iter(request.get("Filters", ())), {"Values": [""]})["Values"][0]
        tags = {
            PROVIDER_TAG: provider,
            STACK_ID_TAG: f"arn:stack/{provider}-Member1-ABCDEF/1",
            "Name": "etcd-1",
        }
        return {
            "describe_regions": {
                "Regions": [{"RegionName": name} for name in (self.region, "us-west-2", "forbidden")]
            },
            "describe_stacks": {
                "Stacks": [
                    stack
                    | {"StackName": name, "StackId": f"arn:stack/{name}/1"}
                    | {"Outputs": [{"OutputKey": "Provider", "OutputValue": name}]}
                    for name in self.names
                ]
            },
            "describe_stack_events": {"StackEvents": []},
            "get_template": {
                "TemplateBody": {"Resources": {}} if "parent" in request.get("StackName", "") else TEMPLATE
            },
            "get_template_summary": {"ResourceTypes": ["Custom::EtcdCluster"]},
            "invoke": {"Payload": SimpleNamespace(read=lambda: json.dumps(REPORT))},
            "describe_instances": {"Reservations": [{"Instances": [INSTANCE | {"Tags": format_tags(tags)}]}]},
            "describe_alarms": {"MetricAlarms": []},
            "filter_log_events": {
                "events": [
                    event
                    for event in self.log_events.get(request.get("logGroupName", ""), ())
                    if event["timestamp"] >= request["startTime"]
                    and request.get("filterPattern", "") in event["message"]
                ]
            },
            "get_console_output": {},
            "list_rules": {"Rules": []},
            "list_stack_resources": {"StackResourceSummaries": []},
        }[operation]

    def run_command(self, *arguments: str) -> int:
        command = status_command.run if arguments[0] == "status" else list_command.run
        return command(cast("Account", self), "etcd", build_parser().parse_args(arguments))
