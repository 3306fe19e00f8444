"""Test which service role a stack gets, and the warning that is printed if it gets none."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
import yaml
from rich.console import Console

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.roles import ServiceRole, get_bundled_role_revision
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.roles import role_stacks, service_roles
from etcd_resize_cli.deployment.roles.service_roles import (
    RoleChoice,
    choose_service_role,
    format_no_role_warning,
)
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.templates import TemplateLoader
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error

BOUNDARY_ARN = "arn:aws:iam::000000000000:policy/etcd-resize-functions"
ROLE = ServiceRole(
    "arn:aws:iam::000000000000:role/etcd-resize",
    BOUNDARY_ARN,
    get_bundled_role_revision(),
    "arn:aws:cloudformation:eu-west-1:000000000000:stack/etcd-resize-role/1",
)
CUSTOM_ROLE_ARN = "arn:aws:iam::000000000000:role/deployer"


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
    assert f"'{roles.get_bundled_role_revision()}'" in release_files.read_template_text("role.yaml")


DENIED_LOOKUP = build_error("AccessDenied", "not authorized: iam:GetRole", 403)


def _add_role(account: FakeAccount, revision: int = ROLE.revision) -> None:
    account.iam.add_service_role(boundary=ROLE.boundary, revision=str(revision), stack=ROLE.stack_id)


def _set_up_changer(account: FakeAccount, stack: Stack | None, role: str = "") -> StackChanger:
    """Make this the only stack, and return a changer for it, whose credentials expire in ten minutes."""
    account.credentials._expiry_time = datetime.fromtimestamp(account.clock.now + 600, UTC)
    account.cloudformation.stacks.clear()
    if stack:
        account.cloudformation.add_stack(parameters={**stack.parameters}, details={**stack.options})
    return StackChanger(account.connect(), "etcd", Console(file=io.StringIO(), soft_wrap=True), role)


def test_deploy_gives_an_existing_stack_the_boundary_first(account: FakeAccount) -> None:
    _add_role(account)
    changer = _set_up_changer(account, _build_stack())
    ready, parameters = service_roles.choose_service_role_and_prepare_stack(
        changer, {"HealAfterMinutes": "10"}
    )
    assert (ready.role, parameters) == (ROLE.arn, {"HealAfterMinutes": "10"})
    (update,) = account.list_requests("create_change_set")
    assert "RoleARN" not in update
    assert update["Parameters"] == [{"ParameterKey": "PermissionsBoundary", "ParameterValue": BOUNDARY_ARN}]


LAST_ROLE_REVISION_WITHOUT_TOPIC = 36
EMAIL = {"AlarmEmail": "on-call@example.com"}


@pytest.mark.parametrize(
    "stack", [None, _build_stack(), _build_stack("", BOUNDARY_ARN), _build_stack(ROLE.arn, BOUNDARY_ARN)]
)
def test_alarm_email_is_refused_in_advance_under_a_role_that_cannot_create_the_topic(
    account: FakeAccount, stack: Stack | None
) -> None:
    _add_role(account, LAST_ROLE_REVISION_WITHOUT_TOPIC)
    with pytest.raises(CommandError, match=r"older than this release.*: run etcd-resize role") as refusal:
        service_roles.choose_service_role_and_prepare_stack(_set_up_changer(account, stack), EMAIL)
    assert refusal.value.command == "etcd-resize role"
    assert account.list_requests("create_change_set") == []

    _add_role(account, roles.get_bundled_role_revision())
    ready, _ = service_roles.choose_service_role_and_prepare_stack(_set_up_changer(account, stack), EMAIL)
    assert ready.role in {"", ROLE.arn}


def test_resize_leaves_a_stack_without_a_role_as_it_is(account: FakeAccount) -> None:
    _add_role(account)
    changer = _set_up_changer(account, _build_stack())
    ready, _ = service_roles.choose_service_role_and_prepare_stack(changer)
    assert ready.role == ""
    assert account.list_requests("create_change_set") == []
    message = changer.console.file.getvalue()
    assert "The next etcd-resize deploy gives it the role" in message
    assert "They expire in 10 minutes" in message


def test_older_role_is_updated_first(account: FakeAccount) -> None:
    _add_role(account, revision=0)
    for stack in (None, _build_stack(ROLE.arn, BOUNDARY_ARN)):
        with pytest.raises(CommandError, match="run etcd-resize role"):
            service_roles.choose_service_role_and_prepare_stack(_set_up_changer(account, stack), {})
    assert (
        service_roles.choose_service_role_and_prepare_stack(
            _set_up_changer(account, _build_stack(CUSTOM_ROLE_ARN)), {}
        )[0].role
        == ""
    )


def test_denied_role_lookup_is_not_reported_as_missing_role(account: FakeAccount) -> None:
    account.responses["get_role"] = DENIED_LOOKUP
    changer = _set_up_changer(account, None)
    assert service_roles.choose_service_role_and_prepare_stack(changer, {})[0].role == ""
    assert "Not authorized: iam:GetRole" in changer.console.file.getvalue()
    assert (
        service_roles.choose_service_role_and_prepare_stack(
            _set_up_changer(account, None, CUSTOM_ROLE_ARN), {}
        )[0].role
        == CUSTOM_ROLE_ARN
    )
    changer_with_role = _set_up_changer(account, _build_stack(CUSTOM_ROLE_ARN))
    assert service_roles.choose_service_role_and_prepare_stack(changer_with_role, {})[0].role == ""
    assert changer_with_role.console.file.getvalue() == "", "the stack has a role"


def test_deletion_does_not_report_an_unreadable_role_as_absent(account: FakeAccount) -> None:
    account.responses["get_role"], console = DENIED_LOOKUP, Mock()
    assert (
        service_roles.choose_role_argument_for_stack_deletion(account.connect(), _build_stack(), console)
        == {}
    )
    assert "Not authorized: iam:GetRole" in console.print.call_args.args[0]


# Test that `etcd-resize role` recreates a role that was deleted outside of its stack.


ROLE_ARN = "arn:aws:iam::000000000000:role/etcd-resize"


def test_role_is_recreated_if_only_its_stack_is_left(account: FakeAccount) -> None:
    """CloudFormation assumes that the role still exists, so one update removes it and a second one adds it again."""

    def create_role_if_declared(operation: str, request: Document) -> None:
        if operation == "update_stack" and "Role" in _parse_template_body(request)["Resources"]:
            _add_role(account, roles.get_bundled_role_revision())

    account.cloudformation.add_stack(roles.ROLE_STACK_NAME, parameters={"ManagedPolicyArns": "arn"})
    account.before_call = create_role_if_declared
    assert role_stacks.create_or_update_role(account.connect(), [], lambda _: None).arn == ROLE_ARN
    updates = account.list_requests("update_stack")
    first, second = map(_parse_template_body, updates)
    assert first["Resources"].keys() == {"Boundary"}, "the functions of all clusters need it"
    assert first["Resources"]["Boundary"] == second["Resources"]["Boundary"]
    assert "Outputs" not in first, "they name the role"
    parameters = [{"ParameterKey": "ManagedPolicyArns", "UsePreviousValue": True}]
    assert [update["Parameters"] for update in updates] == [parameters, parameters]


def _parse_template_body(update: dict[str, Any]) -> Any:
    body = update["TemplateBody"]
    return json.loads(body) if body.startswith("{") else yaml.load(body, TemplateLoader)  # noqa: S506 - it is a safe loader
