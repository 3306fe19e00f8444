"""Test the advice after AWS has denied an action to the service role."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime
from typing import Any

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.roles import (
    format_role_name,
    format_role_stack_name,
    get_bundled_role_revision,
)
from etcd_resize_cli.diagnosis.remedies.grants import TAGGING_BY_TYPE, choose_grant_resource
from etcd_resize_cli.release_files import load_template
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, ACCOUNT_ID
from tests.support.account.services.iam import IAM_ARN
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.stacks.policy_evaluation import is_allowed

ACTION, HERE = "ec2:DescribeAddresses", f"eu-west-1:{ACCOUNT_ID}"
NO_GRANT = f"because no identity-based policy allows the {ACTION} action"
OWN_POLICIES = f"{IAM_ARN}:policy/first,{IAM_ARN}:policy/second"
KEY, KEY_ARN = "AWS::KMS::Key", f"arn:aws:kms:{HERE}:key/1"
TAGGING_DENIAL = (
    'Resource handler returned message: "Encountered a permissions error performing a tagging operation, please add'
    ' required tag permissions. Resource handler returned message: "Unauthorized tagging operation""'
    " (RequestToken: 1, HandlerErrorCode: UnauthorizedTaggingOperation)"
)
LOCKOUT_DENIAL = (
    "The new key policy will not allow you to update the key policy in the future. (Service: Kms)"
)
DEFAULT_ROLE = {"RoleARN": f"{IAM_ARN}:role/etcd-resize-etcd"}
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
    fail(stack, "AWS::EC2::Instance", message)


def fail(stack: StackRecord, resource_type: str, message: str) -> None:
    """Let a resource fail in the stack's creation, or in an update if the stack has a cluster."""
    action, rollback = ("UPDATE", "UPDATE_ROLLBACK") if stack.outputs else ("CREATE", "ROLLBACK")
    stack.set_status(f"{action}_IN_PROGRESS")
    stack.add_event(
        resource_type.rpartition(":")[2], ResourceRecord(resource_type, "", f"{action}_FAILED", message)
    )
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
        f"{ACTION} because no service control policy allows the {ACTION} action",
        f"{ACTION} with an explicit deny in a resource control policy",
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
        ("iam:TagRole", f"{IAM_ARN}:role/etcd-NetworkRole-1A", "etcd", f"{IAM_ARN}:role/etcd*-NetworkRole-*"),
        ("iam:PassRole", f"{IAM_ARN}:role/etcd-resize-etcd", "etcd", f"{IAM_ARN}:role/etcd-resize-etcd"),
        ("iam:PassRole", f"{IAM_ARN}:role/etcd-resize", "etcd", ""),
        ("cloudformation:UpdateStack", f"arn:aws:cloudformation:{HERE}:stack/etcd-resize-role/1", "etcd", ""),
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


def add_failed_creation(account: FakeAccount, resource_type: str, message: str) -> StackRecord:
    """Add the stack ``etcd``, whose creation with the default role has failed."""
    stack = account.cloudformation.add_stack(parameters={"ClusterSize": "1", "RolePrefix": "etcd"})
    stack.details |= DEFAULT_ROLE
    fail(stack, resource_type, message)
    return stack


def format_denial(denial: str, role: str = "etcd-resize-etcd") -> str:
    session = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/{role}/AWSCloudFormation"
    return f"User: {session} is not authorized to perform: {denial}"


def follow_grant(account: FakeAccount) -> list[dict[str, Any]]:
    """Run the commands with which ``why`` grants an action, and return the statements of the new policy."""
    create, attach, *_ = read_next_commands(account, "etcd-resize why")
    assert [account.run(line).exit_status for line in (create, attach)] == [0, 0]
    (document,) = account.iam.policies.values()
    return list(json.loads(document)["Statement"])


