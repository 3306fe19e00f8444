"""Provide the read-only AWS queries and response parsers that the functions share with the command.

Each query takes its boto3 client as an argument, because the command creates clients with the user's credentials.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import STACK_ID_TAG, find_instances, paginate, parse_stack_parameters, parse_tags
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import TERMINATED, ImageDescription, InstanceSize
from etcd_resize.model.aws.stack_description import is_nested_stack, parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.dns import DnsRecord, ZoneSummary, get_record_key, normalize_name
from etcd_resize.model.events import HistoryEntry
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.deleted_stacks import DeletedStack

SECRET_KEY_SEPARATOR = ":SecretString:"  # noqa: S105 - not a password
"""Separates the name of a JSON secret from a key in it, as in CloudFormation's dynamic references."""
MAX_DELETED_STACKS = 10
"""The number of deleted stacks that a new stack is compared with. A pipeline can leave hundreds of the same name."""
ZONE_NOT_FOUND_CODE = "NoSuchHostedZone"
_DEFAULT_JSON_KEY = "password"
"""The JSON key under which Secrets Manager itself stores a password."""
_OPTIONAL_EVENT_FIELDS = ("LogicalResourceId", "PhysicalResourceId", "ResourceType", "ResourceStatus")
_COMPLETE_STATUSES = {StackStatus.CREATE_COMPLETE, StackStatus.UPDATE_COMPLETE, StackStatus.IMPORT_COMPLETE}
_DELETED_STATUSES = {"DELETE_COMPLETE", "DELETE_SKIPPED"}


def iter_stack_events(cloudformation: Any, stack: str) -> Iterator[Mapping[str, Any]]:
    """Yield the events of a stack, the newest first. The next page is read only when it is needed.

    CloudFormation may omit an event's resource and status, like the ID of a resource that it could not create. These
    fields are then empty strings, which equal no real ID, type or status.
    """
    for event in paginate(cloudformation, "describe_stack_events", "StackEvents", StackName=stack):
        yield {**dict.fromkeys(_OPTIONAL_EVENT_FIELDS, ""), **event}


def list_stack_history(cloudformation: Any, stack_id: str, since: float) -> list[HistoryEntry]:
    """Return the stack's history, oldest first, from the last change of its own status before ``since``."""
    entries = []
    for event in iter_stack_events(cloudformation, stack_id):
        time = event["Timestamp"].timestamp()
        logical_id = event["LogicalResourceId"]
        may_be_stack = (
            event["PhysicalResourceId"] in {"", stack_id}
            and logical_id in {"", parse_stack_name(stack_id)}
            and event["ResourceType"] in {"", "AWS::CloudFormation::Stack"}
        )

        if may_be_stack:
            # An entry that names nothing may have changed the stack's status, which is then unknown.
            status = event["ResourceStatus"] if logical_id or event["PhysicalResourceId"] else ""
            entries.append(HistoryEntry(time, "", status))
            if status and time < since:
                break
        elif logical_id:
            entries.append(HistoryEntry(time, logical_id, event["ResourceStatus"]))

    return entries[::-1]


def list_deleted_stack_ids(cloudformation: Any, name: str) -> list[str]:
    """Return the IDs of the deleted stacks with this name, newest first. CloudFormation keeps them for 90 days."""
    deleted = paginate(
        cloudformation, "list_stacks", "StackSummaries", StackStatusFilter=[StackStatus.DELETE_COMPLETE]
    )
    same_name = [stack for stack in deleted if stack["StackName"] == name]
    same_name.sort(key=lambda stack: stack["CreationTime"], reverse=True)
    return [stack["StackId"] for stack in same_name]


def list_deleted_stacks_that_ran(
    cloudformation: Any, name: str, limit: int = MAX_DELETED_STACKS
) -> list[DeletedStack]:
    """Return the last deleted cluster stacks with this name whose creation had succeeded, newest first."""
    stack_ids = list_deleted_stack_ids(cloudformation, name)
    stacks = (_describe_deleted_stack_if_it_ran(cloudformation, stack_id) for stack_id in stack_ids)
    return list(islice(filter(None, stacks), limit))


