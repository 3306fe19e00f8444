"""Confine the generated statements to the stacks whose names begin with one prefix. This module does no I/O.

Most resources have the stack's name at the start of their own, so ``Scope`` confines their ARNs. This module handles
the rest: resources with random IDs, and those that the user names in a parameter of the stack.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from scripts.service_role.names import PREFIX_VARIABLE, does_pattern_cover, omit_partition
from scripts.service_role.statements import Conditions, PolicyBuilder, Statement

STACK_NAME_KEY = "aws:ResourceTag/aws:cloudformation:stack-name"
"""The condition key for the stack that has created an EC2 resource. Only CloudFormation can set this tag."""
PROVIDER_KEY = "aws:ResourceTag/etcd-resize:provider"
OWN_TAG_VALUES = {
    STACK_NAME_KEY: f"{PREFIX_VARIABLE}*",
    PROVIDER_KEY: f"arn:*:lambda:*:${{AWS::AccountId}}:function:{PREFIX_VARIABLE}*",
}
SUMMARY_ARNS = (
    f"arn:*:cloudformation:*:${{AWS::AccountId}}:stack/{PREFIX_VARIABLE}*-Member?-*/*",
    f"arn:*:logs:*:${{AWS::AccountId}}:log-group:/aws/lambda/{PREFIX_VARIABLE}*",
    f"arn:*:s3:::{PREFIX_VARIABLE}*-snapshots-*",
)
"""The patterns that replace all ARNs which they cover. A policy has no room for the prefix in each of them."""
NAMED_ONLY_ACTIONS = (
    "kms:*",
    "lambda:GetLayerVersion",
    "route53:ChangeResourceRecordSets",
    "s3:*",
    "secretsmanager:*",
    "ssm:GetParameter*",
)
"""The actions that are generated only for resources whose ARN begins with the prefix.

role.yaml.in grants them on other resources, with a condition or for the names in a parameter of the role's stack.
"""
INSTANCE_DELETION_ACTIONS = ("ec2:DescribeInstanceAttribute", "ec2:TerminateInstances")
"""The actions that CloudFormation may use to delete an instance, even one that EC2 no longer lists."""
INSTANCE_EXISTENCE_KEYS = ("ec2:InstanceType", STACK_NAME_KEY)
"""The condition keys that each prove that EC2 still lists an instance."""
SHARED_EC2_TYPES = ("network-interface", "security-group", "volume")
"""The types of EC2 resources that may lack their tags while CloudFormation or Lambda creates them."""


class PrefixPolicyBuilder(PolicyBuilder):
    """A ``PolicyBuilder`` that leaves out the permissions in ``NAMED_ONLY_ACTIONS`` on foreign resources."""

    def allow(
        self, actions: Iterable[str], resources: Iterable[str], conditions: Conditions | None = None
    ) -> None:
        """Allow the actions on those of the resources that the prefix may reach."""
        patterns = [_shorten_arn(resource) for resource in resources]
        # This merges two statements, to save room. It grants nothing, because IAM never checks the actions that
        # name only instances on a network interface.
        patterns += [
            arn.replace(":instance/", ":network-interface/") for arn in patterns if ":instance/" in arn
        ]
        own_patterns = [pattern for pattern in patterns if _begins_with_prefix(pattern)]
        # The boundary has no room for a statement for each attribute. The functions' roles still test them.
        conditions = {
            operator: tests
            for operator, tests in (conditions or {}).items()
            if "ec2:Attribute/" not in "".join(tests)
        }
        for action in actions:
            is_named_only = any(does_pattern_cover(pattern, action) for pattern in NAMED_ONLY_ACTIONS)
            if allowed := own_patterns if is_named_only else patterns:
                super().allow([action], allowed, conditions)


def _begins_with_prefix(arn: str) -> bool:
    """Return whether the name in an ARN begins with the prefix. An object's key in any bucket does not count."""
    return PREFIX_VARIABLE in arn and ":s3:::*" not in arn


def _shorten_arn(arn: str) -> str:
    """Return a shorter pattern that matches the ARN, and nothing outside the prefix."""
    arn = omit_partition(arn)
    return next((summary for summary in SUMMARY_ARNS if does_pattern_cover(summary, arn)), arn)


def build_foreign_instance_denials(
    actions: Iterable[str], list_resource_types: Callable[[str], Collection[str]]
) -> list[Statement]:
    """Return the statements that deny the role's actions on every instance that has neither tag of the prefix.

    ``list_resource_types`` returns the types of the resources on which IAM checks an action. A new instance has no
    tags yet, so its launch, and the tags that it gets at its launch, are exempt. An instance that EC2 no longer lists
    has no tags either, so its deletion is exempt.
    """
    denied = _select_ec2_actions(actions, ["instance"], list_resource_types)
    instances, is_foreign = [_build_ec2_arn("instance")], {"StringNotLike": OWN_TAG_VALUES}
    exempt = {"ec2:CreateTags", "ec2:RunInstances", *INSTANCE_DELETION_ACTIONS}

    deletion_denials = [
        _deny([*INSTANCE_DELETION_ACTIONS], instances, {**is_foreign, "Null": {key: "false"}})
        for key in INSTANCE_EXISTENCE_KEYS
    ]
    return [
        _deny([action for action in denied if action not in exempt], instances, is_foreign),
        *deletion_denials,
        _deny(["ec2:CreateTags"], instances, {**is_foreign, "Null": {"ec2:CreateAction": "true"}}),
    ]


def build_foreign_tag_denials(
    actions: Iterable[str], list_resource_types: Callable[[str], Collection[str]]
) -> list[Statement]:
    """Return the statements that deny the actions on ``SHARED_EC2_TYPES`` whose tags name another stack or cluster."""
    denied = _select_ec2_actions(actions, SHARED_EC2_TYPES, list_resource_types)
    return [
        _deny(
            denied,
            [*map(_build_ec2_arn, SHARED_EC2_TYPES)],
            {"StringNotLike": {key: value}, "Null": {key: "false"}},
        )
        for key, value in OWN_TAG_VALUES.items()
    ]


def _select_ec2_actions(
    actions: Iterable[str], types: Collection[str], list_resource_types: Callable[[str], Collection[str]]
) -> list[str]:
    """Return those of the actions that IAM checks on an EC2 resource of one of these types."""
    return sorted(
        {
            action
            for action in actions
            if action.startswith("ec2:") and {*types} & {*list_resource_types(action)}
        }
    )


def _build_ec2_arn(resource_type: str) -> str:
    return f"arn:*:ec2:*:*:{resource_type}/*"


def _deny(actions: list[str], resources: list[str], conditions: Conditions) -> Statement:
    return {"Effect": "Deny", "Action": actions, "Resource": resources, "Condition": conditions}
