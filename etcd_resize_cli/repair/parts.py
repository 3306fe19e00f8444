"""Finds the parts of a stack that somebody has deleted. CloudFormation goes on listing them. It changes nothing.

A part is missing only if its service says so. Whatever the user may not look at counts as present.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import unquote

import yaml
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import REPAIR, Problem
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.stacks import INCOMPLETE, STUCK, Stack, find
from etcd_resize_cli.templates import Loader

FUNCTION, ROLE, LOG_GROUP = "AWS::Lambda::Function", "AWS::IAM::Role", "AWS::Logs::LogGroup"
RULE, ALARM = "AWS::Events::Rule", "AWS::CloudWatch::Alarm"
NOUNS = {
    FUNCTION: "function",
    ROLE: "role",
    LOG_GROUP: "log group",
    RULE: "schedule",
    ALARM: "alarm",
    STACK: "nested stack",
}
"""The types of resources that are looked for."""
LOOKS = {
    FUNCTION: ("lambda", "get_function_configuration", "FunctionName"),
    ROLE: ("iam", "get_role", "RoleName"),
    LOG_GROUP: ("logs", "describe_log_streams", "logGroupName"),
    RULE: ("events", "describe_rule", "Name"),
}
"""The service, the call and its argument that fail for a resource that does not exist."""
NOT_FOUND = {"ResourceNotFoundException", "NoSuchEntity", "NoSuchBucket", "404"}
UNFINISHED = "EtcdResizeRepair"
"""The key in ``Metadata`` of a template from which ``recreating`` has taken resources out."""
CALLS = 10
"""How many calls run at the same time. A client of boto3 has as many connections."""
_OBJECT = re.compile(r"https?://(?:([^/]+)\.s3[.-][^/]+|[^/]+/([^/]+))/([^?]+)")
"""The URL of an object, with its bucket in the host or in the path."""


@dataclass(frozen=True)
class Part:
    """A resource, as CloudFormation lists it."""

    stack: str
    """The ID of the stack that has it, which may be a nested one."""
    logical: str
    type: str
    physical: str = ""
    """Empty if a repair has taken it out of the template."""
    status: str = ""

    @property
    def is_member(self) -> bool:
        """Whether it is the nested stack of a member."""
        return self.type == STACK and self.logical.startswith("Member")

    def __str__(self) -> str:
        name = self.logical if self.type == STACK else self.physical or self.logical
        return f"the {NOUNS[self.type]} {name}"


@dataclass(frozen=True)
class Inventory:
    """The resources of a stack and of its nested stack ``Watch``."""

    listed: tuple[Part, ...] = ()
    missing: tuple[Part, ...] = ()
    without_upload: tuple[Part, ...] = ()
    """Those whose code or template is no longer in S3. They work, but CloudFormation reads it for a change."""

    def problems(self, status: str) -> list[Problem]:
        """What is wrong with a stack in this status. A repair needs the uploads, so they come first."""
        if status in INCOMPLETE:  # it can only be deleted
            return []
        problems = []
        if self.without_upload:
            text = (
                "templates or code that were uploaded for this stack are no longer in S3, so a resize, the replacement"
                " of a dead member or a rollback may fail"
            )
            command = REPAIR if status == STUCK else "etcd-resize deploy"
            problems.append(Problem("missing", text, "a deploy uploads them again", command))
        if self.missing:
            problems.append(Problem("missing", f"somebody has deleted {named(self.missing)}", "", REPAIR))
        return problems


def named(parts: Collection[Part]) -> str:
    """The parts, as a sentence names them."""
    return ", ".join(map(str, parts))


def inventory(account: Account, stack: Stack) -> Inventory:
    """Look for each part. Nothing is known while CloudFormation creates and deletes them."""
    if stack.changes or not stack.was_created:
        return Inventory()
    with suppress(BotoCoreError, ClientError):
        return _inventory(account, stack.id)
    return Inventory()


def _inventory(account: Account, stack: str) -> Inventory:
    with ThreadPoolExecutor(CALLS) as pool:
        reading, listed = pool.submit(processed_template, account, stack), _listed(account, stack)
        watch = next((part for part in listed if part.type == STACK and not part.is_member), None)
        has_watch = watch and not _is_deleted(account, watch.physical)
        nested = pool.submit(_inventory, account, watch.physical) if watch and has_watch else None
        looks = {
            part: pool.submit(_is_missing, account, part) for part in listed if part.type in {*LOOKS, STACK}
        }
        alarms = pool.submit(_missing_alarms, account, [part for part in listed if part.type == ALARM])
        template = reading.result()
        uploads = {part: upload_of(template["Resources"].get(part.logical, {})) for part in listed}
        gone = {
            upload: pool.submit(_is_unknown, partial(_head, account, *upload))
            for upload in filter(None, {*uploads.values()})
        }
    inner = nested.result() if nested else Inventory()
    taken_out = template.get("Metadata", {}).get(UNFINISHED, {}).get("Resources", {})
    return Inventory(
        (*listed, *inner.listed),
        (
            *(part for part, look in looks.items() if look.result()),
            *alarms.result(),
            *(Part(stack, logical, kind) for logical, kind in taken_out.items()),
            *inner.missing,
        ),
        (
            *(part for part, upload in uploads.items() if upload and gone[upload].result()),
            *inner.without_upload,
        ),
    )


def _listed(account: Account, stack: str) -> list[Part]:
    pages = account.client("cloudformation").get_paginator("list_stack_resources").paginate(StackName=stack)
    return [
        Part(stack, entry["LogicalResourceId"], entry["ResourceType"], physical, entry["ResourceStatus"])
        for page in pages
        for entry in page["StackResourceSummaries"]
        if (physical := entry.get("PhysicalResourceId")) and entry["ResourceStatus"] != "DELETE_COMPLETE"
    ]


def processed_template(account: Account, stack: str) -> dict[str, Any]:
    """The template after SAM's transform, which has each resource that CloudFormation lists."""
    answer = account.client("cloudformation").get_template(StackName=stack, TemplateStage="Processed")
    body = answer["TemplateBody"]  # boto3 has parsed it if it is JSON
    return dict(yaml.load(body, Loader) if isinstance(body, str) else body)  # noqa: S506 - a SafeLoader