def _describe_deleted_stack_if_it_ran(cloudformation: Any, stack_id: str) -> DeletedStack | None:
    """Return a deleted stack, or None if its creation had failed, or if it is not the stack of a cluster."""
    bucket = ""
    for event in iter_stack_events(cloudformation, stack_id):
        # A deleted stack may have no outputs, but the events of its deletion name the bucket.
        if event["LogicalResourceId"] == "Snapshots":
            bucket = bucket or event["PhysicalResourceId"]
        if event["PhysicalResourceId"] == stack_id and event["ResourceStatus"] in _COMPLETE_STATUSES:
            break
    else:
        return None

    parameters = parse_stack_parameters(cloudformation.describe_stacks(StackName=stack_id)["Stacks"][0])
    if "ClusterSize" not in parameters:
        return None
    return DeletedStack(stack_id, parameters.get("RestoreFrom", ""), bucket)


def iter_deleted_stacks_that_failed_to_create(cloudformation: Any, name: str) -> Iterator[Mapping[str, Any]]:
    """Yield the earlier stacks with this name that failed to create and were then deleted, newest first.

    The descriptions are in the format of DescribeStacks. The iteration ends at the most recent stack that was
    created successfully.
    """
    for stack_id in list_deleted_stack_ids(cloudformation, name):
        events = iter_stack_events(cloudformation, stack_id)
        statuses = {event["ResourceStatus"] for event in events if event["PhysicalResourceId"] == stack_id}
        if StackStatus.CREATE_IN_PROGRESS in statuses and not statuses & _COMPLETE_STATUSES:
            yield cloudformation.describe_stacks(StackName=stack_id)["Stacks"][0]
        # A stack that only ever had a change set is skipped.
        elif StackStatus.REVIEW_IN_PROGRESS not in statuses or statuses & _COMPLETE_STATUSES:
            return


def list_stack_resources(cloudformation: Any, stack: str) -> list[Mapping[str, Any]]:
    """Return the resources that a stack currently has, in the format of ListStackResources."""
    summaries = paginate(cloudformation, "list_stack_resources", "StackResourceSummaries", StackName=stack)
    return [resource for resource in summaries if resource["ResourceStatus"] not in _DELETED_STATUSES]


def is_from_nested_stack(instance: Mapping[str, Any], stack_id: str) -> bool:
    """Return whether a stack that is nested in ``stack_id`` has created an instance, even if that stack is deleted.

    ``instance`` is a description from DescribeInstances. Its other tags prove nothing, because AWS Backup and the
    console's "Launch more like this" copy them.
    """
    return is_nested_stack(stack_id, parse_tags(instance).get(STACK_ID_TAG, ""))


def fetch_console_output(ec2: Any, instance: str) -> str:
    """Return an instance's console output. ``Latest`` requests the current one, which the Nitro system supports."""
    return str(ec2.get_console_output(InstanceId=instance, Latest=True).get("Output", ""))


def extract_password(text: str, key: str, name: str) -> str:
    """Extract the password from the value of a Secrets Manager secret, which is plain text or a JSON object.

    For a JSON object, the password is the value of ``key``. Without a key, it is the value of "password", or else
    the only string value. Raises Refused if there is no such value. ``name`` identifies the secret in that error.
    """
    try:
        values: Any = json.loads(text)
    except ValueError:
        values = None

    if not isinstance(values, dict):
        if key or not text:
            expected = f"JSON with a string under the key {key}" if key else "a string, not binary data"
            raise Refused(
                f"the secret {name} must be {expected}", "correct EtcdPasswordSecret, or the secret"
            )
        return text

    string_values = {field_name: value for field_name, value in values.items() if isinstance(value, str)}
    chosen_key = key or (
        _DEFAULT_JSON_KEY
        if _DEFAULT_JSON_KEY in string_values or len(string_values) != 1
        else next(iter(string_values))
    )
    if chosen_key not in string_values:
        raise Refused(
            f"the secret {name} is JSON with the keys {', '.join(values)}",
            f"set EtcdPasswordSecret={name}{SECRET_KEY_SEPARATOR} and the key of the password",
        )
    return string_values[chosen_key]


