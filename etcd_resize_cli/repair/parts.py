"""Finds the parts of a stack that somebody has deleted. CloudFormation goes on listing them. It changes nothing.

A part is missing only if its service says so. Whatever the user may not look at counts as present.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple
from urllib.parse import unquote

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import code, entries
from etcd_resize.aws.apis import resources_of
from etcd_resize.errors import REPAIR, Problem
from etcd_resize.model.membership import DesiredMember
from etcd_resize.planning import vpc
from etcd_resize_cli.cloud import image_parameter
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.events import STACK
from etcd_resize_cli.cloud.stacks import INCOMPLETE, STUCK, Stack, find, processed_template

FUNCTION, ALARM, KEY = "AWS::Lambda::Function", "AWS::CloudWatch::Alarm", "AWS::KMS::Key"
BUCKET, ZONE, ENDPOINT = "AWS::S3::Bucket", "AWS::Route53::HostedZone", "Custom::EtcdS3Endpoint"
METRIC_FILTER = "AWS::Logs::MetricFilter"


class Kind(NamedTuple):
    """A type of resources that are looked for."""

    noun: str
    look: str = ""
    """The service, the call and its argument that fail for a resource that does not exist; empty for another way."""
    arn: str = ""
    """The attribute ``Arn`` after its partition, if a template refers to it."""


KINDS = {
    FUNCTION: Kind(
        "function", "lambda get_function_configuration FunctionName", "lambda:{place}:function:{name}"
    ),
    "AWS::Lambda::LayerVersion": Kind("layer", "lambda get_layer_version_by_arn Arn"),
    "AWS::IAM::Role": Kind("role", "iam get_role RoleName", "iam::{account}:role/{name}"),
    "AWS::IAM::ManagedPolicy": Kind("policy", "iam get_policy PolicyArn"),
    "AWS::Logs::LogGroup": Kind(
        "log group", "logs describe_log_streams logGroupName", "logs:{place}:log-group:{name}:*"
    ),
    "AWS::Events::Rule": Kind("schedule", "events describe_rule Name", "events:{place}:rule/{name}"),
    "AWS::CloudWatch::Dashboard": Kind("dashboard", "cloudwatch get_dashboard DashboardName"),
    BUCKET: Kind("bucket", "s3 head_bucket Bucket"),
    ALARM: Kind("alarm"),
    METRIC_FILTER: Kind("metric filter"),
    KEY: Kind("KMS key"),
    ZONE: Kind("hosted zone"),
    ENDPOINT: Kind("S3 gateway endpoint"),
    STACK: Kind("nested stack"),
}
NOT_FOUND = re.compile(r"NotFound|^NoSuch|^404$")
"""The error codes for something that does not exist."""
UNFINISHED = "EtcdResizeRepair"
"""The key in ``Metadata`` of a template from which ``recreating`` has taken resources out."""
CALLS = 64
"""How many calls can run at the same time: more than a stack needs. They go to ten services."""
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
        name = self.logical if self.type in {STACK, ENDPOINT} else self.physical or self.logical
        return f"the {KINDS[self.type].noun} {name}"


@dataclass(frozen=True)
class Damage:
    """What no update of the stack brings back."""

    problem: Problem
    mend: Callable[[], object] | None = None
    """What ``etcd-resize repair`` does about it."""


@dataclass(frozen=True)
class Inventory:
    """The resources of a stack and of its nested stack ``Watch``."""

    listed: tuple[Part, ...] = ()
    missing: tuple[Part, ...] = ()
    """Those that CloudFormation can create again."""
    without_upload: tuple[Part, ...] = ()
    """Those whose code or template is no longer in S3. They work, but CloudFormation reads it for a change."""
    damages: tuple[Damage, ...] = ()
    deleted_image_parameter: image_parameter.DeletedParameter | None = None
    """It is no part of the stack, and neither a snapshot nor the recovery of a quorum needs it."""

    def problems(self, status: str) -> list[Problem]:
        """What is wrong with a stack in this status. Each problem comes before those whose remedy needs it solved."""
        if status in INCOMPLETE:  # it can only be deleted
            return []
        problems = [damage.problem for damage in self.damages]
        if self.deleted_image_parameter:
            problems.append(self.deleted_image_parameter.problem)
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
    with ThreadPoolExecutor(1) as pool:
        parameter, found = pool.submit(image_parameter.find_deleted_parameter, account, stack), Inventory()
        with suppress(BotoCoreError, ClientError):
            found = _inventory(account, stack)
    return replace(found, deleted_image_parameter=parameter.result())


def _inventory(account: Account, stack: Stack) -> Inventory:
    with ThreadPoolExecutor(CALLS) as pool:
        reading, zone = (
            pool.submit(processed_template, account, stack.id),
            pool.submit(_zone, account, stack),
        )
        listed = _listed(account, stack.id)
        nested = {part: pool.submit(_nested, account, part) for part in listed if part.type == STACK}
        below = {  # before it is known whether that stack exists
            part: pool.submit(_inventory, account, replace(stack, id=part.physical, outputs={}))
            for part in nested
            if not part.is_member
        }
        looks = [pool.submit(_look, account, stack, part) for part in listed if part.type in KINDS]
        alarms = pool.submit(_missing_alarms, account, [part for part in listed if part.type == ALARM])
        template = reading.result()
        uploads = {part: upload_of(template["Resources"].get(part.logical, {})) for part in listed}
        gone = {
            upload: pool.submit(_is_gone, account, *upload) for upload in filter(None, {*uploads.values()})
        }
    inner = next((answer.result() for part, answer in below.items() if nested[part].result()), Inventory())
    members = [member for part, answer in nested.items() if part.is_member and (member := answer.result())]
    faults = [*(look.result() for look in looks), _look_at_names(account, stack, members, zone.result())]
    taken_out = template.get("Metadata", {}).get(UNFINISHED, {}).get("Resources", {})
    return Inventory(
        (*listed, *inner.listed),
        (
            *(fault for fault in faults if isinstance(fault, Part)),
            *(part for part, answer in nested.items() if not answer.result()),
            *(part for part in listed if part.type == ZONE and part.physical == zone.result()),
            *alarms.result(),
            *(Part(stack.id, logical, kind) for logical, kind in taken_out.items()),
            *inner.missing,
        ),
        (
            *(part for part, upload in uploads.items() if upload and gone[upload].result()),
            *inner.without_upload,
        ),
        tuple(fault for fault in faults if isinstance(fault, Damage)),
    )


def _listed(account: Account, stack: str) -> list[Part]:
    return [
        Part(stack, entry["LogicalResourceId"], entry["ResourceType"], physical, entry["ResourceStatus"])
        for entry in resources_of(account.client("cloudformation"), stack)
        if (physical := entry.get("PhysicalResourceId"))
    ]


def upload_of(definition: Mapping[str, Any]) -> tuple[str, str] | None:
    """The bucket and the key of a resource's code or template; None if it has none, or computes them. PURE."""
    properties = definition.get("Properties", {})
    if isinstance(url := properties.get("TemplateURL"), str) and (match := _OBJECT.match(url)):
        return match[1] or match[2], unquote(match[3])
    archive = properties.get("Code") or properties.get("Content") or {}
    bucket, key = archive.get("S3Bucket"), archive.get("S3Key")
    return (bucket, key) if isinstance(bucket, str) and isinstance(key, str) else None


