"""Find the resources of a stack that were deleted outside CloudFormation, which still lists them.

A resource counts as missing only if its service says so. Resources that the user may not read count as present. The
search changes nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple
from urllib.parse import unquote

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code, paginate
from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.errors import REPAIR_COMMAND, Problem
from etcd_resize.model.aws.stack_status import StackStatus, WayOut
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import SNAPSHOT_KEY_NAME
from etcd_resize_cli.cloud.cloudformation.stack_kinds import REPAIR_METADATA_KEY
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    fetch_processed_template,
    find_stack,
)
from etcd_resize_cli.cloud.ec2 import image_parameter
from etcd_resize_cli.cloud.network import dns_records, security_groups
from etcd_resize_cli.cloud.network.security_rules import RuleAudit
from etcd_resize_cli.cloud.s3.snapshots import find_object_size
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import ReadPool

FUNCTION_TYPE = "AWS::Lambda::Function"
ALARM_TYPE = "AWS::CloudWatch::Alarm"
KMS_KEY_TYPE = "AWS::KMS::Key"
BUCKET_TYPE = "AWS::S3::Bucket"
HOSTED_ZONE_TYPE = "AWS::Route53::HostedZone"
S3_ENDPOINT_TYPE = "Custom::EtcdS3Endpoint"
METRIC_FILTER_TYPE = "AWS::Logs::MetricFilter"


class ResourceTypeInfo(NamedTuple):
    """How to name the resources of one type, and how to check that they exist."""

    noun: str
    probe: str = ""
    """The boto3 service, method and argument name of a call that fails if the resource does not exist.

    It is empty if the type is checked in another way.
    """
    arn_format: str = ""
    """The format of the attribute ``Arn`` after the partition, if a template refers to that attribute."""


CHECKED_RESOURCE_TYPES = {
    FUNCTION_TYPE: ResourceTypeInfo(
        "function", "lambda get_function_configuration FunctionName", "lambda:{place}:function:{name}"
    ),
    "AWS::Lambda::LayerVersion": ResourceTypeInfo("layer", "lambda get_layer_version_by_arn Arn"),
    "AWS::IAM::Role": ResourceTypeInfo("role", "iam get_role RoleName", "iam::{account}:role/{name}"),
    "AWS::IAM::ManagedPolicy": ResourceTypeInfo("policy", "iam get_policy PolicyArn"),
    "AWS::Logs::LogGroup": ResourceTypeInfo(
        "log group", "logs describe_log_streams logGroupName", "logs:{place}:log-group:{name}:*"
    ),
    "AWS::Events::Rule": ResourceTypeInfo(
        "schedule", "events describe_rule Name", "events:{place}:rule/{name}"
    ),
    "AWS::CloudWatch::Dashboard": ResourceTypeInfo("dashboard", "cloudwatch get_dashboard DashboardName"),
    BUCKET_TYPE: ResourceTypeInfo("bucket", "s3 head_bucket Bucket"),
    ALARM_TYPE: ResourceTypeInfo("alarm"),
    METRIC_FILTER_TYPE: ResourceTypeInfo("metric filter"),
    KMS_KEY_TYPE: ResourceTypeInfo("KMS key"),
    HOSTED_ZONE_TYPE: ResourceTypeInfo("hosted zone"),
    S3_ENDPOINT_TYPE: ResourceTypeInfo("S3 gateway endpoint"),
    STACK_RESOURCE_TYPE: ResourceTypeInfo("nested stack"),
}
NOT_FOUND_CODE_PATTERN = re.compile(r"NotFound|^NoSuch|^404$")
"""The AWS error codes that mean that a resource does not exist."""
CHECK_PURPOSE = "check for deleted resources"
MAX_CONCURRENT_CALLS = 64
"""The size of the thread pool, which is more than one stack needs. The calls are spread over ten services."""
_S3_URL_PATTERN = re.compile(r"https?://(?:([^/]+)\.s3[.-][^/]+|[^/]+/([^/]+))/([^?]+)")
"""The URL of an S3 object, with the bucket in either the host name or the path."""


@dataclass(frozen=True)
class StackResource:
    """A resource as CloudFormation lists it."""

    stack_id: str
    """The ID of the stack that contains the resource, which may be a nested stack."""
    logical_id: str
    type: str
    physical_id: str = ""
    """The physical ID, or empty if a repair has removed the resource from the template."""
    status: str = ""

    @property
    def is_member_stack(self) -> bool:
        """Return whether the resource is the nested stack of a member."""
        return self.type == STACK_RESOURCE_TYPE and self.logical_id.startswith("Member")

    @property
    def is_snapshot_key(self) -> bool:
        """Return whether the resource is the stack's own KMS key for the snapshots."""
        return self.type == KMS_KEY_TYPE and self.logical_id == SNAPSHOT_KEY_NAME

    @property
    def has_failed_update(self) -> bool:
        """Return whether the last update of the resource, or its rollback, has failed."""
        return self.status == "UPDATE_FAILED"

    def __str__(self) -> str:
        name = (
            self.logical_id
            if self.type in {STACK_RESOURCE_TYPE, S3_ENDPOINT_TYPE}
            else self.physical_id or self.logical_id
        )
        return f"the {CHECKED_RESOURCE_TYPES[self.type].noun} {name}"


