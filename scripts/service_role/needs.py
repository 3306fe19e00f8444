"""Derive the permissions that CloudFormation needs for the resources of a template. This module does no I/O.

CloudFormation's schema of each resource type lists the permissions of its handlers for all properties of the type.
``PERMISSIONS_BY_PROPERTY`` identifies those that are needed only if a template sets a certain property.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

Template = Mapping[str, Any]

TRANSFORMED_SAM_TYPES = {
    "AWS::Serverless::Function": "AWS::Lambda::Function",
    "AWS::Serverless::LayerVersion": "AWS::Lambda::LayerVersion",
}
"""The resource type into which the SAM transform converts each SAM type."""
NEVER_CONDITION = "Never"
"""The condition of resources that appear in the template but are never created."""

PERMISSIONS_BY_PROPERTY: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "AWS::EC2::Instance": {
        "CreditSpecification": ("ec2:ModifyInstanceCreditSpecification",),
        "KeyName": ("ec2:DescribeKeyPairs",),
        "LaunchTemplate": ("ec2:DescribeLaunchTemplate*",),
        "Monitoring": ("ec2:MonitorInstances", "ec2:UnmonitorInstances"),
        "PrivateDnsNameOptions": ("ec2:ModifyPrivateDnsNameOptions",),
        "SourceDestCheck": ("ec2:ModifyInstanceAttribute",),
        "SsmAssociations": ("ssm:CreateAssociation", "ssm:DeleteAssociation"),
        "Tenancy": ("ec2:ModifyInstancePlacement", "ec2:ModifyInstanceMaintenanceOptions"),
        "Volumes": ("ec2:AttachVolume", "ec2:DetachVolume"),
    },
    "AWS::EC2::NetworkInterface": {
        "Ipv6Addresses": ("ec2:*Ipv6Addresses",),
        "PublicIpDnsHostnameTypeSpecification": ("ec2:ModifyPublicIpDnsNameOptions",),
        "SecondaryPrivateIpAddressCount": ("ec2:*ssignPrivateIpAddresses",),
    },
    "AWS::EC2::SecurityGroup": {"MaxRules": ("ec2:*SecurityGroupAttribute",)},
    "AWS::EC2::VPCEndpoint": {
        "ServiceNetworkArn": ("vpc-lattice:*",),
        "ServiceRegion": ("vpce:AllowMultiRegion",),
    },
    "AWS::Events::Rule": {"RoleArn": ("iam:PassRole",)},
    "AWS::IAM::ManagedPolicy": {
        "Groups": ("iam:*GroupPolicy",),
        "Roles": ("iam:*RolePolicy",),
        "Users": ("iam:*UserPolicy",),
    },
    "AWS::KMS::Key": {"Enabled": ("kms:DisableKey", "kms:EnableKey")},
    "AWS::Lambda::Function": {
        "CapacityProviderConfig": ("lambda:PassCapacityProvider", "lambda:*FunctionScalingConfig"),
        "CodeSigningConfigArn": ("lambda:PutFunctionCode*", "lambda:DeleteFunctionCode*", "lambda:GetCode*"),
        "FileSystemConfigs": ("elasticfilesystem:*", "s3files:*"),
        "KmsKeyArn": ("kms:*",),
        "PackageType": ("ecr:*",),
        "PublishToLatestPublished": ("lambda:PublishVersion",),
        "RecursiveLoop": ("lambda:PutFunctionRecursionConfig",),
        "ReservedConcurrentExecutions": ("lambda:PutFunctionConcurrency", "lambda:DeleteFunctionConcurrency"),
        "RuntimeManagementConfig": ("lambda:PutRuntimeManagementConfig", "lambda:AssociateRuntimeAlias"),
    },
    "AWS::Logs::LogGroup": {
        "BearerTokenAuthenticationEnabled": ("logs:PutBearerTokenAuthentication",),
        "DataProtectionPolicy": ("logs:PutData*", "logs:DeleteData*", "logs:CreateLogDelivery", "firehose:*", "s3:*"),
        "DeletionProtectionEnabled": ("logs:PutLogGroupDeletionProtection",),
        "FieldIndexPolicies": ("logs:PutIndexPolicy", "logs:DeleteIndexPolicy"),
        "KmsKeyId": ("logs:*KmsKey",),
        "ResourcePolicyDocument": ("logs:PutResourcePolicy", "logs:DeleteResourcePolicy"),
    },
    "AWS::Route53::HostedZone": {
        "HostedZoneFeatures": ("route53:UpdateHostedZoneFeatures",),
        "HostedZoneTier": ("route53:UpdateHostedZoneTier",),  # This property is a part of HostedZoneConfig.
        "QueryLoggingConfig": ("route53:CreateQueryLoggingConfig", "route53:DeleteQueryLoggingConfig"),
    },
    "AWS::S3::Bucket": {
        "AbacStatus": ("s3:PutBucketAbac",),
        "AccelerateConfiguration": ("s3:PutAccelerateConfiguration",),
        "AccessControl": ("s3:PutBucketAcl", "s3:PutObjectAcl"),
        "AnalyticsConfigurations": ("s3:PutAnalyticsConfiguration", "s3:DeleteBucketAnalyticsConfiguration"),
        "CorsConfiguration": ("s3:PutBucketCORS", "s3:DeleteBucketCors"),
        "DefaultStorageClass": ("s3:PutBucketDefaultStorageClass",),
        "IntelligentTieringConfigurations": ("s3:PutIntelligentTieringConfiguration",),
        "InventoryConfigurations": ("s3:PutInventoryConfiguration",),
        "LoggingConfiguration": ("s3:PutBucketLogging",),
        "MetadataTableConfiguration": ("s3tables:*", "s3:?????eBucketMetadata*", "s3:DeleteObject"),
        "MetricsConfigurations": ("s3:PutMetricsConfiguration", "s3:DeleteBucketMetricsConfiguration"),
        "NotificationConfiguration": ("s3:PutBucketNotification",),
        "ObjectLockConfiguration": ("s3:PutBucketObjectLockConfiguration", "s3:PutObjectLockConfiguration"),
        "ReplicationConfiguration": ("s3:Put*Replication*", "s3:DeleteBucketReplication", "iam:PassRole"),
        "WebsiteConfiguration": ("s3:PutBucketWebsite", "s3:DeleteBucketWebsite"),
    },
    "AWS::SNS::Subscription": {"SubscriptionRoleArn": ("iam:*",)},
    "AWS::SNS::Topic": {
        "DataProtectionPolicy": ("sns:PutDataProtectionPolicy",),
        "DeliveryStatusLogging": ("iam:*",),
    },
}  # fmt: skip
"""For each resource type, the permissions that CloudFormation needs only if the property is set.