def parse_image(description: Mapping[str, Any]) -> ImageDescription:
    """Convert one AMI from a DescribeImages response into an ``ImageDescription``.

    Raises Refused if the AMI has no root device, as is the case for an instance store image.
    """
    root = description.get("RootDeviceName")
    if not root:
        raise Refused(
            f"EC2 names no root device for the image {description.get('ImageId', 'of ImageId')}",
            "set ImageId to an image whose root device is an EBS volume",
        )

    devices = {
        device.get("DeviceName"): device.get("Ebs", {})
        for device in description.get("BlockDeviceMappings", ())
    }
    size = devices.get(root, {}).get("VolumeSize", 0)
    return ImageDescription(
        root, description["Architecture"], description.get("OwnerId", ""), size, description.get("Name", "")
    )


def get_bucket_region(s3: Any, bucket: str) -> str:
    """Return the region of a bucket, or an empty string if it cannot be determined.

    The region matters because boto3 follows S3's redirects to another region, but a presigned URL does not. S3
    reports the region even to callers that may not list the bucket.
    """
    try:
        response = s3.head_bucket(Bucket=bucket)
    except ClientError as error:
        response = error.response
    except BotoCoreError:
        return ""
    headers = response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    return str(headers.get("x-amz-bucket-region", ""))


def list_domain_records(route53: Any, zone: str, domain: str) -> list[DnsRecord]:
    """Return the records of a domain and of the names below it, without reading the rest of a large hosted zone.

    Route 53 sorts the records by their reversed labels, so these records follow each other.
    """
    records = paginate(
        route53, "list_resource_record_sets", "ResourceRecordSets", HostedZoneId=zone, StartRecordName=domain
    )
    return list(takewhile(lambda record: f".{get_record_key(record)[0]}".endswith(f".{domain}"), records))


def list_private_zones(route53: Any, vpc: str, region: str) -> list[ZoneSummary]:
    """Return the private hosted zones that are associated with a VPC, except through a Route 53 profile."""
    zones = list[ZoneSummary]()
    page_arguments = dict[str, str]()
    while True:  # boto3 has no paginator for this operation.
        page = route53.list_hosted_zones_by_vpc(VPCId=vpc, VPCRegion=region, **page_arguments)
        zones += [
            ZoneSummary(zone["HostedZoneId"], normalize_name(zone["Name"]))
            for zone in page["HostedZoneSummaries"]
        ]
        if not page.get("NextToken"):
            return zones
        page_arguments = {"NextToken": page["NextToken"]}


def build_change_batch(upserts: Iterable[DnsRecord], deletions: Iterable[DnsRecord]) -> dict[str, Any]:
    """Build the argument ``ChangeBatch`` of Route 53's ChangeResourceRecordSets."""
    actions = (("DELETE", deletions), ("UPSERT", upserts))
    return {
        "Changes": [
            {"Action": action, "ResourceRecordSet": record}
            for action, records in actions
            for record in records
        ]
    }


def read_object_range(s3: Any, uri: str, offset: int, length: int) -> bytes:
    """Read a part of an S3 object. The result is shorter at the object's end, and S3 rejects an offset beyond it."""
    bucket, key = parse_s3_uri(uri)
    response = s3.get_object(Bucket=bucket, Key=key, Range=f"bytes={offset}-{offset + length - 1}")
    return bytes(response["Body"].read())


def list_instance_sizes(ec2: Any, instances: Sequence[str]) -> dict[str, InstanceSize]:
    """Return the type and the root volume of each instance by its ID, unless EC2 lists it without that volume.

    An instance that EC2 no longer lists has been terminated.
    """
    attached = [{"Name": "attachment.instance-id", "Values": list(instances)}]
    volume_sizes = {
        (attachment["InstanceId"], attachment["Device"]): volume["Size"]
        for volume in paginate(ec2, "describe_volumes", "Volumes", Filters=attached)
        for attachment in volume.get("Attachments", ())
    }

    sizes = dict.fromkeys(instances, InstanceSize())
    for instance in find_instances(ec2, {"instance-id": instances}):
        instance_id = instance["InstanceId"]
        if volume_gib := volume_sizes.get((instance_id, instance.get("RootDeviceName"))):
            sizes[instance_id] = InstanceSize(instance["InstanceType"], volume_gib)
        elif instance["State"]["Name"] not in {"shutting-down", TERMINATED}:
            del sizes[instance_id]
    return sizes
