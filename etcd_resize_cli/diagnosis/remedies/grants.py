"""Read the denied call from a stack's failure, and build the narrowest grant for it. This module does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.cloud.iam.roles import PREFIX_TAG, parse_role_prefix
from etcd_resize_cli.cloud.session.denials import IAM_MESSAGE_PATTERN
from etcd_resize_cli.diagnosis.remedies.advice import look_up_advice
from etcd_resize_cli.diagnosis.remedies.aws_errors import KEY_LOCKOUT_ADVICE, TAGGING_ADVICE

KEY_TYPE = "AWS::KMS::Key"
_DENIAL_PATTERN = re.compile(rf"assumed-role/([\w-]+)/\S+ is {IAM_MESSAGE_PATTERN.pattern}")
_GENERATED_NAME_PATTERN = re.compile(r"(-[A-Z]\w+-)[A-Za-z0-9]+(?:/|$)")
"""Captures the logical ID in a name that CloudFormation has generated."""
_FUNCTION_ROLE_PATTERN = re.compile(r".+-[A-Z]\w+Role-\w+")
_READ_PATTERN = re.compile(r":(?:Describe|Get|List)")
_HARMLESS_IAM_PATTERN = re.compile(r"iam:(?:PassRole|Tag\w+|Untag\w+)")
"""Matches the writes of IAM that raise no permissions, as long as they are limited to the stack's own roles."""
_ARN_BEFORE_NAME = (
    r"arn:[\w-]+:(?:s3:::|(?!s3:)[\w-]+:[\w-]*:\d*:[\w-]+[:/](?:/aws/lambda/)?|sns:[\w-]+:\d+:)"
)
_ARN_WITH_ID_PATTERN = re.compile(r"arn:[\w-]+:(?:ec2|kms|route53):[\w*-]*:\d*:(?P<type>[\w-]+)/(?P<id>.+)")
"""Matches the resources that have a random ID instead of a name, so that their ARNs reveal no owner."""
_TEMPORARY_TYPES = {"hostedzone", "instance", "network-interface", "security-group", "volume"}
"""The types of resources that a rollback deletes, and that the next attempt creates with another ID."""

_ALARM_TAGGING = ("cloudwatch:ListTagsForResource", "cloudwatch:TagResource", "cloudwatch:UntagResource")
_EC2_TAGGING = ("ec2:CreateTags", "ec2:DeleteTags")
_LAMBDA_TAGGING = ("lambda:ListTags", "lambda:TagResource", "lambda:UntagResource")
TAGGING_BY_TYPE: Mapping[str, tuple[tuple[str, ...], str]] = {
    "AWS::CloudFormation::Stack": (
        ("cloudformation:TagResource", "cloudformation:UntagResource"),
        "cloudformation:{region}:{account}:stack/{name}",
    ),
    "AWS::CloudWatch::Alarm": (_ALARM_TAGGING, "cloudwatch:{region}:{account}:alarm:{name}"),
    "AWS::CloudWatch::Dashboard": (_ALARM_TAGGING, "cloudwatch::{account}:dashboard/{name}"),
    "AWS::EC2::Instance": (_EC2_TAGGING, "ec2:{region}:{account}:instance/*"),
    "AWS::EC2::NetworkInterface": (_EC2_TAGGING, "ec2:{region}:{account}:network-interface/*"),
    "AWS::EC2::SecurityGroup": (_EC2_TAGGING, "ec2:{region}:{account}:security-group/*"),
    "AWS::EC2::SecurityGroupIngress": (_EC2_TAGGING, "ec2:{region}:{account}:security-group-rule/*"),
    "AWS::Events::Rule": (
        ("events:ListTagsForResource", "events:TagResource", "events:UntagResource"),
        "events:{region}:{account}:rule/{name}",
    ),
    "AWS::IAM::ManagedPolicy": (("iam:TagPolicy", "iam:UntagPolicy"), "iam::{account}:policy/{name}"),
    "AWS::IAM::Role": (("iam:TagRole", "iam:UntagRole"), "iam::{account}:role/{name}"),
    KEY_TYPE: (
        ("kms:ListResourceTags", "kms:TagResource", "kms:UntagResource"),
        "kms:{region}:{account}:key/*",
    ),
    "AWS::Lambda::Function": (_LAMBDA_TAGGING, "lambda:{region}:{account}:function:{name}"),
    "AWS::Lambda::LayerVersion": (_LAMBDA_TAGGING, "lambda:{region}:{account}:layer:{name}"),
    "AWS::Logs::LogGroup": (
        ("logs:ListTagsForResource", "logs:TagResource", "logs:UntagResource"),
        "logs:{region}:{account}:log-group:/aws/lambda/{name}",
    ),
    "AWS::Route53::HostedZone": (
        ("route53:ChangeTagsForResource", "route53:ListTagsForResource"),
        "route53:::hostedzone/*",
    ),
    "AWS::S3::Bucket": (("s3:PutBucketTagging", "s3:TagResource", "s3:UntagResource"), "s3:::{name}"),
    "AWS::SNS::Topic": (
        ("sns:ListTagsForResource", "sns:TagResource", "sns:UntagResource"),
        "sns:{region}:{account}:{name}",
    ),
}
"""The actions that tag each type of resource, and the end of its ARN. AWS's message may name neither."""