Permissions to read a resource are always needed, because CloudFormation reads all properties.
"""

READ_ACTION_PATTERN = re.compile(r"\w+:(Describe|Get|List)")
HANDLERS = frozenset({"create", "read", "update", "delete"})
PERMISSIONS_WITHOUT_SCHEMA: Mapping[str, tuple[str, ...]] = {
    "AWS::CloudFormation::WaitConditionHandle": (),
    "AWS::Route53::RecordSetGroup": (
        *("route53:ChangeResourceRecordSets", "route53:GetChange", "route53:ListResourceRecordSets"),
    ),
    "Custom::*": ("lambda:InvokeFunction",),
    "AWS::EC2::Image::Id": ("ec2:DescribeImages",),
    "AWS::EC2::SecurityGroup::Id": ("ec2:DescribeSecurityGroups",),
    "AWS::EC2::Subnet::Id": ("ec2:DescribeSubnets",),
    "AWS::EC2::VPC::Id": ("ec2:DescribeVpcs",),
}  # fmt: skip
"""The permissions for the types whose schemas list none, because they have no handlers in the CloudFormation
registry.

The types that end in ``Id`` are parameter types. CloudFormation checks that the values of such parameters exist.
"""
TAGGING_PERMISSIONS_WITHOUT_SCHEMA: Mapping[str, tuple[str, ...]] = {
    "AWS::CloudFormation::Stack": ("cloudformation:TagResource", "cloudformation:UntagResource"),
}
"""The permissions for tags that a type's schema omits, although AWS's own managed policies have them."""


@dataclass(frozen=True)
class Resource:
    """A resource of a template, with the type that it has after the SAM transform."""

    name: str
    type: str
    properties: Mapping[str, Any]
    is_retained: bool = False
    """Whether CloudFormation never deletes it."""


@dataclass(frozen=True)
class RequiredPermission:
    """An IAM action that CloudFormation needs for resources of one type."""

    type: str
    action: str
    handlers: frozenset[str]
    """The handlers that need the action: ``create``, ``update``, ``delete`` or ``read``. Empty if only tagging
    needs it."""
    has_stack_tags: bool = False
    """Whether CloudFormation tags resources of this type with the name and ID of their stack."""

    @property
    def is_needed_for_create(self) -> bool:
        """Return whether CloudFormation needs the action to create a resource.

        A policy cannot limit such an action by tags, because the resource may have no tags yet.
        """
        return "create" in self.handlers


def iter_template_resources(template: Template) -> Iterator[Resource]:
    """Yield the resources that CloudFormation creates or looks up for a template, including those that SAM adds."""
    for name, parameter in template.get("Parameters", {}).items():
        if id_type := re.search(r"AWS::\w+::\w+::Id", parameter["Type"]):
            yield Resource(name, id_type[0], {})
    for name, definition in template["Resources"].items():
        if definition.get("Condition") == NEVER_CONDITION:
            continue
        properties = dict(definition.get("Properties", {}))
        if "EventInvokeConfig" in properties:
            function = {"FunctionName": properties["FunctionName"]}
            yield Resource(f"{name}EventInvokeConfig", "AWS::Lambda::EventInvokeConfig", function)
        for event, schedule in properties.pop("Events", {}).items():
            if schedule["Type"] != "Schedule":
                raise ValueError(
                    f"{name} has an event of the type {schedule['Type']}: say here what SAM makes of it"
                )
            yield Resource(f"{name}{event}", "AWS::Events::Rule", schedule["Properties"])
            yield Resource(f"{name}{event}Permission", "AWS::Lambda::Permission", {})
        if (
            definition["Type"].startswith("AWS::Serverless::")
            and definition["Type"] not in TRANSFORMED_SAM_TYPES
        ):
            raise ValueError(f"{name} is a {definition['Type']}: say here what SAM makes of it")
        policies = {definition.get("DeletionPolicy"), definition.get("UpdateReplacePolicy")}
        yield Resource(
            name,
            TRANSFORMED_SAM_TYPES.get(definition["Type"], definition["Type"]),
            properties,
            policies == {"Retain"},
        )


def derive_required_permissions(
    all_resources: Iterable[Resource], get_schema: Callable[[str], Mapping[str, Any]]
) -> set[RequiredPermission]:
    """Return the permissions that CloudFormation needs for the resources. ``get_schema`` returns a type's schema."""
    by_type: dict[str, list[Resource]] = {}
    for resource in all_resources:
        by_type.setdefault(resource.type, []).append(resource)
    return {
        permission
        for resource_type, same_type in by_type.items()
        for permission in _derive_permissions_for_type(resource_type, same_type, get_schema)
    }


