"""Test which role ``etcd-resize role`` creates or updates, and follow the commands that its refusals print."""

from __future__ import annotations

import json

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.deployment.roles import role_stacks
from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.iam import IAM_ARN


@pytest.fixture
def deployed(account: FakeAccount, monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, list[str]]]:
    """Return the prefix and the parameters of each role that the command deploys. The fake runs no template."""
    calls: list[tuple[str, list[str]]] = []

    def deploy(_account: object, words: list[str], _echo: object, _tags: object, prefix: str) -> object:
        calls.append((prefix, words))
        add_role(account, prefix)
        return roles.find_service_role(account.connect(), prefix)

    monkeypatch.setattr(role_stacks, "create_or_update_role", deploy)
    monkeypatch.setattr(preflight, "collect_preflight_warnings", lambda *_: [])
    monkeypatch.setattr(uploads, "ensure_upload_bucket", lambda *_: "uploads")
    return calls


def add_role(account: FakeAccount, prefix: str) -> None:
    name = roles.format_role_name(prefix)
    account.iam.add_service_role(name, revision="1", boundary="arn", stack="arn", prefix=prefix)


def add_stack(account: FakeAccount, name: str, prefix: str | None = None) -> None:
    """Add a stack that has the role with this prefix, or no role if the prefix is None."""
    details = {} if prefix is None else {"RoleARN": f"{IAM_ARN}:role/{roles.format_role_name(prefix)}"}
    account.cloudformation.add_stack(name, parameters={"RolePrefix": prefix or ""}, details=details)


@pytest.mark.parametrize(
    ("existing_roles", "stacks", "options", "expected"),
    [
        ([], {}, "", "etcd"),
        ([], {}, "--stack etcd-staging", "etcd"),
        ([], {"etcd-resize-role-old": None, "billing": None}, "", "etcd"),
        ([], {"etcd-backup": None}, "--whole-account", ""),
        ([], {"etcd": "etcd", "etcd-backup": None}, "", "etcd"),
        ([""], {}, "", ""),
        ([""], {}, "--stack Payments", ""),
        (["", "etcd"], {"etcd": ""}, "", ""),
        (["etcd"], {"etcd-backup": None}, "", "etcd"),
        (["etcd"], {"etcd": None}, "", "etcd"),
        (["etcd-prod"], {}, "--stack etcd-prod-2", "etcd-prod"),
    ],
)
def test_role_is_selected_by_the_stack_and_the_existing_roles(
    account: FakeAccount,
    deployed: list[tuple[str, list[str]]],
    existing_roles: list[str],
    stacks: dict[str, str | None],
    options: str,
    expected: str,
) -> None:
    for prefix in existing_roles:
        add_role(account, prefix)
    for name, stack_prefix in stacks.items():
        add_stack(account, name, stack_prefix)

    account.run(f"etcd-resize role {options}").check_exit_status()

    assert deployed == [(expected, [])]


@pytest.mark.parametrize(
    ("existing_roles", "stacks", "options", "expected"),
    [
        ([], {}, "--stack prod", "prod"),
        (["etcd"], {}, "--stack prod", "prod"),
        ([], {}, "--stack Prod", ""),
        ([], {}, "--stack etcd-resize-role-x", ""),
        (["orders"], {}, "--stack order", ""),
        ([], {"etcd": None}, "", ""),
        (["etcd"], {"etcd": ""}, "", ""),
        ([], {"etcd-backup": None}, "", "my-etcd"),
        ([], {"etcd-backup": None, "my-etcd-tools": None}, "", "our-etcd"),
        ([], {"etcd-backup": None}, "--prefix etcd", "my-etcd"),
        ([], {"etcd-backup": None}, "--stack etcd-test", "etcd-test"),
        (["etcd-prod"], {}, "", "my-etcd"),
    ],
)
def test_refusal_creates_nothing_and_prints_a_command_that_works(
    account: FakeAccount,
    deployed: list[tuple[str, list[str]]],
    existing_roles: list[str],
    stacks: dict[str, str | None],
    options: str,
    expected: str,
) -> None:
    for prefix in existing_roles:
        add_role(account, prefix)
    for name, stack_prefix in stacks.items():
        add_stack(account, name, stack_prefix)

    refusal = account.run(f"etcd-resize role {options} UploadBucket=mine").error
    assert not deployed
    assert ("other workloads' secrets" in refusal) == (not expected)

    account.run(refusal[refusal.rindex("etcd-resize ") :]).check_exit_status()
    assert deployed == [(expected, ["UploadBucket=mine"])]


def test_template_needs_an_explicit_role(account: FakeAccount) -> None:
    assert "needs --prefix or --whole-account" in account.run("etcd-resize role --template").error
    assert "RoleName: etcd-resize " in account.run("etcd-resize role --template --whole-account").stdout
    assert "AllowedValues: ['etcd']" in account.run("etcd-resize role --template --prefix etcd").stdout


@pytest.mark.parametrize(("existing_roles", "expected"), [([], "etcd"), (["etcd"], "etcd"), ([""], "")])
def test_policy_passes_the_selected_role(
    account: FakeAccount, existing_roles: list[str], expected: str
) -> None:
    for prefix in existing_roles:
        add_role(account, prefix)

    statements = json.loads(account.run("etcd-resize role --policy deploy").stdout)["Statement"]

    (passed,) = (statement["Resource"] for statement in statements if "iam:PassRole" in statement["Action"])
    assert passed == [f"arn:*:iam::*:role/{roles.format_role_name(expected)}"]


@pytest.mark.parametrize(("prefix", "option"), [("", " --whole-account"), ("etcd", "")])
def test_advice_for_a_deleted_role_creates_the_same_role(prefix: str, option: str) -> None:
    arn = f"{IAM_ARN}:role/{roles.format_role_name(prefix)}"
    assert (
        look_up_remedy(f"Role {arn} is invalid or cannot be assumed").command == f"etcd-resize role{option}"
    )
