"""Test that `etcd-resize role` recreates a role that was deleted outside of its stack."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, cast

import pytest
import yaml

from etcd_resize_cli.cloud import roles
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.roles import ServiceRole
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import role_stacks
from etcd_resize_cli.templates import TemplateLoader

ROLE_ARN = "arn:aws:iam::123456789012:role/etcd-resize"


def test_role_is_recreated_if_only_its_stack_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation assumes that the role still exists, so one update removes it and a second one adds it again."""
    updates: list[dict[str, Any]] = []

    def look_up(*_: object) -> ServiceRole | None:
        exists = updates and "Role" in _parse_template_body(updates[-1])["Resources"]
        return (
            ServiceRole(ROLE_ARN, "boundary", role_stacks.get_bundled_role_revision(), "stack")
            if exists
            else None
        )

    client = SimpleNamespace(update_stack=lambda **request: updates.append(request))
    stack = Stack(roles.ROLE_STACK_NAME, "id", "CREATE_COMPLETE", {"ManagedPolicyArns": "arn"}, {})
    monkeypatch.setattr(role_stacks, "find_service_role", look_up)
    monkeypatch.setattr(role_stacks, "describe_role", lambda *_: None)
    monkeypatch.setattr(role_stacks, "find_stack", lambda *_: stack)
    monkeypatch.setattr(
        role_stacks, "StackWatcher", lambda *_: SimpleNamespace(wait_for_completion=lambda: "UPDATE_COMPLETE")
    )
    account = cast("Account", SimpleNamespace(client=lambda _: client))
    assert role_stacks.create_or_update_role(account, [], lambda _: None).arn == ROLE_ARN
    first, second = map(_parse_template_body, updates)
    assert first["Resources"].keys() == {"Boundary"}, "the functions of all clusters need it"
    assert first["Resources"]["Boundary"] == second["Resources"]["Boundary"]
    assert "Outputs" not in first, "they name the role"
    parameters = [{"ParameterKey": "ManagedPolicyArns", "UsePreviousValue": True}]
    assert [update["Parameters"] for update in updates] == [parameters, parameters]


def _parse_template_body(update: dict[str, Any]) -> Any:
    body = update["TemplateBody"]
    return json.loads(body) if body.startswith("{") else yaml.load(body, TemplateLoader)  # noqa: S506 - it is a safe loader