@dataclass(frozen=True)
class Damage:
    """A problem with a resource that no stack update can fix."""

    problem: Problem
    fix: Callable[[], object] | None = None
    """The action with which ``etcd-resize repair`` fixes the problem, if there is one."""
    affects_snapshot_key: bool = False
    """Whether the problem is that the stack's own key for the snapshots is unusable."""


@dataclass(frozen=True)
class Inventory:
    """The resources of a stack and of its nested stack ``Watch``, and which of them are missing or damaged."""

    resources: tuple[StackResource, ...] = ()
    missing: tuple[StackResource, ...] = ()
    """The deleted resources that CloudFormation can create again."""
    missing_artifacts: tuple[StackResource, ...] = ()
    """The resources whose code or template is no longer in S3. They still work, but an update needs those files."""
    damages: tuple[Damage, ...] = ()
    deleted_image_parameter: image_parameter.DeletedParameter | None = None
    """The image's SSM parameter, if it is deleted. It is not a stack resource, and snapshots and recovery work
    without it."""
    rule_audit: RuleAudit = field(default_factory=RuleAudit)
    domain: dns_records.DomainRecords | None = None
    """The DNS records, or None if there are none or they cannot be read. Only the voters show which are right."""
    parent_name: str = ""
    """The name of the stack that nests this one, or an empty string for a top-level stack."""

    def list_problems(self, status: StackStatus) -> list[Problem]:
        """Return a ``Problem`` for each kind of missing or damaged resource, in the order in which to fix them.

        The list is empty if the stack's ``status`` allows nothing but a deletion.
        """
        if status.must_be_deleted:
            return []

        problems = [damage.problem for damage in self.damages]
        if self.deleted_image_parameter:
            problems.append(self.deleted_image_parameter.problem)

        if self.missing_artifacts:
            problems.append(self._describe_missing_artifacts(status))

        if self.missing:
            problems.append(
                Problem(
                    "missing",
                    f"somebody has deleted {format_resource_list(self.missing)}",
                    "",
                    REPAIR_COMMAND,
                )
            )

        return problems

    def _describe_missing_artifacts(self, status: StackStatus) -> Problem:
        """Return the problem of the deleted uploads. A parent needs them at their old URL, whatever ``deploy`` does."""
        text = (
            "templates or code that were uploaded for this stack are no longer in S3, so a resize, the replacement"
            " of a dead member or a rollback may fail"
        )
        repair = REPAIR_COMMAND if status.way_out == WayOut.CONTINUE_ROLLBACK else ""
        if not self.parent_name:
            return Problem("missing", text, "a deploy uploads them again", repair or "etcd-resize deploy")

        remedy = (
            f"upload the same release again. If {self.parent_name} nests it by URL, run its upload.sh with the"
            " bucket of that URL. Otherwise, build and deploy that stack with sam, which uploads them"
        )
        return Problem("missing", text, remedy, repair)


def format_resource_list(resources: Collection[StackResource]) -> str:
    """Return a comma-separated list of the resources, for use in a sentence."""
    return ", ".join(map(str, resources))


