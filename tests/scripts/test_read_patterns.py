"""Check the service roles' patterns of reads against IAM's list of actions."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Any

import pytest

from scripts.service_role import __main__ as service_role
from scripts.service_role.needs import READ_ACTION_PATTERN
from scripts.service_role.reads import READ_PATTERNS_BY_TYPE, UNRESTRICTED_READ_PATTERNS_BY_TYPE
from scripts.service_role.statements import OPTIONAL_READS, ensure_list
from tests.support.stacks.policy_evaluation import ACCOUNT, Statement, is_allowed, resolve_template

HERE = f"eu-west-1:{ACCOUNT}"
BUCKET, INSTANCE = "arn:aws:s3:::orders-snapshots-1", f"arn:aws:ec2:{HERE}:instance/i-1"
FUNCTION = f"arn:aws:lambda:{HERE}:function:orders-etcd-resize"
LOG_GROUP = f"arn:aws:logs:{HERE}:log-group:/aws/lambda/orders-etcd-resize"
OWN_TAGS = {"aws:ResourceTag/aws:cloudformation:stack-name": "orders"}
IAM_TYPE_PREFIXES: dict[str, str | tuple[str, ...]] = {
    "AWS::CloudWatch::Alarm": "alarm",
    "AWS::CloudWatch::Dashboard": "dashboard",
    "AWS::Events::Rule": "rule",
    "AWS::IAM::ManagedPolicy": "policy",
    "AWS::IAM::Role": "role",
    "AWS::Lambda::Function": "function",
    "AWS::Logs::LogGroup": "log-",
    "AWS::S3::Bucket": ("bucket", "object"),
}
"""How the names begin of IAM's types of resources that each ARN pattern can match."""
REVIEWED_READS = {
    "cloudwatch:DescribeAlarmHistory",
    "cloudwatch:ListAlarmMuteRules",
    "ec2:DescribeInstanceConnectEndpoints",
    "ec2:DescribeInstanceEventNotificationAttributes",
    "ec2:DescribeInstanceEventWindows",
    "ec2:DescribeInstanceImageMetadata",
    "ec2:DescribeInstanceSqlHaHistoryStates",
    "ec2:DescribeInstanceSqlHaStates",
    "ec2:DescribeInstanceTopology",
    "ec2:DescribeInstanceTypeOfferings",
    "ec2:DescribeInstanceTypes",
    "ec2:DescribeNetworkInterfaceAttribute",
    "ec2:DescribeNetworkInterfacePermissions",
    "ec2:DescribeSecurityGroupReferences",
    "ec2:DescribeSecurityGroupVpcAssociations",
    "ec2:DescribeVolumeAttribute",
    "ec2:DescribeVolumeStatus",
    "ec2:DescribeVolumesModifications",
    "iam:GetRoleTemplateVersion",
    "iam:ListPolicyTags",
    "lambda:GetFunctionConcurrency",
    "lambda:GetFunctionConfiguration",
    "lambda:GetFunctionUrlConfig",
    "lambda:GetProvisionedConcurrencyConfig",
    "lambda:GetResourcePolicy",
    "lambda:ListFunctionEventInvokeConfigs",
    "lambda:ListFunctionUrlConfigs",
    "logs:ListTagsLogGroup",
    "s3:GetBucketLocation",
    "s3:GetBucketPolicyStatus",
    "s3:GetBucketRequestPayment",
}
"""The actions that only a pattern allows. Each returns settings or a status, and no data or secret.

GetFunctionConfiguration returns a function's environment, but so does GetFunction, which CloudFormation needs.
"""
for_both_roles = pytest.mark.parametrize("template", [file.name for file in service_role.PREFIX_BY_FILE])


def load_policies(template: str) -> dict[str, list[Statement]]:
    """Return the statements of each managed policy in a role's template."""
    evaluator = resolve_template(template, {"Prefix": "orders", "Boundary": "boundary"})
    resources: dict[str, Any] = evaluator.body["Resources"]
    return {
        name: evaluator.evaluate(resource["Properties"]["PolicyDocument"]["Statement"])
        for name, resource in resources.items()
        if resource["Type"] == "AWS::IAM::ManagedPolicy"
    }


def load_role_statements(template: str) -> list[Statement]:
    policies = load_policies(template)
    return [statement for name in policies.keys() - {"Boundary"} for statement in policies[name]]


def expand_pattern(pattern: str) -> set[str]:
    """Return all actions that a pattern matches, in lowercase."""
    service = pattern.partition(":")[0]
    actions = (f"{service}:{name}" for name in service_role._load_iam_actions()[service]["Actions"])
    return {action for action in actions if fnmatchcase(action, pattern.lower())}


