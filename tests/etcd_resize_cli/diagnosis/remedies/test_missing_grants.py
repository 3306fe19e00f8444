"""Test the advice after AWS has denied an action to the service role."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime

import pytest

from etcd_resize_cli.cloud.iam.roles import (
    format_role_name,
    format_role_stack_name,
    get_bundled_role_revision,
)
from etcd_resize_cli.diagnosis.remedies.missing_grants import choose_grant_resource
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, ACCOUNT_ID
from tests.support.account.services.iam import IAM_ARN
from tests.support.account.services.stacks import ResourceRecord, StackRecord

ACTION, HERE = "ec2:DescribeAddresses", f"eu-west-1:{ACCOUNT_ID}"
NO_GRANT = f"because no identity-based policy allows the {ACTION} action"
OWN_POLICIES = f"{IAM_ARN}:policy/first,{IAM_ARN}:policy/second"
UPDATE_ROLE = "Next: etcd-resize role && etcd-resize deploy\n"


def add_role(account: FakeAccount, prefix: str = "", *, revisions_ahead: int = 0) -> StackRecord:
    """Add a service role that has two policies of the user, and return its stack."""
    parameters = {"ManagedPolicyArns": OWN_POLICIES}
    stack = account.cloudformation.add_stack(format_role_stack_name(prefix), parameters=parameters)
    revision = str(get_bundled_role_revision() + revisions_ahead)
    account.iam.add_service_role(
        format_role_name(prefix), revision=revision, stack=stack.id, boundary="", prefix=prefix
    )
    return stack


def deny(stack: StackRecord, denial: str = f"{ACTION} {NO_GRANT}", prefix: str = "") -> None:
    """Let the stack's creation fail, or an update if it has a cluster."""
    session = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/{format_role_name(prefix)}/AWSCloudFormation"
    message = f"User: {session} is not authorized to perform: {denial} (Service: Ec2, Status Code: 403)"
    action, rollback = ("UPDATE", "UPDATE_ROLLBACK") if stack.outputs else ("CREATE", "ROLLBACK")
    stack.set_status(f"{action}_IN_PROGRESS")
    stack.add_event("Instance", ResourceRecord("AWS::EC2::Instance", "", f"{action}_FAILED", message))
    stack.set_status(f"{rollback}_IN_PROGRESS", f"{rollback}_COMPLETE")
    stack.clock.sleep(60)


def add_denied_stack(
    account: FakeAccount, denial: str = f"{ACTION} {NO_GRANT}", prefix: str = ""
) -> StackRecord:
    stack = account.cloudformation.add_stack("orders" if prefix else "etcd", parameters={"ClusterSize": "1"})
    deny(stack, denial, prefix)
    return stack


def read_next_commands(account: FakeAccount, line: str = "etcd-resize status") -> list[str]:
    return "".join(re.findall(r"(?m)^Next: (.*)", account.run(line).stdout)).split(" && ")


@pytest.mark.parametrize("command", ["status", "why"])
def test_current_role_gets_a_grant_that_keeps_its_policies(account: FakeAccount, command: str) -> None:
    role_stack = add_role(account)
    add_denied_stack(account)
    output = account.run(f"etcd-resize {command}").stdout
    assert "is up to date" in output
    assert "Run etcd-resize role" not in output
    create, attach, deploy = read_next_commands(account, f"etcd-resize {command}")

    assert account.run(create).exit_status == 0
    assert read_next_commands(account) == [attach, deploy], "the policy cannot be created twice"
    assert account.run(attach).exit_status == 0
    ((arn, document),) = account.iam.policies.items()
    assert json.loads(document)["Statement"] == [{"Effect": "Allow", "Action": ACTION, "Resource": "*"}]
    assert role_stack.parameters["ManagedPolicyArns"] == f"{OWN_POLICIES},{arn}"
    assert read_next_commands(account) == [deploy] == ["etcd-resize deploy"]


def test_grant_that_has_not_helped_is_not_advised_again(account: FakeAccount) -> None:
    add_role(account)
    stack = add_denied_stack(account)
    for line in read_next_commands(account)[:2]:
        account.run(line)
    account.clock.sleep(60)
    deny(stack)
    assert read_next_commands(account) == ["etcd-resize deploy"]
    assert "missing-permission" in account.run("etcd-resize status").stdout


def test_role_that_was_updated_after_the_denial_needs_only_another_attempt(account: FakeAccount) -> None:
    add_denied_stack(account)
    add_role(account).details["LastUpdatedTime"] = datetime.fromtimestamp(account.clock.time(), UTC)
    assert "has been updated since" in account.run("etcd-resize why").stdout
    assert read_next_commands(account) == ["etcd-resize deploy"]