def take_inventory(account: Account, stack: Stack) -> Inventory:
    """Return an inventory of the stack's resources that says which of them are deleted or damaged.

    The inventory is empty while a stack operation is in progress, if the stack was never created, or if AWS cannot
    be queried.
    """
    if stack.is_changing or not stack.was_created:
        return Inventory()
    with ReadPool(1) as pool:
        parameter_future = pool.submit(image_parameter.find_deleted_image_parameter, account, stack)
        inventory = Inventory()
        with denials.skip_on_error(CHECK_PURPOSE):
            inventory = _find_deleted_and_damaged_resources(account, stack)
    return replace(
        inventory, deleted_image_parameter=parameter_future.result(), parent_name=stack.parent_name
    )


def _find_deleted_and_damaged_resources(account: Account, stack: Stack) -> Inventory:
    """Check which resources of a stack and of its nested stacks are deleted or damaged, and return the inventory.

    The checks run concurrently.
    """
    with ReadPool(MAX_CONCURRENT_CALLS) as pool:
        template_future = pool.submit(fetch_processed_template, account, stack.id)
        zone_future = pool.submit(dns_records.read_records, account, stack)
        resources = list_resources(account, stack.id)
        nested = {
            resource: pool.submit(_find_nested_stack_unless_deleted, account, resource)
            for resource in resources
            if resource.type == STACK_RESOURCE_TYPE
        }
        nested_inventories = {  # Start these before it is known whether the nested stack exists.
            resource: pool.submit(
                _find_deleted_and_damaged_resources,
                account,
                replace(stack, id=resource.physical_id, outputs={}),
            )
            for resource in nested
            if not resource.is_member_stack
        }

        checks = [
            pool.submit(_detect_resource_deletion_or_damage, account, stack, resource)
            for resource in resources
            if resource.type in CHECKED_RESOURCE_TYPES
        ]
        alarms_future = pool.submit(
            _find_missing_alarms, account, [resource for resource in resources if resource.type == ALARM_TYPE]
        )

        template = template_future.result()
        physical_ids = {resource.logical_id: resource.physical_id for resource in resources}
        rules_future = pool.submit(security_groups.audit_rules, account, stack, template, physical_ids)

        artifacts = {
            resource: get_artifact_location(template["Resources"].get(resource.logical_id, {}))
            for resource in resources
        }
        artifact_checks = {
            artifact: pool.submit(_is_object_missing, account, *artifact)
            for artifact in filter(None, set(artifacts.values()))
        }

    watch_inventory = next(
        (future.result() for resource, future in nested_inventories.items() if nested[resource].result()),
        Inventory(),
    )
    members = [
        member
        for resource, future in nested.items()
        if resource.is_member_stack and (member := future.result())
    ]
    records = zone_future.result()
    faults = [
        *(check_future.result() for check_future in checks),
        _detect_deleted_users_zone(stack, records),
    ]
    faults += [
        _build_lost_snapshot_key_damage(fault)
        for fault in faults
        if isinstance(fault, StackResource) and fault.is_snapshot_key
    ]
    removed_resources = template.get("Metadata", {}).get(REPAIR_METADATA_KEY, {}).get("Resources", {})

    return Inventory(
        (*resources, *watch_inventory.resources),
        (
            *(fault for fault in faults if isinstance(fault, StackResource)),
            *(resource for resource, future in nested.items() if not future.result()),
            *(
                resource
                for resource in resources
                if resource.type == HOSTED_ZONE_TYPE and resource.physical_id == records
            ),
            *alarms_future.result(),
            *(
                StackResource(stack.id, logical_id, resource_type)
                for logical_id, resource_type in removed_resources.items()
            ),
            *watch_inventory.missing,
        ),
        (
            *(
                resource
                for resource, artifact in artifacts.items()
                if artifact and artifact_checks[artifact].result()
            ),
            *watch_inventory.missing_artifacts,
        ),
        tuple(fault for fault in faults if isinstance(fault, Damage)),
        rule_audit=rules_future.result(),
        domain=None
        if isinstance(records, str)
        else dns_records.build_domain_records(stack, members, records),
    )