def _is_gone(account: Account, bucket: str, key: str) -> bool:
    try:
        account.client("s3").head_object(Bucket=bucket, Key=key)
    except ClientError as error:
        return bool(NOT_FOUND.search(code(error)))
    return False


def _nested(account: Account, part: Part) -> Stack | None:
    """None if somebody has deleted the nested stack, or a part of it. It never takes an update again."""
    nested = find(account, part.physical)
    return None if nested and nested.status in {"DELETE_COMPLETE", "DELETE_FAILED"} else nested


def _look(account: Account, stack: Stack, part: Part) -> Part | Damage | None:
    """The part if it is missing, or what else is wrong with it."""
    try:
        if part.type == KEY:
            return _look_at_key(account.client("kms"), part)
        if part.type == ENDPOINT:
            return part if _lacks_endpoint(account, stack) else None
        if part.type == METRIC_FILTER:
            return part if _lacks_metric_filter(account, stack, part) else None
        if look := KINDS[part.type].look:
            service, call, argument = look.split()
            getattr(account.client(service), call)(**{argument: part.physical})
    except ClientError as error:
        if NOT_FOUND.search(code(error)):
            return _lost(stack, part) if part.type in {KEY, BUCKET} else part
    return None


def _lost(stack: Stack, part: Part) -> Damage:
    """A new key would not open what the old one has encrypted, and a new bucket would be empty."""
    remedy = (
        "move to a new stack while the members work. Stop your applications, log in to an instance as"
        " docs/lost-quorum.md says, run etcdctl snapshot save last.db as root, and copy this file into a bucket. Then"
        f" run etcd-resize restore with it and --stack {stack.name}-2"
    )
    text = f"{part} is deleted for good, so no member can join, and no snapshot is taken"
    return Damage(Problem("missing", text, remedy))


