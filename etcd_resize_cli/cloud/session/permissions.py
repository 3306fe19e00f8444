"""List the IAM permissions that the command needs, and the purpose of each. This module does no I/O.

The operators' policies and the messages about missing permissions both come from this list.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from etcd_resize.model.aws.instances import PROVIDER_TAG

STACK_NAMES = "<stacks>"
"""The placeholder for the pattern of the stacks' names. operator_policies.py replaces it."""

_STACK = f"arn:*:cloudformation:*:*:stack/{STACK_NAMES}/*"
SAM_STACK = "arn:*:cloudformation:*:*:stack/aws-sam-cli-managed-default/*"
_SAM_TRANSFORM = "arn:*:cloudformation:*:aws:transform/Serverless-2016-10-31"
FUNCTION = f"arn:*:lambda:*:*:function:{STACK_NAMES}-etcd"
_LOG_GROUP = f"arn:*:logs:*:*:log-group:/aws/lambda/{STACK_NAMES}"
_BUCKET = f"arn:*:s3:::{STACK_NAMES}-snapshots-*"
_FOR_OBJECTS_OF_STACKS: Mapping[str, Mapping[str, str | list[str]]] = {
    "StringLike": {
        "kms:EncryptionContext:aws:s3:arn": [_BUCKET, f"arn:*:s3:::*/????????????/*/{STACK_NAMES}/*"]
    }
}
"""The condition that limits the use of KMS keys to the stacks' buckets, and to their folders in a bucket for copies."""
SAM_BUCKET = "arn:*:s3:::aws-sam-cli-managed-default-*"
SAM_FILES = f"{SAM_BUCKET}/*"
UPLOAD_BUCKET = "arn:*:s3:::etcd-resize-????????????-*"
UPLOADED_FILES = (f"{UPLOAD_BUCKET}.yaml", f"{UPLOAD_BUCKET}.zip")
"""The suffixes exclude the data of a stack whose own bucket happens to match the pattern."""
LAYERS = ("arn:*:lambda:*:*:layer:Certificates*", "arn:*:lambda:*:*:layer:Packages*")
SERVICE_ROLE = "arn:*:iam::*:role/etcd-resize"
_IMAGE_PARAMETER = f"arn:*:ssm:*:*:parameter/{STACK_NAMES}/image"


@dataclass(frozen=True)
class Grant:
    """The IAM actions that the command needs for one purpose."""

    purpose: str
    """A phrase that completes the sentence "The command cannot …"."""
    actions: str
    """The actions, separated by spaces."""
    resources: tuple[str, ...] = ("*",)
    condition: Mapping[str, Mapping[str, str | list[str]]] = field(default_factory=dict)


VERIFICATION_OF_SAM_STACK = Grant(
    "let sam verify its bucket",
    "cloudformation:DescribeStackResource cloudformation:GetTemplate",
    (_STACK, SAM_STACK),
)
"""From version 1.175, sam reads its own stack before each upload. ``_STACK`` lets both actions share a statement."""