def list_resources(account: Account, stack: str) -> list[StackResource]:
    """Return the resources of a stack that have a physical ID, without those of its nested stacks."""
    return [
        StackResource(
            stack, entry["LogicalResourceId"], entry["ResourceType"], physical_id, entry["ResourceStatus"]
        )
        for entry in list_stack_resources(account.client("cloudformation"), stack)
        if (physical_id := entry.get("PhysicalResourceId"))
    ]


def get_artifact_location(definition: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return the S3 bucket and key of a resource's code or template, or None if they are absent or computed."""
    properties = definition.get("Properties", {})
    if isinstance(url := properties.get("TemplateURL"), str) and (match := _S3_URL_PATTERN.match(url)):
        return match[1] or match[2], unquote(match[3])
    archive = properties.get("Code") or properties.get("Content") or {}
    bucket = archive.get("S3Bucket")
    key = archive.get("S3Key")
    return (bucket, key) if isinstance(bucket, str) and isinstance(key, str) else None


def _is_object_missing(account: Account, bucket: str, key: str) -> bool:
    """Return whether an object is known to be missing."""
    try:
        return find_object_size(account, bucket, key) is None
    except (BotoCoreError, ClientError) as error:
        denials.record_failure(CHECK_PURPOSE, error)
        return bool(NOT_FOUND_CODE_PATTERN.search(get_error_code(error)))


def _find_nested_stack_unless_deleted(account: Account, resource: StackResource) -> Stack | None:
    """Return a nested stack, or None if it was fully or partly deleted and so can never be updated again."""
    nested = find_stack(account, resource.physical_id)
    return None if nested and nested.status.is_deletion and not nested.is_changing else nested


def _detect_resource_deletion_or_damage(
    account: Account, stack: Stack, resource: StackResource
) -> StackResource | Damage | None:
    """Check whether a stack resource has been deleted or damaged, and return None if it is intact.

    Return the resource itself if it was deleted and a stack update can recreate it. Return a ``Damage`` if no stack
    update can fix it. A resource that the user may not read counts as intact.
    """
    try:
        if resource.type == KMS_KEY_TYPE:
            return _detect_disabled_or_pending_deletion_kms_key(account.client("kms"), resource)
        if resource.type == S3_ENDPOINT_TYPE:
            return resource if _is_s3_endpoint_missing(account, stack) else None
        if resource.type == METRIC_FILTER_TYPE:
            return resource if _is_metric_filter_missing(account, stack, resource) else None
        if probe := CHECKED_RESOURCE_TYPES[resource.type].probe:
            service, call, argument = probe.split()
            getattr(account.client(service), call)(**{argument: resource.physical_id})
    except (BotoCoreError, ClientError) as error:
        denials.record_failure(CHECK_PURPOSE, error)
        if NOT_FOUND_CODE_PATTERN.search(get_error_code(error)):
            is_irreplaceable = resource.type in {KMS_KEY_TYPE, BUCKET_TYPE} and not resource.is_snapshot_key
            return _build_permanent_loss_damage(stack, resource) if is_irreplaceable else resource
    return None


def _build_lost_snapshot_key_damage(key: StackResource) -> Damage:
    """Return a ``Damage`` that says what is lost with the snapshots' key.

    The members' data does not depend on that key, so a repair creates a new one, as for any deleted resource.
    """
    text = f"{key} is deleted for good, so its snapshots cannot be read, and no new one can be stored"
    remedy = "create a new key, and then take a snapshot with etcd-resize snapshot"
    return Damage(Problem("missing", text, remedy, REPAIR_COMMAND), affects_snapshot_key=True)


def _build_permanent_loss_damage(stack: Stack, resource: StackResource) -> Damage:
    """Return a ``Damage`` which says that the certificates' KMS key or the S3 bucket is permanently deleted.

    The only remedy is to move to a new stack. A new key could not decrypt what the old key encrypted, and a new
    bucket would be empty.
    """
    remedy = (
        "move to a new stack while the members work. Stop your applications, log in to an instance as"
        " docs/incidents/manual-repair.md says, run etcdctl snapshot save last.db as root"
        " (if etcd asks for a user that you lack, rescue the data from the disk as that page says),"
        " and copy this file into a bucket. Then"
        f" run etcd-resize restore with it and --stack {stack.name}-2"
    )
    text = f"{resource} is deleted for good, so the members cannot be changed, and no snapshot is taken"
    return Damage(Problem("missing", text, remedy))


def _detect_disabled_or_pending_deletion_kms_key(kms: Any, resource: StackResource) -> Damage | None:
    """Return a ``Damage`` with a fix if the KMS key is disabled or scheduled for deletion."""
    key = kms.describe_key(KeyId=resource.physical_id)["KeyMetadata"]
    is_pending_deletion = key["KeyState"] == "PendingDeletion"

    def reenable_key() -> None:
        if is_pending_deletion:
            kms.cancel_key_deletion(KeyId=resource.physical_id)
        kms.enable_key(KeyId=resource.physical_id)

    if is_pending_deletion:
        loss = "the snapshots" if resource.is_snapshot_key else "the certificate authority"
        text = f"AWS deletes {resource} on {key['DeletionDate']:%Y-%m-%d}, and {loss} with it"
        problem = Problem("missing", text, "cancel the deletion", REPAIR_COMMAND)
    elif key["KeyState"] == "Disabled":
        effect = ", so no snapshot can be read or stored" if resource.is_snapshot_key else ""
        problem = Problem("missing", f"{resource} is disabled{effect}", "enable it", REPAIR_COMMAND)
    else:
        return None

    return Damage(problem, reenable_key, affects_snapshot_key=resource.is_snapshot_key)


def _is_metric_filter_missing(account: Account, stack: Stack, resource: StackResource) -> bool:
    """Return whether the CloudWatch Logs metric filter on the provider function's log group is deleted.

    The filter feeds ``FailedResizeAlarm``. AWS deletes a filter together with its log group. A new log group does
    not bring the filter back, because the two are in different stacks. Raise ClientError if the log group is
    deleted.
    """
    name = resource.physical_id.rpartition("|")[2]  # CloudFormation's full identifier is "log group|name"
    query = {"logGroupName": f"/aws/lambda/{stack.name}-etcd-resize", "filterNamePrefix": name}
    filters = paginate(account.client("logs"), "describe_metric_filters", "metricFilters", **query)
    return all(metric_filter.get("filterName") != name for metric_filter in filters)


def _is_s3_endpoint_missing(account: Account, stack: Stack) -> bool:
    """Return whether any of the stack's route tables has no gateway endpoint for S3."""
    criteria = {"vpc-id": stack.parameters.vpc_id, "service-name": f"com.amazonaws.{account.region}.s3"}
    filters = [{"Name": name, "Values": [value]} for name, value in criteria.items()]
    endpoints = account.client("ec2").describe_vpc_endpoints(Filters=filters)["VpcEndpoints"]
    tables_with_endpoint = {table for endpoint in endpoints for table in endpoint.get("RouteTableIds", ())}
    return not tables_with_endpoint.issuperset(stack.parameters.route_tables)


def _detect_deleted_users_zone(stack: Stack, zone_result: object) -> Damage | None:
    """Return a ``Damage`` if ``dns_records.read_records`` has found that the user's own hosted zone was deleted."""
    if not zone_result or zone_result != stack.parameters.hosted_zone_id:
        return None
    text = f"somebody has deleted the hosted zone {zone_result}, which is HostedZoneId"
    remedy = "deploy with another one, or let the stack create its own"
    return Damage(Problem("missing", text, remedy, "etcd-resize deploy HostedZoneId="))


def _find_missing_alarms(account: Account, alarms: Collection[StackResource]) -> list[StackResource]:
    """Return the alarms that no longer exist. One call checks all of them, because CloudWatch's rate limit is low."""
    with denials.skip_on_error(CHECK_PURPOSE):
        if alarms:
            names = [resource.physical_id for resource in alarms]
            descriptions = paginate(
                account.client("cloudwatch"), "describe_alarms", "MetricAlarms", AlarmNames=names
            )
            present = {alarm["AlarmName"] for alarm in descriptions}
            return [resource for resource in alarms if resource.physical_id not in present]
    return []
