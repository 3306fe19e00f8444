"""Check that the operators' policies cover every AWS call of the command, and that IAM accepts them."""

from __future__ import annotations

import ast
import fnmatch
import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

import botocore.session
import pytest
from botocore import xform_name

from etcd_resize_cli.cloud.iam import operator_policies
from etcd_resize_cli.cloud.iam.operator_policies import (
    build_prefix_role_policy,
    build_shared_role_policy,
    fits_into_managed_policy,
)
from etcd_resize_cli.cloud.iam.role_prefixes import LIST_PARAMETERS, RoleReach
from etcd_resize_cli.cloud.resource_inventory import CHECKED_RESOURCE_TYPES
from etcd_resize_cli.cloud.session.permissions import (
    ALL_GRANTS,
    GRANTS_BY_POLICY,
    STACK_NAMES,
    get_iam_action,
)
from etcd_resize_cli.subcommands.catalog import SUBCOMMANDS
from playground.host.tools import ROOT
from scripts.pages import permissions
from scripts.service_role import __main__ as service_role
from scripts.service_role.needs import READ_ACTION_PATTERN
from tests.support.stacks.permissions import read_operator_policy
from tests.support.stacks.policy_evaluation import ACCOUNT, Statement, is_allowed

SOURCE_FILES = (
    *ROOT.glob("etcd_resize_cli/**/*.py"),
    *(ROOT / "functions/etcd_resize/aws" / name for name in ("__init__.py", "queries.py")),
)
ACTIONS_WITHOUT_GRANT = {
    "sts:GetCallerIdentity",  # This action needs no permission.
    "iam:ListRoles",  # `role` needs an administrator, and other commands only improve their advice with it.
    "iam:DeleteRole",  # This is no call, but the command's own function delete_role.
    "s3:PutBucketPolicy",  # Without it, a new upload bucket merely does not require TLS.
    # `purge` needs an administrator.
    *(
        "kms:ListAliases",
        "kms:PutKeyPolicy",
        "kms:ScheduleKeyDeletion",
        "s3:DeleteBucket",
        "s3:ListAllMyBuckets",
    ),
    *("s3:GetBucketObjectLockConfiguration", "s3:GetBucketTagging", "s3:GetEncryptionConfiguration"),
    "lambda:ListAliases",  # The command calls KMS's method of the same name.
    "lambda:GetPolicy",  # The command calls IAM's method of the same name.
}
GRANTED_ACTIONS = {action for grant in ALL_GRANTS for action in grant.actions.split()}


def find_called_actions(sources: Iterable[str]) -> set[str]:
    """Return the IAM actions of the boto3 methods that Python code names, as an attribute or in a string."""
    probes = [info.probe.split() for info in CHECKED_RESOURCE_TYPES.values() if info.probe]
    services, names = {probe[0] for probe in probes}, {probe[1] for probe in probes}
    for source in sources:
        services.update(re.findall(r'\bclient\(\s*"([\w-]+)"', source))
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                    names.add(name)
    session = botocore.session.get_session()
    return {
        get_iam_action(service, operation)
        for service in services
        for operation in session.get_service_model(service).operation_names
        if xform_name(operation) in names
    }


def test_every_call_of_the_command_is_in_a_policy() -> None:
    new_call = 'account.client("sns").list_topics()'
    called = find_called_actions([new_call, *(file.read_text(encoding="utf-8") for file in SOURCE_FILES)])
    assert called - GRANTED_ACTIONS - ACTIONS_WITHOUT_GRANT == {"sns:ListTopics"}, (
        "add the other actions to etcd_resize_cli/cloud/session/permissions.py"
    )


def test_page_is_up_to_date() -> None:
    assert permissions.PAGE_FILE.read_text(encoding="utf-8") == permissions.render_page(), (
        "run make permissions"
    )


def test_page_says_what_each_command_needs() -> None:
    introduction = permissions.render_page().partition("\n## ")[0]
    assert [command for command in SUBCOMMANDS if f"`{command}`" not in introduction] == []


@pytest.mark.parametrize("name", GRANTS_BY_POLICY)
@pytest.mark.parametrize("stack", ["etcd", "x" * 52])
def test_policy_fits_into_a_managed_policy_after_it_is_adapted(name: str, stack: str) -> None:
    policy = read_operator_policy(name, stack, "b" * 63)
    assert STACK_NAMES not in json.dumps(policy)
    assert fits_into_managed_policy(policy)


def test_iam_knows_each_action_and_can_restrict_it_to_its_resources() -> None:
    for grant in ALL_GRANTS:
        for action in (action for action in grant.actions.split() if "*" not in action):
            assert service_role._find_iam_action(action) is not None, action
            assert grant.resources == ("*",) or service_role.supports_resource_restriction(action), action


def test_read_only_policy_only_reads_and_invokes_the_health_function() -> None:
    other_actions = {
        action: statement["Resource"]
        for statement in build_shared_role_policy("read-only", "etcd")["Statement"]
        for action in statement["Action"]
        if not READ_ACTION_PATTERN.match(action) and action != "logs:FilterLogEvents"
    }
    assert other_actions == {"lambda:InvokeFunction": ["arn:*:lambda:*:*:function:etcd*-etcd-health"]}


def list_permissions(policy: Mapping[str, Any]) -> set[tuple[str, ...]]:
    """Return each effect, action, resource and condition of a policy, unless IAM never checks that combination."""
    return {
        (statement["Effect"], action, resource, json.dumps(statement.get("Condition")))
        for statement in policy["Statement"]
        for pattern in statement["Action"]
        for action in list_matching_actions(pattern)
        for resource in statement["Resource"]
        if resource == "*" or resource.split(":")[2] in list_services_of_resources(action)
    }


