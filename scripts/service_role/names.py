"""Derive IAM patterns for the names and ARNs of a template's resources. This module does no I/O.

A * stands for each part that is known only in a deployed stack.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from scripts.service_role.needs import Resource

ARN_FORMATS = {
    "AWS::CloudFormation::Stack": "cloudformation:*:${AWS::AccountId}:stack/{}/*",
    "AWS::CloudWatch::Alarm": "cloudwatch:*:${AWS::AccountId}:alarm:{}",
    "AWS::CloudWatch::Dashboard": "cloudwatch::${AWS::AccountId}:dashboard/{}",
    "AWS::Events::Rule": "events:*:${AWS::AccountId}:rule/{}",
    "AWS::IAM::ManagedPolicy": "iam::${AWS::AccountId}:policy/{}",
    "AWS::IAM::Role": "iam::${AWS::AccountId}:role/{}",
    "AWS::KMS::Key": "kms:*:${AWS::AccountId}:key/*",
    # Includes $LATEST.
    "AWS::Lambda::EventInvokeConfig": "lambda:*:${AWS::AccountId}:function:{}*",
    "AWS::Lambda::Function": "lambda:*:${AWS::AccountId}:function:{}",
    "AWS::Lambda::LayerVersion": "lambda:*:${AWS::AccountId}:layer:{}",
    "AWS::Logs::LogGroup": "logs:*:${AWS::AccountId}:log-group:{}*",
    "AWS::Route53::HostedZone": "route53:::hostedzone/*",
    "AWS::S3::Bucket": "s3:::{}",
    "AWS::SNS::Topic": "sns:*:${AWS::AccountId}:{}",
}
"""The format of the ARN of each resource type, without the prefix ``arn:<partition>:``."""
NAME_PROPERTIES = ("DashboardName", "FunctionName", "LogGroupName", "Name")
"""The properties that name a resource. Without them, CloudFormation generates a name from the stack name and
logical ID."""
SHARED_PSEUDO_PARAMETERS = {"AWS::Partition", "AWS::AccountId"}
"""The pseudo parameters that have the same value for the role and for the stacks."""
ALARM_SUFFIX = "Alarm"
"""The suffix of the alarms' logical IDs. One pattern covers all alarms, because their names would not fit into a
policy."""
PREFIX_VARIABLE = "${Prefix}"
"""The reference to the parameter of prefix-role.yaml with which the names of its stacks begin."""


@dataclass(frozen=True)
class Scope:
    """The names that one template can refer to: its resources, and the parameters that a parent template passes."""

    resources: Mapping[str, Resource]
    parameters: Mapping[str, str]
    prefix: str = ""
    """The text with which the stack's name begins, or empty if the stack can have any name."""

    def build_wildcard_pattern_for_ref(self, logical: str) -> str:
        """Return an IAM wildcard pattern that matches the value of a ``Ref`` to this parameter or resource."""
        if logical in self.parameters:
            return self.parameters[logical]
        if logical == "AWS::StackName":
            return f"{self.prefix}*"
        return build_name_pattern(self.resources[logical], self) if logical in self.resources else "*"

    def build_wildcard_pattern(self, value: Any) -> str:
        """Return an IAM wildcard pattern that matches the result of a template expression, such as an ``Fn::Sub``.

        Of an ``Fn::If``, only the first branch is considered. An unsupported expression results in ``*``.
        """
        match value:
            case str():
                return value
            case {"Ref": str(logical)}:
                return self.build_wildcard_pattern_for_ref(logical)
            case {"Fn::GetAtt": str(attribute)}:
                return self._build_wildcard_pattern_for_getatt(attribute)
            case {"Fn::Sub": str(text)} | {"Fn::Sub": [str(text), _]}:
                return re.sub(
                    r"\*+", "*", re.sub(r"\$\{([^}]+)\}", self._build_wildcard_pattern_for_sub_variable, text)
                )
            case {"Fn::If": [_, chosen, _]}:
                return self.build_wildcard_pattern(chosen)
        return "*"

    def _build_wildcard_pattern_for_sub_variable(self, match: re.Match[str]) -> str:
        if match[1] in SHARED_PSEUDO_PARAMETERS:
            return match[0]
        return (
            self._build_wildcard_pattern_for_getatt(match[1])
            if "." in match[1]
            else self.build_wildcard_pattern_for_ref(match[1])
        )

    def _build_wildcard_pattern_for_getatt(self, attribute: str) -> str:
        logical_id, _, attribute_name = attribute.partition(".")
        resource = self.resources.get(logical_id)
        return build_arn_pattern(resource, self) if resource and attribute_name == "Arn" else "*"


def build_name_pattern(resource: Resource, scope: Scope) -> str:
    """Return an IAM wildcard pattern that matches the physical name of a resource."""
    for key in NAME_PROPERTIES:
        if key in resource.properties:
            return scope.build_wildcard_pattern(resource.properties[key])
    if resource.type == "AWS::Lambda::LayerVersion":
        # The name is the parameter RolePrefix followed by the logical ID, and the ARN ends with the version.
        return f"{scope.prefix}{resource.name}*"
    if resource.type not in ARN_FORMATS:
        return "*"
    if resource.type == "AWS::CloudWatch::Alarm" and resource.name.endswith(ALARM_SUFFIX):
        return f"{scope.prefix}*{ALARM_SUFFIX}-*"
    logical_id = resource.name.lower() if resource.type == "AWS::S3::Bucket" else resource.name
    return f"{scope.prefix}*-{logical_id}-*"


def build_arn_pattern(resource: Resource, scope: Scope) -> str:
    """Return an IAM wildcard pattern that matches a resource's ARN, or ``*`` if its type is not in ``ARN_FORMATS``."""
    if resource.type not in ARN_FORMATS:
        return "*"
    return "arn:${AWS::Partition}:" + ARN_FORMATS[resource.type].replace(
        "{}", build_name_pattern(resource, scope)
    )


def omit_partition(arn: str) -> str:
    """Shorten an ARN pattern with a wildcard for its partition. A role can never act outside its own partition."""
    return arn.replace("${AWS::Partition}", "*")


def remove_redundant_patterns(patterns: Iterable[str]) -> tuple[str, ...]:
    """Return the patterns in sorted order, without those that another pattern covers."""
    candidates = sorted(set(patterns))
    return tuple(
        pattern
        for pattern in candidates
        if not any(pattern != other and does_pattern_cover(other, pattern) for other in candidates)
    )


def does_pattern_cover(pattern: str, text: str) -> bool:
    """Return whether an IAM wildcard pattern matches ``text``.

    If ``text`` is itself a pattern, a match means that ``pattern`` covers everything that ``text`` matches.
    """
    return fnmatchcase(text, pattern.replace("[", "[[]"))