def test_patterns_add_only_reads_that_were_reviewed() -> None:
    reached = {
        action
        for patterns in UNRESTRICTED_READ_PATTERNS_BY_TYPE.values()
        for pattern in patterns
        for action in expand_pattern(pattern)
    } | {
        action
        for resource_type, patterns in READ_PATTERNS_BY_TYPE.items()
        for pattern in patterns
        for action in expand_pattern(pattern)
        for iam_type in service_role.list_resource_types(action)
        if iam_type.startswith(IAM_TYPE_PREFIXES[resource_type])
    }
    scopes = service_role.build_template_scopes(service_role.load_cluster_templates())
    needed = {permission.action.lower() for permission in service_role.collect_required_permissions(scopes)}
    assert reached - needed - {*map(str.lower, REVIEWED_READS)} == set(), (
        "look up what these actions return, and then either narrow the pattern or add them to REVIEWED_READS"
    )


def test_each_pattern_matches_an_action_and_can_match_only_reads() -> None:
    for patterns in (*READ_PATTERNS_BY_TYPE.values(), *UNRESTRICTED_READ_PATTERNS_BY_TYPE.values()):
        for pattern in patterns:
            assert READ_ACTION_PATTERN.match(pattern)
            assert expand_pattern(pattern), pattern


@for_both_roles
@pytest.mark.parametrize(
    ("resource", "actions"),
    [
        (
            INSTANCE,
            "ec2:GetConsoleOutput ec2:GetConsoleScreenshot ec2:GetPasswordData ec2:GetInstanceUefiData",
        ),
        (INSTANCE, "ec2:GetLaunchTemplateData"),
        (
            "*",
            "ec2:DescribeLaunchTemplateVersions ec2:DescribeSpotInstanceRequests ec2:DescribeVpnConnections",
        ),
        (f"{BUCKET}/etcd/pki/authority", "s3:GetObject s3:GetObjectVersion s3:GetObjectAttributes"),
        (LOG_GROUP, "logs:FilterLogEvents logs:GetLogRecord logs:GetQueryResults logs:DescribeQueries"),
        (f"{LOG_GROUP}:log-stream:1", "logs:GetLogEvents"),
        (LOG_GROUP, "logs:DescribeSubscriptionFilters logs:DescribeAccountPolicies"),
        (FUNCTION, "lambda:GetDurableExecutionJob lambda:ListDurableExecutionsByFunction"),
        (f"arn:aws:ssm:{HERE}:parameter/orders/password", "ssm:GetParameter ssm:GetParameters"),
        (f"arn:aws:secretsmanager:{HERE}:secret:orders/root-AbCdEf", "secretsmanager:GetSecretValue"),
    ],
)
def test_role_reads_no_data_or_secret_even_of_its_own_stacks(
    template: str, resource: str, actions: str
) -> None:
    statements = load_role_statements(template)
    for action in actions.split():
        assert expand_pattern(action), f"IAM does not know {action}"
        assert not is_allowed(statements, action, resource, OWN_TAGS), action


@for_both_roles
def test_role_may_make_reads_that_aws_has_yet_to_add_on_its_own_resources(template: str) -> None:
    statements = load_role_statements(template)
    for action, own, foreign in (
        ("s3:GetBucketNewSetting", BUCKET, "arn:aws:s3:::payroll"),
        ("lambda:GetFunctionNewConfig", FUNCTION, f"arn:aws:lambda:{HERE}:function:payroll"),
        ("logs:GetNewPolicy", LOG_GROUP, f"arn:aws:logs:{HERE}:log-group:/aws/lambda/payroll"),
    ):
        assert is_allowed(statements, action, own)
        assert not is_allowed(statements, action, foreign)
    assert is_allowed(statements, "ec2:DescribeInstanceNewOptions", "*")
    for action in OPTIONAL_READS:
        assert is_allowed(statements, action, BUCKET if action.startswith("s3:") else "*")


def test_role_of_a_prefix_cannot_read_the_user_data_of_other_instances() -> None:
    request = (load_role_statements("prefix-role.yaml"), "ec2:DescribeInstanceAttribute", INSTANCE)
    assert is_allowed(*request, OWN_TAGS)
    assert not is_allowed(*request, {"ec2:InstanceType": "t4g.small"})


@for_both_roles
def test_boundary_names_each_action(template: str) -> None:
    statements = [entry for entry in load_policies(template)["Boundary"] if entry["Effect"] == "Allow"]
    assert not [action for entry in statements for action in ensure_list(entry["Action"]) if "*" in action]
