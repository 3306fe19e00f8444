"""Query EC2 for the rules of a stack's security groups, to find the traffic that they should allow and do not."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from ipaddress import IPv4Network
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import paginate
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network.security_rules import (
    ALL_ADDRESSES,
    FUNCTION_GROUP,
    MEMBER_GROUP,
    AddressRanges,
    Direction,
    Rule,
    RuleAudit,
    is_rule_missing,
    list_client_ranges,
    list_required_rules,
    may_admit_clients,
    parse_permission,
)
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.templates import TemplateEvaluator

RESPONSE_KEYS: Mapping[Direction, str] = {"ingress": "IpPermissions", "egress": "IpPermissionsEgress"}
LOOKUP_ERRORS = (BotoCoreError, ClientError, CommandError, KeyError, ValueError)
"""The errors of a failed call, of an incomplete response, and of a template that this release cannot evaluate."""


def audit_rules(
    account: Account, stack: Stack, template: Mapping[str, Any], physical_ids: Mapping[str, str]
) -> RuleAudit:
    """Check whether the stack's security groups lack a rule, or admit no client. A failed lookup proves neither.

    The required rules come from the deployed ``template``, because they differ between releases. ``physical_ids`` has
    the stack's resources by logical ID. If the groups are intact, this function makes a single call.
    """
    groups = {physical_ids[name]: name for name in (MEMBER_GROUP, FUNCTION_GROUP) if name in physical_ids}
    if not groups:
        return RuleAudit()

    evaluator = TemplateEvaluator(template, {**stack.parameters, **physical_ids, "AWS::NoValue": ""})
    try:
        required = list_required_rules(evaluator, groups)
        actual = _fetch_rules(account, groups)
    except LOOKUP_ERRORS as error:
        if isinstance(error, BotoCoreError | ClientError):
            denials.record_failure("check the rules of the security groups", error)
        return RuleAudit()

    # The addresses of a peer matter only if the rules do not allow it wherever it is.
    anywhere = {str(rule.peer): [ALL_ADDRESSES] for rule in required}
    suspects = [
        rule
        for rule in required
        if (rule.group, rule.direction) in actual
        and is_rule_missing(rule, actual[rule.group, rule.direction], anywhere)
    ]
    ranges = _fetch_address_ranges(account, stack, suspects) if suspects else {}
    missing = tuple(
        rule for rule in suspects if is_rule_missing(rule, actual[rule.group, rule.direction], ranges)
    )

    member_group = physical_ids.get(MEMBER_GROUP, "")
    inbound = actual.get((member_group, "ingress"))
    admits_no_client = inbound is not None and not may_admit_clients([*required, *inbound], groups)
    client_ranges = None if inbound is None else list_client_ranges(inbound)
    return RuleAudit(missing, member_group if admits_no_client else "", client_ranges)


def _fetch_rules(account: Account, groups: Collection[str]) -> dict[tuple[str, Direction], list[Rule]]:
    """Return the rules by group and direction. A list that EC2 has omitted is unknown, and has no entry."""
    return {
        (group["GroupId"], direction): [
            rule
            for permission in group[key]
            for rule in parse_permission(group["GroupId"], direction, permission)
        ]
        for group in account.client("ec2").describe_security_groups(GroupIds=list(groups))["SecurityGroups"]
        for direction, key in RESPONSE_KEYS.items()
        if key in group
    }


def _fetch_address_ranges(account: Account, stack: Stack, rules: Collection[Rule]) -> AddressRanges:
    """Return the ranges in which the peers of these rules can be, or an empty mapping if they cannot be read.

    The stack's own security groups are used in its subnets. Any other group can be used in the whole VPC.
    """
    with suppress(*LOOKUP_ERRORS):
        filters = [{"Name": "vpc-id", "Values": [stack.parameters.vpc_id]}]
        subnets = {
            subnet["SubnetId"]: IPv4Network(subnet["CidrBlock"])
            for subnet in paginate(account.client("ec2"), "describe_subnets", "Subnets", Filters=filters)
            if "CidrBlock" in subnet
        }
        own_ranges = [subnets[subnet] for subnet in stack.parameters.subnets]
        return {str(rule.peer): own_ranges if rule.peer_name else list(subnets.values()) for rule in rules}
    return {}