def _look_at_key(kms: Any, part: Part) -> Damage | None:
    key = kms.describe_key(KeyId=part.physical)["KeyMetadata"]
    is_doomed = key["KeyState"] == "PendingDeletion"

    def mend() -> None:
        if is_doomed:
            kms.cancel_key_deletion(KeyId=part.physical)
        kms.enable_key(KeyId=part.physical)

    if is_doomed:
        text = f"AWS deletes {part} on {key['DeletionDate']:%Y-%m-%d}, and the certificate authority with it"
        return Damage(Problem("missing", text, "cancel that", REPAIR), mend)
    disabled = Problem("missing", f"{part} is disabled", "enable it", REPAIR)
    return Damage(disabled, mend) if key["KeyState"] == "Disabled" else None


def _lacks_metric_filter(account: Account, stack: Stack, part: Part) -> bool:
    """Return whether the filter that feeds ``FailedResizeAlarm`` is gone. Raises ClientError if its log group is gone.

    AWS deletes a filter with its log group. The two are in different stacks, so a new log group does not bring it back.
    """
    name = part.physical.rpartition("|")[2]  # CloudFormation's full identifier is "log group|name"
    query = {"logGroupName": f"/aws/lambda/{stack.name}-etcd-resize", "filterNamePrefix": name}
    filters = entries(account.client("logs"), "describe_metric_filters", "metricFilters", **query)
    return all(metric_filter.get("filterName") != name for metric_filter in filters)


def _lacks_endpoint(account: Account, stack: Stack) -> bool:
    where = {"vpc-id": stack.parameters["VpcId"], "service-name": f"com.amazonaws.{account.region}.s3"}
    filters = [{"Name": name, "Values": [value]} for name, value in where.items()]
    endpoints = account.client("ec2").describe_vpc_endpoints(Filters=filters)["VpcEndpoints"]
    served = {table for endpoint in endpoints for table in endpoint.get("RouteTableIds", ())}
    return not served.issuperset(stack.parameters["RouteTableIds"].replace(",", " ").split())


def _zone(account: Account, stack: Stack) -> set[object] | str:
    """The keys of the records in the cluster's domain, or the ID of its zone if that is deleted. Empty if unknown."""
    zone, domain = stack.outputs.get("HostedZoneId"), stack.outputs.get("Domain")
    if not (zone and domain):
        return ""
    pages = account.client("route53").get_paginator("list_resource_record_sets")
    records = pages.paginate(HostedZoneId=zone, StartRecordName=domain).search("ResourceRecordSets")
    try:
        return {*map(_key, takewhile(lambda record: f".{record['Name']}".endswith(f".{domain}."), records))}
    except ClientError as error:
        return zone if NOT_FOUND.search(code(error)) else ""


def _key(record: Mapping[str, Any]) -> object:
    return record["Name"].rstrip(".").lower(), record["Type"], record.get("SetIdentifier")


def _look_at_names(
    account: Account, stack: Stack, members: Collection[Stack], present: set[object] | str
) -> Damage | None:
    """Missing records are written directly: CloudFormation would first delete the others of their member."""
    if isinstance(present, str):
        text = f"somebody has deleted the hosted zone {present}, which is HostedZoneId"
        remedy = "deploy with another one, or let the stack create its own"
        problem = Problem("missing", text, remedy, "etcd-resize deploy HostedZoneId=")
        return Damage(problem) if present and present == stack.parameters.get("HostedZoneId") else None
    absent = [
        record
        for member in members
        if (listed := DesiredMember.parse(member.outputs.get("Listed", "")))
        for record in vpc.records(
            stack.outputs["Domain"],
            listed.name,
            listed.identity.address,
            member.parameters["Colour"],
            tls=member.parameters.get("Tls") != "off",
        )
        if _key(record) not in present
    ]
    if not absent:
        return None
    changes = {"Changes": [{"Action": "UPSERT", "ResourceRecordSet": record} for record in absent]}
    write = account.client("route53").change_resource_record_sets
    names = ", ".join(dict.fromkeys(record["Name"] for record in absent))
    return Damage(
        Problem("missing", f"somebody has deleted DNS records of {names}", "write them again", REPAIR),
        partial(write, HostedZoneId=stack.outputs["HostedZoneId"], ChangeBatch=changes),
    )


def _missing_alarms(account: Account, alarms: Collection[Part]) -> list[Part]:
    """One call for all, because CloudWatch allows few in a second."""
    with suppress(ClientError):
        if alarms:
            names = [part.physical for part in alarms]
            shown = entries(account.client("cloudwatch"), "describe_alarms", "MetricAlarms", AlarmNames=names)
            present = {alarm["AlarmName"] for alarm in shown}
            return [part for part in alarms if part.physical not in present]
    return []
