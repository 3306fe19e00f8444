"""Run each subcommand that prints JSON against a sample account, and list the fields of its output.

No request leaves the process. The responses of the Lambda functions are built from their declared types, with a
value in every field, so that a new field needs no change here.
"""

from __future__ import annotations

import io
import json
import time
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from dataclasses import fields, is_dataclass, replace
from datetime import UTC, datetime
from functools import partial
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict
from unittest.mock import patch

from botocore.client import BaseClient
from botocore.exceptions import ClientError

from etcd_resize.aws import STACK_ID_TAG, format_tags
from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.certificates.certificate_operations import CertificateListing
from etcd_resize.model.change_record import CHANGE_LOG_MARKER, ChangeRecord, format_change_record
from etcd_resize.model.formats.serialization import to_dict, to_json
from etcd_resize.model.health.report import DEGRADED, HealthReport, ReportedMember, StoredMember
from etcd_resize.model.maintenance.maintenance_operations import PrefixUsageReport
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.resource_inventory import Inventory
from etcd_resize_cli.diagnosis import health_log

JSON_COMMANDS = (
    "status",
    "status --checklist",
    "status --parameters",
    "status --by-prefix",
    "list",
    "client list",
    "logs health",
    "logs --changes",
)
"""The commands that print a document if ``--json`` is added."""
SAMPLE_VALUES = {str: "1", int: 1, float: 0.01, bool: True, Any: "1"}
JSON_TYPE_NAMES = {
    str: "string",
    int: "number",
    float: "number",
    bool: "boolean",
    list: "list",
    dict: "object",
}
STACK_ID = "arn:aws:cloudformation:eu-west-1:123456789012:stack/etcd/1"
MEMBER = StoredMember("etcd-1", "10.0.0.1", "i-1")


def list_document_entries() -> Iterator[str]:
    """Yield the path and the type of each field of each document, in the format of promised.txt."""
    for command in JSON_COMMANDS:
        # Some fields have a value only during an update.
        for status in ("UPDATE_COMPLETE", "UPDATE_IN_PROGRESS"):
            document = _run_command(command, status)
            yield from (f"json {command} {field}" for field in _list_fields("$", document))


def _list_fields(path: str, value: Any) -> Iterator[str]:
    """Yield the path and the type of a JSON value, and of everything in it. A null has no type, and is left out."""
    if value is not None:
        yield f"{path}: {JSON_TYPE_NAMES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _list_fields(f"{path}.{key}", item)
    elif isinstance(value, list):
        is_row = len({*map(type, value)} - {NoneType}) > 1  # Its items are identified by their positions.
        for index, item in enumerate(value):
            yield from _list_fields(f"{path}[{index if is_row else ''}]", item)


def build_sample(annotation: Any) -> Any:
    """Build a value of this type in which no field is None, and no collection is empty."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if is_dataclass(annotation) or is_typeddict(annotation):
        annotations = get_type_hints(annotation)
        names = [field.name for field in fields(annotation)] if is_dataclass(annotation) else annotations
        record_type: Any = annotation
        return record_type(**{name: build_sample(annotations[name]) for name in names})
    if origin in {Union, UnionType}:
        return build_sample(arguments[0])
    if origin is Literal:
        return arguments[0]
    if origin in {Mapping, dict}:
        return {"*": build_sample(arguments[1])}
    if origin:
        return tuple(build_sample(argument) for argument in arguments if argument is not Ellipsis)
    return SAMPLE_VALUES[annotation]


def _run_command(command: str, stack_status: str) -> Any:
    """Run a command with ``--json`` against a stack that has a problem, and return the parsed output."""
    with (
        patch.object(BaseClient, "_make_api_call", staticmethod(partial(_respond, stack_status))),
        patch.object(Inventory, "list_problems", return_value=[build_sample(Problem)]),
        redirect_stdout(io.StringIO()) as output,
    ):
        try:
            main([*command.split(), "--json", "--region", "eu-west-1"])
        except SystemExit:  # The parser rejects the command, so all its fields are reported as missing.
            return None
    return json.loads(output.getvalue())


def _respond(stack_status: str, operation: str, request: Mapping[str, Any]) -> Any:
    """Return the sample account's response to an AWS call. Deny the calls that the commands can do without."""
    if operation == "Invoke":
        response = _build_function_response(request["FunctionName"].rpartition("-")[2])
        return {"Payload": io.StringIO(to_json(response))}
    stack = {
        "StackName": "etcd",
        "StackId": STACK_ID,
        "StackStatus": stack_status,
        "Parameters": [{"ParameterKey": "ClusterSize", "ParameterValue": "1"}],
        "Outputs": [{"OutputKey": "Provider", "OutputValue": "provider"}],
    }
    event = {
        "StackId": STACK_ID,
        "LogicalResourceId": "Member1",
        "PhysicalResourceId": "member",
        "ResourceType": "AWS::CloudFormation::Stack",
        "ResourceStatus": stack_status,
        "Timestamp": datetime.fromtimestamp(0, UTC),
    }
    tags = {PROVIDER_TAG: "provider", STACK_ID_TAG: "arn:stack/etcd-Member1-ABCDEF/1", "Name": MEMBER.name}
    instance = {
        "InstanceId": MEMBER.instance,
        "PrivateIpAddress": MEMBER.address,
        "Placement": {"AvailabilityZone": "eu-west-1a"},
        "State": {"Name": "running"},
        "LaunchTime": datetime.fromtimestamp(0, UTC),
        "Tags": format_tags(tags),
    }
    resources = {
        "Settings": {"Type": "Custom::EtcdSettings"},
        "Cluster": {"Type": "Custom::EtcdCluster"},
        "Provider": {"Type": "AWS::Lambda::Function"},
    }
    responses = {
        "DescribeStacks": {"Stacks": [stack]},
        "DescribeStackEvents": {"StackEvents": [event]},
        "DescribeInstances": {"Reservations": [{"Instances": [instance]}]},
        "FilterLogEvents": {"events": _build_log_events(request.get("filterPattern", ""))},
        "GetTemplate": {"TemplateBody": {"Resources": resources}},
        "GetTemplateSummary": {"ResourceTypes": ["Custom::EtcdCluster"]},
    }
    if operation not in responses:
        raise ClientError({"Error": {"Code": "AccessDenied", "Message": "not in the sample"}}, operation)
    return responses[operation]


def _build_log_events(pattern: str) -> list[dict[str, Any]]:
    """Build the events that a search with this filter pattern finds."""
    member = {"message": "member", "member": MEMBER.name, "seen": to_dict(build_sample(ReportedMember))}
    report = {"message": "cluster is degraded", "seen": {"state": DEGRADED}}
    messages = {
        CHANGE_LOG_MARKER: [format_change_record(build_sample(ChangeRecord))],
        health_log.FILTER_PATTERN: [json.dumps({**line, "request": "1"}) for line in (member, report)],
    }
    return [{"timestamp": int(time.time() * 1000), "message": text} for text in messages.get(pattern, ())]


def _build_function_response(function: str) -> Any:
    """Build a response of the Lambda function with this short name."""
    if function != "health":
        return build_sample({"check": PrefixUsageReport, "resize": CertificateListing}[function])
    report: HealthReport = build_sample(HealthReport)
    member = replace(
        report.members[0], name=MEMBER.name, endpoint=f"https://{MEMBER.address}:2379", version="3.6.0"
    )
    return replace(
        report,
        state=DEGRADED,
        members=(member,),
        managed=(MEMBER,),
        snapshot_checked=to_dict(build_sample(SnapshotCheckResult)),
    )