def list_matching_actions(pattern: str) -> list[str]:
    """Return all actions of IAM that a pattern matches, in lowercase."""
    service, _, name = pattern.lower().partition(":")
    actions = fnmatch.filter(service_role._load_iam_actions()[service]["Actions"], name)
    assert actions, pattern
    return [f"{service}:{action}" for action in actions]


def list_services_of_resources(action: str) -> set[str]:
    """Return the action's own service, and those of all resources on which IAM checks it."""
    service = action.partition(":")[0]
    types = {name.lower() for name in service_role.list_resource_types(action)}
    return {service} | {
        arn.split(":")[2]
        for name, resource in service_role._load_iam_actions()[service]["Resources"].items()
        if name.lower() in types
        for arn in resource["ARNFormats"]
    }


@pytest.mark.parametrize(
    "build_policy",
    [
        partial(build_shared_role_policy, "on-call", "etcd"),
        partial(
            build_prefix_role_policy,
            "on-call",
            RoleReach("orders", "123456789012", dict.fromkeys(LIST_PARAMETERS, ("first", "second"))),
        ),
    ],
    ids=["shared", "prefix"],
)
def test_compacting_the_on_call_policy_does_not_change_what_it_allows(
    build_policy: Callable[[], dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    compacted = build_policy()
    monkeypatch.setattr(operator_policies, "_combine_statements_across_services", list)
    monkeypatch.setattr(operator_policies, "ABBREVIATIONS", {})
    original = build_policy()
    assert len(compacted["Statement"]) < len(original["Statement"])
    assert list_permissions(compacted) == list_permissions(original)


SAM_STACK = f"arn:aws:cloudformation:eu-west-1:{ACCOUNT}:stack/aws-sam-cli-managed-default/1"
SAM_BUCKET = "arn:aws:s3:::aws-sam-cli-managed-default-samclisourcebucket-a1b2c3d4e5f6"


def build_statements(policy: str, prefix: str = "etcd") -> list[Statement]:
    """Return the statements of an operator's policy. An empty prefix stands for the whole-account role."""
    if not prefix:
        return list(build_shared_role_policy(policy, "etcd")["Statement"])
    return list(build_prefix_role_policy(policy, RoleReach(prefix, ACCOUNT))["Statement"])


@pytest.mark.parametrize("policy", ["deploy", "on-call"])
@pytest.mark.parametrize("prefix", ["", "etcd"])
def test_sam_can_verify_its_stack_and_upload_to_its_bucket(policy: str, prefix: str) -> None:
    statements = build_statements(policy, prefix)

    for action in ("DescribeStacks", "GetTemplate", "DescribeStackResource"):
        assert is_allowed(statements, f"cloudformation:{action}", SAM_STACK)
    for action in ("s3:GetObject", "s3:PutObject"):
        assert is_allowed(statements, action, f"{SAM_BUCKET}/etcd-dev/0a1b.template")


@pytest.mark.parametrize("policy", ["deploy", "on-call"])
def test_default_prefix_can_change_neither_sams_stack_nor_the_files_of_other_stacks(policy: str) -> None:
    statements = build_statements(policy)

    for action in ("CreateChangeSet", "UpdateStack", "DeleteStack"):
        assert not is_allowed(statements, f"cloudformation:{action}", SAM_STACK)
    for action in ("s3:GetObject", "s3:PutObject"):
        assert not is_allowed(statements, action, f"{SAM_BUCKET}/billing/etcd/0a1b")


@pytest.mark.ci
@pytest.mark.parametrize("policy", GRANTS_BY_POLICY)
def test_default_prefix_gets_only_its_folders_in_sams_bucket(policy: str) -> None:
    statements = build_statements(policy)

    def list_allowed(service: str, resource: str) -> set[str]:
        actions = list_matching_actions(f"{service}:*")
        return {action for action in actions if is_allowed(statements, action, resource)}

    assert list_allowed("s3", f"{SAM_BUCKET}/etcd/0a1b") == (
        {"s3:getobject"} if policy == "read-only" else {"s3:getobject", "s3:putobject"}
    )
    for path in ("", "/0a1b", "/etcd0a1b", "/billing/0a1b", "/billing/etcd/0a1b", "/my-etcd/0a1b"):
        assert list_allowed("s3", SAM_BUCKET + path) == set(), path
    for action in list_allowed("cloudformation", SAM_STACK):
        assert action.startswith(("cloudformation:describe", "cloudformation:get", "cloudformation:list"))

    assert is_allowed(statements, "s3:ListBucket", SAM_BUCKET, {"s3:prefix": "etcd/0a1b"})
    assert not is_allowed(statements, "s3:ListBucket", SAM_BUCKET, {"s3:prefix": "billing/"})


@pytest.mark.parametrize("policy", GRANTS_BY_POLICY)
def test_other_prefix_gets_nothing_of_sam(policy: str) -> None:
    assert "aws-sam-cli-managed" not in json.dumps(build_statements(policy, "orders"))


def test_on_call_policy_of_the_default_prefix_fits_with_two_entries_in_each_list() -> None:
    named = dict.fromkeys(LIST_PARAMETERS, ("first-entry", "second-one"))
    assert fits_into_managed_policy(build_prefix_role_policy("on-call", RoleReach("etcd", ACCOUNT, named)))