def _derive_permissions_for_type(
    resource_type: str, same_type: Sequence[Resource], get_schema: Callable[[str], Mapping[str, Any]]
) -> Iterator[RequiredPermission]:
    """Yield the IAM permissions that CloudFormation needs to manage the resources of one type.

    A permission is omitted if it is needed only for a property that none of these resources sets.
    """
    for pattern, actions in PERMISSIONS_WITHOUT_SCHEMA.items():
        if fnmatchcase(resource_type, pattern):
            yield from (RequiredPermission(resource_type, action, HANDLERS) for action in actions)
            return
    properties, definition = (
        {name for resource in same_type for name in resource.properties},
        get_schema(resource_type),
    )
    unneeded_patterns = [
        action
        for name, actions in PERMISSIONS_BY_PROPERTY.get(resource_type, {}).items()
        if name not in properties
        for action in actions
    ]
    handlers = HANDLERS - {"delete"} if all(resource.is_retained for resource in same_type) else HANDLERS
    actions_by_handler = {
        handler: set(definition["handlers"].get(handler, {}).get("permissions", ())) for handler in handlers
    }
    tags = definition.get("tagging", {})
    # Any stack can be given tags, which it passes on to its resources.
    tagging = {*tags.get("permissions", ()), *TAGGING_PERMISSIONS_WITHOUT_SCHEMA.get(resource_type, ())}
    always_needed = tagging.union(
        action for action in actions_by_handler["read"] if READ_ACTION_PATTERN.match(action)
    )
    for action in always_needed.union(*actions_by_handler.values()):
        if action in always_needed or not any(fnmatchcase(action, pattern) for pattern in unneeded_patterns):
            used_by = frozenset(handler for handler in handlers if action in actions_by_handler[handler])
            yield RequiredPermission(
                resource_type, action, used_by, tags.get("cloudFormationSystemTags", False)
            )
