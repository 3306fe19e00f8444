"""Test which service role a stack gets, and the warning that is printed if it gets none."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import yaml
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud import roles
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.roles import ServiceRole
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import role_stacks, service_roles
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.service_roles import RoleChoice, choose_service_role, format_no_role_warning
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.templates import TemplateLoader

BOUNDARY_ARN = "arn:aws:iam::123456789012:policy/etcd-resize-functions"
ROLE = ServiceRole(
    "arn:aws:iam::123456789012:role/etcd-resize",
    BOUNDARY_ARN,
    service_roles.get_minimum_role_revision(),
    "arn:aws:cloudformation:eu-west-1:123456789012:stack/etcd-resize-role/1",
)
CUSTOM_ROLE_ARN = "arn:aws:iam::123456789012:role/deployer"


def _build_stack(role: str = "", boundary: str = "") -> Stack:
    options = {"RoleARN": role} if role else {}
    return Stack("etcd", "arn", "UPDATE_COMPLETE", {"PermissionsBoundary": boundary}, {}, options)


def test_new_stack_gets_the_role_and_its_boundary() -> None:
    assert choose_service_role(ROLE, "", None, {}) == RoleChoice(
        ROLE.arn, {"PermissionsBoundary": BOUNDARY_ARN}
    )
    assert choose_service_role(ROLE, "etcd-resize", None, {}).role == ROLE.arn


@pytest.mark.parametrize(
    "stack", [None, _build_stack(), _build_stack(ROLE.arn, BOUNDARY_ARN), _build_stack("arn:another")]
)
def test_explicit_role_takes_precedence(stack: Stack | None) -> None:
    assert (
        choose_service_role(ROLE, CUSTOM_ROLE_ARN, stack, {})
        == choose_service_role(None, CUSTOM_ROLE_ARN, stack, {})
        == RoleChoice(CUSTOM_ROLE_ARN)
    )


def test_stack_keeps_its_role() -> None:
    assert (
        choose_service_role(ROLE, "", _build_stack(CUSTOM_ROLE_ARN), {})
        == choose_service_role(None, "", _build_stack(CUSTOM_ROLE_ARN), {})
        == RoleChoice()
    )


def test_existing_stack_needs_the_boundary_before_the_role() -> None:
    """The service role can only change function roles that have the boundary, and cannot remove it in a rollback."""
    first = choose_service_role(ROLE, "", _build_stack(), {})
    assert (first.role, first.parameters) == ("", {"PermissionsBoundary": BOUNDARY_ARN})
    assert choose_service_role(ROLE, "", _build_stack(boundary=BOUNDARY_ARN), {}) == RoleChoice(ROLE.arn)


def test_role_is_not_used_with_another_boundary() -> None:
    for role in (
        choose_service_role(ROLE, "", _build_stack(boundary="arn:other"), {}),
        choose_service_role(ROLE, "", None, {"PermissionsBoundary": "x"}),
    ):
        assert not role.role
        assert f"only for stacks with PermissionsBoundary={BOUNDARY_ARN}" in role.remark


def test_warning_without_a_role_says_when_the_credentials_expire() -> None:
    remark = choose_service_role(None, "", None, {}).remark
    assert "run etcd-resize role" in remark
    assert (
        "They expire in 14 minutes. A change that takes longer fails, and so does its rollback."
        in format_no_role_warning(899, remark)
    )
    assert "They expire" not in format_no_role_warning(None, remark), "an access key does not expire"


def test_revision_matches_the_role_template() -> None:
    assert f"'{role_stacks.get_bundled_role_revision()}'" in release_files.read_template_text("role.yaml")


class FakeServiceRoleAccount:
    """A fake account with the given service role. If ``denied`` is set, looking up the role fails."""

    def __init__(self, role: ServiceRole | None, *, denied: bool = False) -> None:
        self.role, self.denied = role, denied

    def look_up(self, *_: object) -> ServiceRole | None:
        if self.denied:
            raise ClientError(
                {"Error": {"Code": "AccessDenied", "Message": "not authorized: iam:GetRole"}}, "GetRole"
            )
        return self.role

    def get_seconds_until_credentials_expire(self) -> float:
        return 600.0


@dataclass(frozen=True)
class FakeChanger(StackChanger):
    """A fake that records its messages and stack updates in ``calls``."""

    calls: list[object] = field(default_factory=list)

    def echo(self, text: str) -> None:
        self.calls.append(text)

    def update(self, stack: Stack, changes: Mapping[str, str], assignments: Sequence[str] = ()) -> Stack:
        self.calls.append((self.role, dict(changes)))
        updated = replace(stack, parameters={**stack.parameters, **changes})
        current_stack[0] = updated
        return updated


current_stack: list[Stack | None] = [None]
"""A mutable cell with the stack that the fake CloudFormation currently returns."""


def _set_up_changer(
    monkeypatch: pytest.MonkeyPatch, account: FakeServiceRoleAccount, stack: Stack | None, role: str = ""
) -> FakeChanger:
    current_stack[0] = stack
    monkeypatch.setattr(service_roles, "find_role_for_stack", account.look_up)
    monkeypatch.setattr(service_roles, "find_stack", lambda *_: current_stack[0])
    monkeypatch.setattr(service_roles, "find_deleted_failed_stack", lambda *_: None)
    return FakeChanger(cast("Account", account), "etcd", Console(), role)


def test_deploy_gives_an_existing_stack_the_boundary_first(monkeypatch: pytest.MonkeyPatch) -> None:
    changer = _set_up_changer(monkeypatch, FakeServiceRoleAccount(ROLE), _build_stack())
    ready, parameters = service_roles.choose_service_role_and_prepare_stack(
        changer, {"HealAfterMinutes": "10"}
    )
    assert (ready.role, parameters) == (ROLE.arn, {"HealAfterMinutes": "10"})
    assert changer.calls[1:] == [("", {"PermissionsBoundary": BOUNDARY_ARN})]


def test_resize_leaves_a_stack_without_a_role_as_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    changer = _set_up_changer(monkeypatch, FakeServiceRoleAccount(ROLE), _build_stack())
    ready, _ = service_roles.choose_service_role_and_prepare_stack(changer)
    assert ready.role == ""
    (message,) = changer.calls
    assert "The next etcd-resize deploy gives it the role" in str(message)
    assert "They expire in 10 minutes" in str(message)


def test_older_role_is_updated_first(monkeypatch: pytest.MonkeyPatch) -> None:
    old = replace(ROLE, revision=0)
    for stack in (None, _build_stack(ROLE.arn, BOUNDARY_ARN)):
        with pytest.raises(CommandError, match="run etcd-resize role"):
            service_roles.choose_service_role_and_prepare_stack(
                _set_up_changer(monkeypatch, FakeServiceRoleAccount(old), stack), {}
            )
    assert (
        service_roles.choose_service_role_and_prepare_stack(
            _set_up_changer(monkeypatch, FakeServiceRoleAccount(old), _build_stack(CUSTOM_ROLE_ARN)), {}
        )[0].role
        == ""
    )


def test_denied_role_lookup_is_not_reported_as_missing_role(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    account = FakeServiceRoleAccount(ROLE, denied=True)
    changer = _set_up_changer(monkeypatch, account, None)
    assert service_roles.choose_service_role_and_prepare_stack(changer, {})[0].role == ""
    assert "Not authorized: iam:GetRole" in str(changer.calls)
    assert (
        service_roles.choose_service_role_and_prepare_stack(
            _set_up_changer(monkeypatch, account, None, CUSTOM_ROLE_ARN), {}
        )[0].role
        == CUSTOM_ROLE_ARN
    )
    changer_with_role = _set_up_changer(monkeypatch, account, _build_stack(CUSTOM_ROLE_ARN))
    assert service_roles.choose_service_role_and_prepare_stack(changer_with_role, {})[0].role == ""
    assert changer_with_role.calls == [], "the stack has a role"


def test_deletion_does_not_report_an_unreadable_role_as_absent(monkeypatch: pytest.MonkeyPatch) -> None:
    account, console = FakeServiceRoleAccount(None, denied=True), Mock()
    monkeypatch.setattr(service_roles, "find_service_role", account.look_up)
    assert service_roles.choose_role_argument_for_stack_deletion(account, Mock(options={}), console) == {}
    assert "Not authorized: iam:GetRole" in console.print.call_args.args[0]


# Test that `etcd-resize role` recreates a role that was deleted outside of its stack.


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
