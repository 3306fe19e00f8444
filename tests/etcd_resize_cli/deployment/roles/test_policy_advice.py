"""Test what the command says about the operators' policies after a denial."""

from __future__ import annotations

import pytest

from etcd_resize_cli.deployment.roles.policy_advice import advise_policy
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error

ARN_PREFIX = "arn:aws:secretsmanager:us-east-1:000000000000:secret:"


def advise_after_denial(account: FakeAccount, action: str, resource: str, reason: str = "") -> str:
    """Return the advice for the stack ``acme-prod``, after an error that a denial has caused."""
    message = f"User: ann is not authorized to perform: {action} on resource: {resource} {reason}"
    account.fail_once("describe_regions", build_error("AccessDenied", message, status=403))
    connection = account.connect()

    with pytest.raises(Exception, match="not authorized") as denial:
        connection.client("ec2").describe_regions()

    error = CommandError("cannot continue")
    error.__cause__ = denial.value
    return advise_policy(connection, "acme-prod", error)


@pytest.mark.parametrize(
    ("action", "resource", "policy"),
    [
        ("s3:PutObject", "arn:aws:s3:::acme-prod-snapshots-1/key", "on-call"),
        ("s3:GetObject", "arn:aws:s3:::acme-prod-snapshots-1/key", "deploy"),
        ("ec2:DescribeInstances", "*", "read-only"),
        ("secretsmanager:CreateSecret", "acme-prod/orders", "deploy"),
        ("secretsmanager:PutSecretValue", f"{ARN_PREFIX}acme-prod/orders-AbCdEf", "deploy"),
    ],
)
def test_denial_names_the_smallest_policy_that_allows_the_resource(
    account: FakeAccount, action: str, resource: str, policy: str
) -> None:
    assert advise_after_denial(account, action, resource).endswith(f"role --policy {policy}")


@pytest.mark.parametrize(
    ("action", "resource", "needed"),
    [
        ("secretsmanager:CreateSecret", "etcd/orders", "acme-prod*"),
        ("secretsmanager:PutSecretValue", f"{ARN_PREFIX}etcd/orders-AbCdEf", "acme-prod*"),
        ("s3:GetObject", "arn:aws:s3:::billing-snapshots-1/key", "acme-prod*-snapshots-*"),
    ],
)
def test_denial_of_another_resource_gives_the_name_that_it_needs(
    account: FakeAccount, action: str, resource: str, needed: str
) -> None:
    advice = advise_after_denial(account, action, resource)

    assert needed in advice.replace(",", "").split()
    assert "--policy" not in advice


@pytest.mark.parametrize(
    ("action", "reason"),
    [("s3:DeleteBucket", ""), ("s3:PutObject", "with an explicit deny in a service control policy")],
)
def test_denial_that_no_policy_ends_gets_no_advice(account: FakeAccount, action: str, reason: str) -> None:
    assert not advise_after_denial(account, action, "arn:aws:s3:::acme-prod-snapshots-1", reason)