@pytest.mark.parametrize(
    ("message", "action"),
    [
        (TAGGING_DENIAL, "kms:TagResource"),
        ("Did not have IAM permissions to process tags on AWS::KMS::Key resource.", "kms:TagResource"),
        (format_denial("kms:TagResource because no identity-based policy allows it"), "kms:TagResource"),
        (LOCKOUT_DENIAL, "kms:PutKeyPolicy"),
    ],
)
def test_grant_for_a_new_key_holds_with_any_tags_and_spares_keys_of_others(
    account: FakeAccount, message: str, action: str
) -> None:
    add_role(account, "etcd")
    add_failed_creation(account, KEY, message)
    output = account.run("etcd-resize why").stdout
    assert "Tls=off" not in output
    assert "other workloads" in output

    statements = follow_grant(account)
    requested, on_key = "aws:RequestTag/etcd-resize:prefix", "aws:ResourceTag/etcd-resize:prefix"
    for context in ({}, {requested: "etcd"}, {requested: "etcd", on_key: "etcd"}):
        assert is_allowed(statements, action, "*", context)
    assert not is_allowed(statements, action, KEY_ARN, {on_key: "billing"})
    assert not is_allowed(statements, action, KEY_ARN, {"kms:ResourceAliases": ["alias/billing"]})
    assert not is_allowed(statements, "kms:Decrypt", KEY_ARN)


@pytest.mark.parametrize("resource_type", TAGGING_BY_TYPE)
def test_tagging_denial_gets_a_grant_for_the_type_of_its_resource(
    account: FakeAccount, resource_type: str
) -> None:
    add_role(account, "etcd")
    add_failed_creation(account, resource_type, TAGGING_DENIAL)
    (statement,) = follow_grant(account)
    assert "Tag" in str(statement["Action"])
    has_random_id = resource_type.split("::")[1] in {"EC2", "KMS", "Route53"}
    assert has_random_id or "etcd*" in statement["Resource"]


def test_tagging_is_known_for_each_resource_of_a_cluster() -> None:
    templates = map(load_template, ("template.yaml", "member.yaml", "watch.yaml"))
    types = {resource["Type"] for template in templates for resource in template["Resources"].values()}
    unknown = {
        name.removeprefix("AWS::") for name in types - set(TAGGING_BY_TYPE) if name.startswith("AWS::")
    }
    never_tagged = {
        "ApiGateway::RestApi", "CloudFormation::WaitConditionHandle", "Lambda::EventInvokeConfig", "Lambda::Permission",
        "Logs::MetricFilter", "Route53::RecordSetGroup", "S3::BucketPolicy", "SNS::Subscription",
    }  # fmt: skip
    assert {name for name in unknown if not name.startswith("Serverless::")} <= never_tagged


def test_tagging_denial_of_a_users_own_role_gets_no_grant_for_ours(account: FakeAccount) -> None:
    add_role(account, "etcd")
    add_failed_creation(account, KEY, TAGGING_DENIAL).details["RoleARN"] = f"{IAM_ARN}:role/deployer"
    assert read_next_commands(account, "etcd-resize why") == ["etcd-resize deploy"]


def test_tagging_denial_that_outlasts_its_grant_leads_to_cloudtrail(account: FakeAccount) -> None:
    add_role(account, "etcd")
    stack = add_failed_creation(account, KEY, TAGGING_DENIAL)
    follow_grant(account)
    account.clock.sleep(60)
    fail(stack, KEY, TAGGING_DENIAL)
    assert "CloudTrail" in account.run("etcd-resize why").stdout


def test_existing_resource_with_a_random_id_gets_a_grant_on_itself(account: FakeAccount) -> None:
    add_role(account)
    group = f"arn:aws:ec2:{HERE}:security-group/sg-1"
    deny(add_cluster(account, "etcd"), f"ec2:DeleteSecurityGroup on resource: {group}")
    assert follow_grant(account) == [
        {"Effect": "Allow", "Action": "ec2:DeleteSecurityGroup", "Resource": group}
    ]


def test_grant_for_a_rolled_back_instance_covers_the_next_one_but_no_other_stack(
    account: FakeAccount,
) -> None:
    add_role(account, "etcd")
    action, instances = "ec2:ModifyNewSetting", f"arn:aws:ec2:{HERE}:instance"
    add_failed_creation(
        account, "AWS::EC2::Instance", format_denial(f"{action} on resource: {instances}/i-1")
    )
    statements = follow_grant(account)
    owner = "aws:ResourceTag/aws:cloudformation:stack-name"
    assert is_allowed(statements, action, f"{instances}/i-2", {owner: "etcd-Member1-1A"})
    assert not is_allowed(statements, action, f"{instances}/i-2", {owner: "billing"})