_READ_ONLY_GRANTS = (
    Grant(
        "find the stacks",
        "cloudformation:DescribeStacks cloudformation:GetTemplateSummary cloudformation:ListStacks ec2:DescribeRegions",
    ),
    Grant(
        "read the stack's template and resources",
        "cloudformation:GetTemplate cloudformation:ListStackResources",
        (_STACK,),
    ),
    Grant(
        "read the stack's events",
        "cloudformation:DescribeEvents cloudformation:DescribeStackEvents",
        (_STACK,),
    ),
    Grant("get the health report", "lambda:InvokeFunction", (f"{FUNCTION}-health",)),
    Grant("look up the instances", "ec2:DescribeInstances"),
    Grant("look up the volumes", "ec2:DescribeVolumes"),
    Grant(
        "check the network and its availability zones",
        "ec2:DescribeAvailabilityZones ec2:DescribeInstanceTypeOfferings ec2:DescribeRouteTables ec2:DescribeSubnets"
        " ec2:DescribeVpcAttribute ec2:DescribeVpcEndpoints ec2:DescribeVpcs",
    ),
    Grant("check the rules of the security groups", "ec2:DescribeSecurityGroups"),
    Grant("check the DNS records", "route53:ListHostedZonesByVPC route53:ListResourceRecordSets"),
    Grant("check the vCPU quota", "ec2:DescribeInstanceTypes servicequotas:GetServiceQuota"),
    Grant("check whether the account is on the Free plan", "freetier:GetAccountPlanState"),
    Grant("check the image", "ec2:DescribeImages"),
    Grant(
        "check the image",
        "ssm:GetParameter ssm:GetParameters",
        ("arn:*:ssm:*::parameter/aws/service/*", _IMAGE_PARAMETER),
    ),
    Grant(
        "check the image",
        "ssm:GetParameter ssm:GetParameters",
        condition={"StringEquals": {"aws:ResourceTag/etcd-resize": "image"}},
    ),
    Grant("check the alarms", "cloudwatch:DescribeAlarms"),
    Grant("check the alarms' topic", "sns:GetTopicAttributes"),
    Grant("check the schedules", "events:DescribeRule events:ListRules"),
    Grant("check the service role and the functions' roles", "iam:GetPolicy iam:GetRole"),
    Grant(
        "check for deleted resources",
        "cloudwatch:GetDashboard kms:DescribeKey logs:DescribeLogStreams logs:DescribeMetricFilters",
    ),
    Grant(
        "check for deleted resources",
        "lambda:GetFunctionConfiguration lambda:GetLayerVersion",
        (f"arn:*:lambda:*:*:function:{STACK_NAMES}", *LAYERS),
    ),
    Grant("check the uploaded templates and code", "s3:ListBucket", (UPLOAD_BUCKET, SAM_BUCKET)),
    Grant("check the uploaded templates and code", "s3:GetObject", (*UPLOADED_FILES, SAM_FILES)),
    Grant("list the stack's bucket", "s3:ListBucket s3:ListBucketVersions", (_BUCKET,)),
    Grant("read the functions' logs", "logs:FilterLogEvents", (_LOG_GROUP,)),
)
_DEPLOY_GRANTS = (
    VERIFICATION_OF_SAM_STACK,
    Grant(
        "create, update or delete the stack",
        "cloudformation:CancelUpdateStack cloudformation:CreateChangeSet cloudformation:CreateStack"
        " cloudformation:DeleteChangeSet cloudformation:DeleteStack cloudformation:DescribeChangeSet"
        " cloudformation:ExecuteChangeSet cloudformation:ListChangeSets cloudformation:TagResource"
        " cloudformation:UntagResource cloudformation:UpdateStack cloudformation:UpdateTerminationProtection",
        (_STACK, SAM_STACK, _SAM_TRANSFORM),
    ),
    Grant("pass the service role to CloudFormation", "iam:PassRole", (SERVICE_ROLE,)),
    Grant("upload the templates and the code", "s3:CreateBucket", (UPLOAD_BUCKET, SAM_BUCKET)),
    Grant("upload the templates and the code", "s3:PutObject", (UPLOAD_BUCKET, SAM_FILES)),
    Grant(
        "let sam set up its bucket",
        "s3:Get* s3:PutBucket* s3:PutEncryptionConfiguration s3:TagResource",
        (SAM_BUCKET,),
    ),
    Grant("invoke the provider function", "lambda:InvokeFunction", (f"{FUNCTION}-resize",)),
    Grant("invoke the maintenance function", "lambda:InvokeFunction", (f"{FUNCTION}-upkeep",)),
    Grant("invoke the snapshot check function", "lambda:InvokeFunction", (f"{FUNCTION}-check",)),
    Grant("invoke the proxy function", "lambda:InvokeFunction", (f"{FUNCTION}-inside",)),
    Grant("read from the stack's bucket", "s3:GetObject s3:GetObjectVersion", (_BUCKET,)),
    Grant(
        "decrypt the client certificate, a snapshot or a log", "kms:Decrypt", condition=_FOR_OBJECTS_OF_STACKS
    ),
    Grant(
        "read or store credentials in Secrets Manager",
        "secretsmanager:CreateSecret secretsmanager:DeleteSecret secretsmanager:GetSecretValue"
        " secretsmanager:PutSecretValue",
        (f"arn:*:secretsmanager:*:*:secret:{STACK_NAMES}",),
    ),
    Grant("store the image's SSM parameter", "ssm:AddTagsToResource ssm:PutParameter", (_IMAGE_PARAMETER,)),
)
_ON_CALL_GRANTS = (
    Grant(
        "manage the members' instances",
        "ec2:CreateTags ec2:DescribeInstanceAttribute ec2:GetConsoleOutput ec2:ModifyInstanceAttribute"
        " ec2:StartInstances ec2:StopInstances ec2:TerminateInstances",
        # Unlike the provider's tag, which `repair` may have to put back, this tag cannot be removed.
        condition={"StringLike": {"aws:ResourceTag/aws:cloudformation:stack-name": STACK_NAMES}},
    ),
    Grant(
        "start an instance whose volume has a customer managed key",
        "kms:CreateGrant",
        condition={"StringLike": {"kms:ViaService": "ec2.*"}},
    ),
    Grant(
        "put back a deleted rule of a security group",
        "ec2:AuthorizeSecurityGroupEgress ec2:AuthorizeSecurityGroupIngress",
        condition={"StringLike": {"aws:ResourceTag/aws:cloudformation:stack-name": STACK_NAMES}},
    ),
    Grant("look up the network interfaces", "ec2:DescribeNetworkInterfaces"),
    Grant(
        "delete an orphaned network interface, or enlarge a volume",
        "ec2:DeleteNetworkInterface ec2:ModifyVolume",
        condition={"StringLike": {f"aws:ResourceTag/{PROVIDER_TAG}": f"{FUNCTION}-resize"}},
    ),
    Grant(
        "roll back a failed update",
        "cloudformation:ContinueUpdateRollback cloudformation:RollbackStack",
        (_STACK,),
    ),
    Grant(
        "write to the stack's bucket",
        "s3:AbortMultipartUpload s3:DeleteObjectVersion s3:PutObject",
        (_BUCKET,),
    ),
    Grant("encrypt a snapshot with its KMS key", "kms:GenerateDataKey", condition=_FOR_OBJECTS_OF_STACKS),
    Grant("enable the KMS key again", "kms:CancelKeyDeletion kms:EnableKey"),
    Grant("enable a schedule", "events:EnableRule", (f"arn:*:events:*:*:rule/{STACK_NAMES}",)),
    Grant("reset an alarm", "cloudwatch:SetAlarmState", (f"arn:*:cloudwatch:*:*:alarm:{STACK_NAMES}",)),
    Grant(
        "correct the DNS records",
        "route53:ChangeResourceRecordSets",
        condition={
            "ForAllValues:StringEquals": {"route53:ChangeResourceRecordSetsRecordTypes": ["A", "SRV"]}
        },
    ),
)
ALL_GRANTS = (*_READ_ONLY_GRANTS, *_DEPLOY_GRANTS, *_ON_CALL_GRANTS)
GRANTS_BY_POLICY = {
    "read-only": _READ_ONLY_GRANTS,
    "deploy": (*_READ_ONLY_GRANTS, *_DEPLOY_GRANTS),
    "on-call": ALL_GRANTS,
}

