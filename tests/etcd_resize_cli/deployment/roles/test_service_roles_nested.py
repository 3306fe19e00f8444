"""Test that a nested stack gets no service role unless the user names one, and that its role is not deleted."""

from __future__ import annotations

import pytest

from etcd_resize_cli.cloud.iam.roles import get_bundled_role_revision
from tests.support.account import stack_kinds
from tests.support.account.fake_account import FakeAccount

BOUNDARY = "arn:aws:iam::000000000000:policy/etcd-resize-functions"
ROLE_ARN = "arn:aws:iam::000000000000:role/etcd-resize"
LINES = [
    "deploy --yes StabilizationSeconds=7",
    "deploy --dry-run",
    "resize 2 --yes",
    "replace --all --yes",
    "upgrade 3.5.37 --yes",
    "delete --yes",
    "samconfig",
    "terraform",
    "vpc",
]


def add_default_role(account: FakeAccount) -> None:
    role_stack = account.cloudformation.add_stack("etcd-resize-role", template={"Resources": {}})
    account.iam.add_service_role(
        revision=str(get_bundled_role_revision()), boundary=BOUNDARY, stack=role_stack.id
    )


def list_passed_roles(account: FakeAccount) -> list[str]:
    return [request["RoleARN"] for _, request in account.calls if "RoleARN" in request]


@pytest.mark.parametrize(("has_role", "boundary"), [(False, ""), (True, ""), (True, BOUNDARY)])
@pytest.mark.parametrize("line", LINES)
def test_role_is_neither_given_nor_advised(line: str, boundary: str, *, has_role: bool) -> None:
    cluster = stack_kinds.create_nested_stack()
    cluster.stack.parameters["PermissionsBoundary"] = boundary
    if has_role:
        add_default_role(cluster.account)

    terminal = cluster.account.run(f"etcd-resize {line}")

    assert terminal.exit_status == 0, terminal.output
    assert list_passed_roles(cluster.account) == []
    assert BOUNDARY not in str(cluster.account.list_requests("create_change_set"))
    for advice in ("etcd-resize role", "gives it the role", ROLE_ARN, *([] if boundary else [BOUNDARY])):
        assert advice not in terminal.output


def test_role_that_the_user_names_is_used() -> None:
    cluster = stack_kinds.create_nested_stack()
    cluster.stack.parameters["PermissionsBoundary"] = BOUNDARY
    add_default_role(cluster.account)

    assert cluster.account.run("etcd-resize resize 2 --yes --role-arn etcd-resize").exit_status == 0
    assert list_passed_roles(cluster.account) == [ROLE_ARN]


def test_named_role_without_its_boundary_is_not_promised_for_the_next_deploy() -> None:
    cluster = stack_kinds.create_nested_stack()
    add_default_role(cluster.account)

    output = cluster.account.run("etcd-resize resize 2 --yes --role-arn etcd-resize").output

    assert f"requires PermissionsBoundary={BOUNDARY}" in " ".join(output.split())
    assert list_passed_roles(cluster.account) == []


def test_stack_keeps_the_role_that_it_has() -> None:
    cluster = stack_kinds.create_nested_stack()
    cluster.stack.details["RoleARN"] = ROLE_ARN
    add_default_role(cluster.account)

    assert ROLE_ARN in cluster.account.run("etcd-resize samconfig").stdout
    assert "no service role" not in cluster.account.run("etcd-resize resize 2 --yes").output


@pytest.mark.parametrize(
    ("parent_has_role", "listed"),
    [(False, f"{stack_kinds.NESTED_NAME} in eu-west-1 (nested in etcd)"), (True, "etcd in eu-west-1")],
)
def test_role_of_a_nested_stack_is_not_deleted(
    account: FakeAccount, listed: str, *, parent_has_role: bool
) -> None:
    add_default_role(account)
    parent = stack_kinds.add_parent_stack(account)
    nested = account.cloudformation.stacks[parent.resources["Etcd"].physical_id]
    for stack in (parent, nested) if parent_has_role else (nested,):
        stack.details["RoleARN"] = ROLE_ARN

    error = account.run("etcd-resize role --delete").error

    assert error.rstrip().endswith(f"delete them first: {listed}")
    assert account.list_requests("delete_stack") == []


def test_boundary_of_a_stack_without_the_role_is_not_deleted(account: FakeAccount) -> None:
    add_default_role(account)
    parent = stack_kinds.add_parent_stack(account)
    nested = account.cloudformation.stacks[parent.resources["Etcd"].physical_id]
    nested.parameters["PermissionsBoundary"] = BOUNDARY

    assert stack_kinds.NESTED_NAME in account.run("etcd-resize role --delete").error

    nested.parameters["PermissionsBoundary"] = f"{BOUNDARY}-of-the-company"
    assert account.run("etcd-resize role --delete").exit_status == 0