class Cause(Enum):
    """The policy that has denied a call."""

    ROLE = auto()
    """The caller's role allows too little, or AWS names no policy."""
    BOUNDARY = auto()
    """The caller's permissions boundary allows too little."""
    DENY_STATEMENT = auto()
    """A statement of the role or of its boundary denies the call, so that no grant helps."""


@dataclass(frozen=True)
class DeniedCall:
    """A call that AWS has denied to CloudFormation or to one of the stack's functions."""

    actions: tuple[str, ...]
    """The denied action, or all that are possible if AWS names none. It is empty if these are unknown, too."""
    resource: str
    caller: str = ""
    """The name of the caller's role, or an empty string for CloudFormation if AWS names no role."""
    cause: Cause = Cause.ROLE

    @property
    def is_from_function(self) -> bool:
        """Return whether a Lambda function has made the call."""
        return bool(_FUNCTION_ROLE_PATTERN.fullmatch(self.caller))


@dataclass(frozen=True)
class AdvisedGrant:
    """A statement that allows a denied call."""

    actions: tuple[str, ...]
    resource: str
    condition: Mapping[str, Any] = field(default_factory=dict)
    is_broad: bool = False
    """Whether it also allows changing resources that do not belong to the role's stacks."""

    @property
    def statement(self) -> dict[str, Any]:
        """Return the grant in IAM's policy language."""
        action = list(self.actions) if len(self.actions) > 1 else self.actions[0]
        condition = {"Condition": self.condition} if self.condition else {}
        return {"Effect": "Allow", "Action": action, "Resource": self.resource, **condition}

    def __str__(self) -> str:
        return json.dumps(self.statement, separators=(",", ":"))


def parse_denied_call(failure: StackFailure) -> DeniedCall | None:
    """Return the call that a failure reports as denied by CloudFormation's role or a boundary, or else None."""
    message = " ".join(failure.message.split())
    advice = look_up_advice(message)

    if match := _DENIAL_PATTERN.search(message):
        caller, action, resource = match.groups("*")
        if (cause := _parse_cause(message[match.end() :])) is None:
            return None
        call = DeniedCall((action,), resource.rstrip(".,:"), caller, cause)
        if (
            call.is_from_function
        ):  # Its own role comes with the stack, and its message has the remedy for that.
            return None if cause == Cause.ROLE else call
        return call if advice and advice.suspects_outdated_role else None

    if not failure.top_stack_id:
        return None
    if advice == KEY_LOCKOUT_ADVICE and failure.resource_type == KEY_TYPE:
        return DeniedCall(("kms:PutKeyPolicy",), "*")
    return _infer_tagging_call(failure) if advice == TAGGING_ADVICE else None


def _parse_cause(explanation: str) -> Cause | None:
    """Return the policy that IAM blames, or None if it is that of a resource, an endpoint or an organization."""
    if re.search(
        r"explicit deny(?! in)|explicit deny in an? (?:identity-based|permissions boundary)", explanation
    ):
        return Cause.DENY_STATEMENT
    if "because no permissions boundary" in explanation:
        return Cause.BOUNDARY
    return None if re.search(r"explicit deny|because no (?!identity-based)", explanation) else Cause.ROLE


def _infer_tagging_call(failure: StackFailure) -> DeniedCall:
    """Return the call with which CloudFormation tags the failed resource."""
    if failure.resource_type == KEY_TYPE and failure.is_creation:
        return DeniedCall(("kms:TagResource",), "*")
    if failure.resource_type not in TAGGING_BY_TYPE:
        return DeniedCall((), "")

    actions, arn = TAGGING_BY_TYPE[failure.resource_type]
    _, partition, _, region, account, _ = failure.top_stack_id.split(":")
    name = f"{failure.stack}-{failure.resource}-0"
    return DeniedCall(actions, f"arn:{partition}:{arn.format(region=region, account=account, name=name)}")