def upload_of(definition: Mapping[str, Any]) -> tuple[str, str] | None:
    """The bucket and the key of a resource's code or template; None if it has none, or computes them. PURE."""
    properties = definition.get("Properties", {})
    if isinstance(url := properties.get("TemplateURL"), str) and (match := _OBJECT.match(url)):
        return match[1] or match[2], unquote(match[3])
    code = properties.get("Code") or properties.get("Content") or {}
    bucket, key = code.get("S3Bucket"), code.get("S3Key")
    return (bucket, key) if isinstance(bucket, str) and isinstance(key, str) else None


def _head(account: Account, bucket: str, key: str) -> object:
    return account.client("s3").head_object(Bucket=bucket, Key=key)


def _is_unknown(call: Callable[[], object]) -> bool:
    """Whether the service answers that the thing does not exist."""
    try:
        call()
    except ClientError as error:
        return error.response["Error"]["Code"] in NOT_FOUND
    return False


def _is_deleted(account: Account, stack: str) -> bool:
    """Whether somebody has deleted a nested stack, or a part of it. It never takes an update again."""
    nested = find(account, stack)
    return nested is None or nested.status in {"DELETE_COMPLETE", "DELETE_FAILED"}


def _is_missing(account: Account, part: Part) -> bool:
    if part.type == STACK:
        return _is_deleted(account, part.physical)
    service, call, argument = LOOKS[part.type]
    return _is_unknown(partial(getattr(account.client(service), call), **{argument: part.physical}))


def _missing_alarms(account: Account, alarms: Collection[Part]) -> list[Part]:
    """One call for all, because CloudWatch allows few in a second."""
    with suppress(ClientError):
        if alarms:
            pages = account.client("cloudwatch").get_paginator("describe_alarms")
            answers = pages.paginate(AlarmNames=[part.physical for part in alarms])
            present = {alarm["AlarmName"] for answer in answers for alarm in answer["MetricAlarms"]}
            return [part for part in alarms if part.physical not in present]
    return []
