"""Check that the operators' policies cover every AWS call of the command, and that IAM accepts them."""

from __future__ import annotations

import ast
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

SOURCE_FILES = (
    *ROOT.glob("etcd_resize_cli/**/*.py"),
    *(ROOT / "functions/etcd_resize/aws" / name for name in ("__init__.py", "queries.py")),
)
ACTIONS_WITHOUT_GRANT = {
    "sts:GetCallerIdentity",  # This action needs no permission.
    "iam:ListRoles",  # `role` needs an administrator, and other commands only improve their advice with it.
    "iam:DeleteRole",  # This is no call, but the command's own function delete_role.
    "s3:PutBucketPolicy",  # Without it, a new upload bucket merely does not require TLS.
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
        for action in statement["Action"]
        for resource in statement["Resource"]
        if resource == "*" or resource.split(":")[2] in list_services_of_resources(action)
    }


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
    original = build_policy()
    assert len(compacted["Statement"]) < len(original["Statement"])
    assert list_permissions(compacted) == list_permissions(original)