def build_grant(call: DeniedCall, failure: StackFailure, prefix: str, stack_name: str) -> AdvisedGrant | None:
    """Return the narrowest grant that allows the call in the next attempt, or None if an administrator must decide.

    ``prefix`` is that of the service role, and is empty for the whole-account role.
    """
    if not call.actions or call.cause == Cause.DENY_STATEMENT:
        return None
    if failure.resource_type == KEY_TYPE and failure.is_creation and call.actions[0].startswith("kms:"):
        return _build_grant_for_new_key(call.actions, prefix)

    # Unlike the whole-account role, its functions are confined to their own stack.
    name_prefix = prefix or (f"{stack_name}-" if call.is_from_function else "")
    action = call.actions[-1]  # Among the actions for tagging, the reads come first.
    if resource := choose_grant_resource(action, call.resource, name_prefix, stack_name):
        return AdvisedGrant(call.actions, resource)

    if call.resource == "*" and not action.startswith(("iam:", "sts:")) and ":Get" not in action:
        return AdvisedGrant(call.actions, "*", is_broad=True)
    return _build_grant_by_id(call, failure, prefix, stack_name)


def choose_grant_resource(action: str, resource: str, prefix: str, stack_name: str) -> str:
    """Return the resource for a grant, or an empty string if its name does not show that the grant is harmless.

    The denied resource itself would not do, because the next attempt creates one with another name. The grant neither
    changes foreign resources nor lets the role raise its own permissions. With a prefix, it reads no foreign data.
    """
    is_read = bool(_READ_PATTERN.search(action))
    if is_read and not prefix:
        return "*"
    if not is_read and action.startswith(("iam:", "sts:")) and not _HARMLESS_IAM_PATTERN.fullmatch(action):
        return ""
    if action == "iam:PassRole" and parse_role_prefix(resource) == prefix:
        return resource

    own = re.match(_ARN_BEFORE_NAME + re.escape(prefix or f"{stack_name}-"), resource, re.IGNORECASE)
    if own is None:
        return "*" if is_read and resource == "*" and ":Get" not in action else ""
    if is_read or not action.startswith(("cloudformation:", "iam:")):
        return f"{own[0].lower() if action.startswith('s3:') else own[0]}*"

    # The prefix etcd also matches the service roles, their policies and their stacks.
    generated = _GENERATED_NAME_PATTERN.search(resource)
    return f"{own[0].removesuffix('-')}*{generated[1]}*" if generated else ""


def _build_grant_for_new_key(actions: tuple[str, ...], prefix: str) -> AdvisedGrant:
    """Return a grant for a key that has no ARN yet. It holds whichever of its condition keys KMS supplies."""
    condition = {"ForAllValues:StringNotLike": {"kms:ResourceAliases": "alias/*"}}
    if prefix:
        tags = (f"aws:RequestTag/{PREFIX_TAG}", f"aws:ResourceTag/{PREFIX_TAG}")
        condition["StringEqualsIfExists"] = dict.fromkeys(tags, prefix)
    return AdvisedGrant(actions, "*", condition, is_broad=True)


def _build_grant_by_id(
    call: DeniedCall, failure: StackFailure, prefix: str, stack_name: str
) -> AdvisedGrant | None:
    """Return a grant for a resource that has a random ID, or None if the resource has a name."""
    if (arn := _ARN_WITH_ID_PATTERN.fullmatch(call.resource)) is None:
        return None

    # A function makes the same call again for each new member.
    gets_new_id = arn["type"] in _TEMPORARY_TYPES and (failure.is_creation or call.is_from_function)
    all_of_type = f"{call.resource.removesuffix(arn['id'])}*"
    if arn["type"] == "key" and call.is_from_function and failure.is_creation:
        own_keys = {"StringEquals": {f"aws:ResourceTag/{PREFIX_TAG}": prefix}} if prefix else {}
        return AdvisedGrant(call.actions, all_of_type, own_keys, is_broad=not prefix)
    if arn["id"] != "*" and not gets_new_id:
        return AdvisedGrant(call.actions, call.resource)

    # The tag may be the very thing that is missing, so it can only exclude the resources of other stacks.
    owner = {"aws:ResourceTag/aws:cloudformation:stack-name": f"{prefix or stack_name}*"}
    condition = {"StringLikeIfExists": owner} if ":ec2:" in call.resource else {}
    return AdvisedGrant(call.actions, all_of_type, condition, is_broad=True)