_ACTION_BY_OPERATION = {
    "lambda:GetLayerVersionByArn": "lambda:GetLayerVersion",
    "lambda:Invoke": "lambda:InvokeFunction",
    "s3:DeleteObjects": "s3:DeleteObjectVersion",  # The command always names the versions.
    "s3:GetBucketEncryption": "s3:GetEncryptionConfiguration",
    "s3:GetObjectLockConfiguration": "s3:GetBucketObjectLockConfiguration",
    "s3:ListBuckets": "s3:ListAllMyBuckets",
    "s3:HeadBucket": "s3:ListBucket",
    "s3:HeadObject": "s3:GetObject",
    "s3:ListObjectVersions": "s3:ListBucketVersions",
    "s3:ListObjectsV2": "s3:ListBucket",
    **dict.fromkeys(
        ("s3:CompleteMultipartUpload", "s3:CopyObject", "s3:CreateMultipartUpload", "s3:UploadPartCopy"),
        "s3:PutObject",
    ),
}
"""The API operations whose IAM action has another name."""


def get_iam_action(service: str, operation: str) -> str:
    """Return the IAM action of an API operation. ``service`` is boto3's name of the service."""
    name = f"{service.replace('-', '')}:{operation}"
    return _ACTION_BY_OPERATION.get(name, name)


def describe_purpose(action: str, resource: str) -> str:
    """Return why the command needs an action. If the action has several purposes, the resource's ARN selects one."""
    grants = [grant for grant in ALL_GRANTS if action in grant.actions.split()]
    if len({grant.purpose for grant in grants}) > 1:
        grants = [
            grant
            for grant in grants
            if any(fnmatchcase(resource, pattern.replace(STACK_NAMES, "*")) for pattern in grant.resources)
        ]
    return grants[0].purpose if grants else f"access {resource or 'AWS'}"