@pytest.mark.parametrize(
    ("role", "explanation", "expected", "has_statement"),
    [
        (
            "etcd-resize-etcd",
            "with an explicit deny in an identity-based policy",
            "#lift-a-deny-statement",
            False,
        ),
        (
            "etcd-resize-etcd",
            "because no permissions boundary allows it",
            "your own permissions boundary",
            True,
        ),
        (
            "etcd-NetworkRole-1A",
            "because no permissions boundary allows it",
            "#grant-an-action-to-a-function",
            True,
        ),
        (
            "etcd-NetworkRole-1A",
            "with an explicit deny in a permissions boundary",
            "#lift-a-deny-statement",
            False,
        ),
    ],
)
def test_denial_that_no_attached_policy_ends_names_the_policy_to_change(
    account: FakeAccount, role: str, explanation: str, expected: str, *, has_statement: bool
) -> None:
    add_role(account, "etcd")
    account.iam.roles["etcd-resize-etcd"]["etcd-resize:boundary"] = (
        f"{IAM_ARN}:policy/etcd-resize-functions-etcd"
    )
    add_failed_creation(account, "Custom::EtcdS3Endpoint", format_denial(f"{ACTION} {explanation}", role))
    output = account.run("etcd-resize why").stdout
    assert expected in output
    assert (f'{{"Effect":"Allow","Action":"{ACTION}","Resource":"*"}}' in output) == has_statement
    assert "create-policy" not in output


@pytest.mark.parametrize("command", ["status", "why"])
@pytest.mark.parametrize(
    "message", [TAGGING_DENIAL, LOCKOUT_DENIAL, format_denial("kms:TagResource"), "S3 error: Access Denied"]
)
def test_failed_creation_with_the_previous_role_says_that_it_is_outdated(
    account: FakeAccount, command: str, message: str
) -> None:
    add_role(account, "etcd", revisions_ahead=-1)
    add_failed_creation(account, KEY, message)
    output = account.run(f"etcd-resize {command}").stdout
    assert re.search("service role .* outdated", output)
    assert "is up to date" not in output
    assert UPDATE_ROLE in output
    assert "Tls=off" not in output


def test_previous_role_is_called_outdated_but_blocks_no_existing_stack(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_role(account, "etcd")
    optional_revision = get_bundled_role_revision() + 1
    monkeypatch.setattr(roles, "get_bundled_role_revision", lambda: optional_revision)
    stack = add_cluster(account, "etcd")
    stack.details |= DEFAULT_ROLE
    stack.parameters["RolePrefix"] = "etcd"

    for command in ("status", "why", "deploy VolumeSize=30 --yes"):
        terminal = account.run(f"etcd-resize {command}")
        assert (terminal.exit_status, "etcd-resize-etcd is outdated" in terminal.output) == (0, True), (
            terminal.output
        )
    assert "Next:" not in account.run("etcd-resize status").stdout
    assert account.run("etcd-resize resize 5 --yes").exit_status == 0


def test_missing_object_of_a_function_is_no_reason_for_a_grant(account: FakeAccount) -> None:
    add_role(account, "etcd")
    denial = 's3:ListBucket on resource: "arn:aws:s3:::mine" because no identity-based policy allows it'
    add_failed_creation(account, "Custom::EtcdSettings", format_denial(denial, "etcd-ProviderRole-1A"))
    assert "administrator must add" not in account.run("etcd-resize why").stdout


def test_bucket_outside_the_prefix_leads_to_the_parameters_of_the_role(account: FakeAccount) -> None:
    add_role(account, "etcd")
    denial = 's3:GetObject on resource: "arn:aws:s3:::mine/a" because no permissions boundary allows it'
    add_failed_creation(account, "Custom::EtcdSettings", format_denial(denial, "etcd-ProviderRole-1A"))
    assert "security.md#name-what-lies-outside-the-prefix" in account.run("etcd-resize why").stdout
