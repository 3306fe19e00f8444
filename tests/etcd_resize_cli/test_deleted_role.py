"""`etcd-resize role` creates the role again after somebody has deleted it, but not its stack."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, cast

import pytest
import yaml

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.deployment.service_roles import ServiceRole
from etcd_resize_cli.templates import Loader

ARN = "arn:aws:iam::123456789012:role/etcd-resize"


def test_role_is_created_again_if_only_its_stack_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation takes the role for complete. So an update removes it from the stack, and the next one adds it."""
    updates: list[dict[str, Any]] = []

    def look_up(_: object) -> ServiceRole | None:
        exists = updates and "Role" in _template(updates[-1])["Resources"]
        return ServiceRole(ARN, "boundary", service_roles.revision(), "stack") if exists else None

    client = SimpleNamespace(update_stack=lambda **request: updates.append(request))
    stack = Stack(service_roles.STACK, "id", "CREATE_COMPLETE", {"ManagedPolicyArns": "arn"}, {})
    monkeypatch.setattr(service_roles, "look_up", look_up)
    monkeypatch.setattr(service_roles, "_described", lambda _: None)
    monkeypatch.setattr(service_roles, "find", lambda *_: stack)
    monkeypatch.setattr(service_roles, "_wait", lambda *_: None)
    account = cast("Account", SimpleNamespace(client=lambda _: client))
    assert service_roles.create(account, [], lambda _: None).arn == ARN
    first, second = map(_template, updates)
    assert first["Resources"].keys() == {"Boundary"}, "the functions of all clusters need it"
    assert first["Resources"]["Boundary"] == second["Resources"]["Boundary"]
    assert "Outputs" not in first, "they name the role"
    parameters = [{"ParameterKey": "ManagedPolicyArns", "UsePreviousValue": True}]
    assert [update["Parameters"] for update in updates] == [parameters, parameters]


def _template(update: dict[str, Any]) -> Any:
    body = update["TemplateBody"]
    return json.loads(body) if body.startswith("{") else yaml.load(body, Loader)  # noqa: S506 - it is a safe loader