def test_running_cluster_stays_healthy_and_gets_the_grant_with_the_users_options(
    account: FakeAccount,
) -> None:
    add_role(account)
    deny(add_cluster(account, "other"))
    line = f"etcd-resize --stack other --region {account.region} status"
    assert account.run(line).exit_status == 0
    create, attach = read_next_commands(account, line)
    assert create.endswith(f"--region {account.region}")
    assert "--stack other" in attach


def test_older_role_is_updated_first(account: FakeAccount) -> None:
    add_role(account, revisions_ahead=-1)
    add_denied_stack(account)
    assert UPDATE_ROLE in account.run("etcd-resize status").stdout


def test_role_that_cannot_be_read_is_updated_first(account: FakeAccount) -> None:
    add_role(account)
    add_denied_stack(account)
    account.responses["get_role"] = ACCESS_DENIED
    assert UPDATE_ROLE in account.run("etcd-resize status").stdout


@pytest.mark.parametrize(
    "denial",
    [
        f"{ACTION} because no permissions boundary allows the {ACTION} action",
        f"{ACTION} because no service control policy allows the {ACTION} action",
        f"{ACTION} with an explicit deny in a resource control policy",
        f"{ACTION} with an explicit deny in an identity-based policy",
        "iam:CreateRole because no identity-based policy allows the iam:CreateRole action",
    ],
)
def test_denial_with_another_cause_keeps_its_advice(account: FakeAccount, denial: str) -> None:
    add_denied_stack(account, denial)
    without_role = account.run("etcd-resize status").stdout
    add_role(account)
    assert account.run("etcd-resize status").stdout == without_role


@pytest.mark.parametrize("obstacle", ["newer role", "missing role stack", "foreign write", "other role"])
def test_page_is_advised_if_the_commands_could_fail_or_do_harm(account: FakeAccount, obstacle: str) -> None:
    role_stack = add_role(account, revisions_ahead=obstacle == "newer role")
    stack = add_denied_stack(account)
    if obstacle == "missing role stack":
        del account.cloudformation.stacks[role_stack.id]
    if obstacle == "foreign write":
        deny(stack, 's3:DeleteBucket on resource: "arn:aws:s3:::payroll"')
    if obstacle == "other role":
        stack = account.cloudformation.add_stack("orders", parameters={"ClusterSize": "1"})
        deny(stack)
        add_role(account, "orders")
    output = account.run(f"etcd-resize --stack {stack.name} status").stdout
    assert "is up to date" in output
    assert "missing-permission" in output
    assert re.search(r"(?m)^Next: etcd-resize (--stack \w+ )?deploy$", output)


def test_role_of_a_prefix_gets_a_grant_only_on_its_own_resources(account: FakeAccount) -> None:
    add_role(account, "orders")
    add_denied_stack(account, 's3:GetNewSetting on resource: "arn:aws:s3:::orders-snapshots-1a"', "orders")
    create, attach, _ = read_next_commands(account, "etcd-resize --stack orders status")
    assert '"Resource":"arn:aws:s3:::orders*"' in create
    assert ":policy/etcd-resize-orders-extra-" in attach


@pytest.mark.parametrize(
    ("action", "resource", "prefix", "expected"),
    [
        ("s3:GetNewSetting", "arn:aws:s3:::orders-snapshots-1a", "", "*"),
        ("s3:PutNewSetting", "arn:aws:s3:::orders-snapshots-1a", "", "arn:aws:s3:::orders-*"),
        ("s3:PutNewSetting", "arn:aws:s3:::orders2-snapshots-1a", "", ""),
        ("ec2:CreateVpc", f"arn:aws:ec2:{HERE}:vpc/*", "", ""),
        ("ec2:ModifyNewSetting", "*", "", ""),
        ("iam:DeleteRolePermissionsBoundary", f"{IAM_ARN}:role/orders-ProviderRole-1", "", ""),
        ("ec2:DescribeAddresses", "*", "ord", "*"),
        ("secretsmanager:GetSecretValue", "*", "ord", ""),
        ("s3:GetObject", "arn:aws:s3:::payroll/orders.csv", "ord", ""),
        ("ec2:DescribeInstanceAttribute", f"arn:aws:ec2:{HERE}:instance/i-1", "ord", ""),
        ("lambda:GetFunction", f"arn:aws:lambda:{HERE}:function:billing-orders", "ord", ""),
        (
            "logs:PutNewSetting",
            f"arn:aws:logs:{HERE}:log-group:/aws/lambda/orders-etcd-resize:log-stream:",
            "ord",
            f"arn:aws:logs:{HERE}:log-group:/aws/lambda/ord*",
        ),
    ],
)
def test_grant_reaches_no_further_than_it_must(
    action: str, resource: str, prefix: str, expected: str
) -> None:
    assert choose_grant_resource(action, resource, prefix, "Orders") == expected
