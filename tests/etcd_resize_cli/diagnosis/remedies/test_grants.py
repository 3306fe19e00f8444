"""Test that the grant for a denied call reaches no further than the next attempt needs."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_resize_cli.cloud.cloudformation.stack_failures import StackFailure
from etcd_resize_cli.diagnosis.remedies.grants import (
    KEY_TYPE,
    AdvisedGrant,
    Cause,
    DeniedCall,
    build_grant,
    parse_denied_call,
)
from tests.support.account.services import ACCOUNT_ID
from tests.support.account.services.iam import IAM_ARN
from tests.support.stacks.policy_evaluation import is_allowed

LOCATION = f"eu-west-1:{ACCOUNT_ID}"
KEY_ARN = f"arn:aws:kms:{LOCATION}:key/1"
SESSION = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/etcd-resize-etcd/AWSCloudFormation"
FUNCTION_ROLE = "etcd-ProviderRole-1A"


def build_failure(resource_type: str, message: str = "", *, is_creation: bool = False) -> StackFailure:
    failed_at = datetime(2027, 1, 1, tzinfo=UTC)
    stack_id = f"arn:aws:cloudformation:{LOCATION}:stack/etcd/1"
    return StackFailure(failed_at, "etcd", "Resource", message, resource_type, is_creation, stack_id)


CREATION = build_failure("Custom::EtcdSettings", is_creation=True)
UPDATE = build_failure("Custom::EtcdSettings")


def require_grant(call: DeniedCall, failure: StackFailure) -> AdvisedGrant:
    """Return the grant for the role with the prefix ``etcd``, and assert that there is one."""
    grant = build_grant(call, failure, "etcd", "etcd")
    assert grant
    return grant


@pytest.mark.parametrize(
    "call",
    [
        DeniedCall((), ""),
        DeniedCall(("ec2:DescribeAddresses",), "*", cause=Cause.DENY_STATEMENT),
        DeniedCall(("iam:CreateRole",), "*"),
        DeniedCall(("sts:AssumeRole",), "*"),
        DeniedCall(("secretsmanager:GetSecretValue",), "*"),
        DeniedCall(("iam:TagRole",), f"{IAM_ARN}:role/etcd-resize-etcd"),
    ],
    ids=["unknown action", "deny statement", "any role", "any session", "any secret", "the service role"],
)
@pytest.mark.parametrize("resource_type", [KEY_TYPE, "AWS::EC2::Instance"])
def test_useless_or_dangerous_grant_is_left_to_an_administrator(call: DeniedCall, resource_type: str) -> None:
    failure = build_failure(resource_type, is_creation=True)

    assert build_grant(call, failure, "etcd", "etcd") is None


def test_function_under_the_whole_account_role_gets_no_foreign_data() -> None:
    call = DeniedCall(("s3:GetObject",), "arn:aws:s3:::payroll/a", FUNCTION_ROLE, Cause.BOUNDARY)

    assert build_grant(call, CREATION, "", "etcd") is None


@pytest.mark.parametrize(
    ("call", "failure"),
    [
        (DeniedCall(("kms:Decrypt",), KEY_ARN), build_failure(KEY_TYPE)),
        (DeniedCall(("kms:Decrypt",), KEY_ARN), CREATION),
        (DeniedCall(("kms:Decrypt",), KEY_ARN, FUNCTION_ROLE), UPDATE),
        (
            DeniedCall(("ec2:ModifyVpcAttribute",), f"arn:aws:ec2:{LOCATION}:vpc/vpc-1", FUNCTION_ROLE),
            CREATION,
        ),
    ],
    ids=["updated key", "key of the user", "key of a function", "VPC"],
)
def test_resource_that_outlives_the_rollback_is_granted_alone(
    call: DeniedCall, failure: StackFailure
) -> None:
    assert require_grant(call, failure) == AdvisedGrant(call.actions, call.resource)


def test_function_of_a_new_stack_gets_only_the_keys_of_its_prefix() -> None:
    grant = require_grant(DeniedCall(("kms:Decrypt",), KEY_ARN, FUNCTION_ROLE), CREATION)

    next_key = f"arn:aws:kms:{LOCATION}:key/2"
    tag = "aws:ResourceTag/etcd-resize:prefix"
    assert is_allowed([grant.statement], "kms:Decrypt", next_key, {tag: "etcd"})
    assert not is_allowed([grant.statement], "kms:Decrypt", next_key, {tag: "billing"})
    assert not is_allowed([grant.statement], "kms:Decrypt", next_key, {})


@pytest.mark.parametrize(("instance", "caller"), [("*", ""), ("i-1", FUNCTION_ROLE)])
def test_grant_for_all_instances_spares_those_of_other_stacks(instance: str, caller: str) -> None:
    instances = f"arn:aws:ec2:{LOCATION}:instance"
    actions = ("ec2:CreateTags", "ec2:DeleteTags")

    grant = require_grant(DeniedCall(actions, f"{instances}/{instance}", caller), UPDATE)

    tag = "aws:ResourceTag/aws:cloudformation:stack-name"
    assert grant.is_broad
    for action in actions:
        assert is_allowed([grant.statement], action, f"{instances}/i-2", {tag: "etcd-Member1-1A"})
        assert not is_allowed([grant.statement], action, f"{instances}/i-2", {tag: "billing"})


def test_whole_account_role_may_tag_only_the_resources_of_the_stack() -> None:
    functions = f"arn:aws:lambda:{LOCATION}:function"
    call = DeniedCall(("lambda:ListTags", "lambda:TagResource"), f"{functions}:etcd-Provider-0")

    assert build_grant(call, UPDATE, "", "etcd") == AdvisedGrant(call.actions, f"{functions}:etcd-*")


def test_grant_for_all_keys_of_the_account_is_marked_as_broad() -> None:
    grant = build_grant(DeniedCall(("kms:Decrypt",), KEY_ARN, FUNCTION_ROLE), CREATION, "", "etcd")

    assert grant
    assert grant.is_broad


def test_write_without_a_resource_is_marked_as_broad() -> None:
    assert require_grant(DeniedCall(("ec2:ModifyNewSetting",), "*"), UPDATE).is_broad


@pytest.mark.parametrize(
    "message",
    [
        "The new key policy will not allow you to update the key policy in the future. (Service: Kms)",
        f"User: {SESSION} is not authorized to perform: ec2:DescribeVpcs because no VPC endpoint policy allows it",
    ],
    ids=["key policy", "endpoint policy"],
)
def test_failure_that_the_role_has_not_caused_is_no_denied_call(message: str) -> None:
    assert parse_denied_call(build_failure("Custom::EtcdSettings", message)) is None
