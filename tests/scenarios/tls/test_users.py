"""Test which calls the maintenance function sends to etcd in order to add a user or change its prefixes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.maintenance.maintenance_operations import AddUser, AddUserWithPrefixes, ChangeUser
from etcd_resize.planning.access.users import AuthCall, PrefixAccess, plan_add_user
from tests.support.fakes.stacks.stack import FakeStack

NARROWING = ChangeUser("orders", ["/a/"], ["/c/"], confirmed_losses=["/b/"])


@pytest.fixture
def auth_changes(monkeypatch: pytest.MonkeyPatch) -> list[AuthCall]:
    """Replace etcd's Auth service with one that has two users, and return the changes that it receives."""
    accesses = {"billing": PrefixAccess(("/billing/",)), "orders": PrefixAccess(("/a/", "/b/"), ("/c/",))}
    received: list[AuthCall] = []

    def respond(method: str, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        if method == "UserGet":
            return {"roles": [fields["name"]]}
        if method == "RoleGet":
            calls, _ = plan_add_user(fields["role"], accesses[fields["role"]], "secret", [], [], [])
            return {"perm": [call["perm"] for _, call in calls if "perm" in call]}
        return {"users": [*accesses], "roles": [*accesses]}

    def call_auth_service(_: ProxyGateway, *calls: AuthCall, changes: bool = True) -> list[Mapping[str, Any]]:
        if changes:
            received.extend(calls)
        return [respond(*call) for call in calls]

    monkeypatch.setattr(ProxyGateway, "auth", call_auth_service)
    return received


def send_request(operation: AddUser | AddUserWithPrefixes | ChangeUser) -> Mapping[str, Any]:
    world = FakeStack()
    world.create_cluster(1)
    return run_maintenance_action(world.stack(), operation.build_event(), world.budget)


@pytest.mark.parametrize(
    ("operation", "role", "permissions"),
    [
        (AddUser("reports", "secret", root="yes"), "root", []),
        (AddUser("reports", "secret", "/reports/"), "reports", ["READWRITE"]),
        (AddUserWithPrefixes("reports", "secret", read_prefixes=["/reports/"]), "reports", ["READ"]),
    ],
)
def test_user_gets_only_the_requested_permissions(
    operation: AddUser | AddUserWithPrefixes, role: str, permissions: list[str], auth_changes: list[AuthCall]
) -> None:
    send_request(operation)

    assert [fields["role"] for name, fields in auth_changes if name == "UserGrantRole"] == [role]
    assert [fields["perm"]["permType"] for _, fields in auth_changes if "perm" in fields] == permissions


@pytest.mark.parametrize(
    "operation",
    [
        AddUser("reports", "", root="yes"),
        AddUserWithPrefixes("reports", "", ["/reports/"]),
        AddUser("reports", "secret"),
        AddUserWithPrefixes("reports", "secret"),
    ],
)
def test_user_without_a_password_or_a_prefix_is_not_added(
    operation: AddUser | AddUserWithPrefixes, auth_changes: list[AuthCall]
) -> None:
    assert "Refused" in send_request(operation)
    assert auth_changes == []


def test_confirmed_loss_is_revoked(auth_changes: list[AuthCall]) -> None:
    response = send_request(NARROWING)

    assert (response["OldPrefixes"], response["OldReadPrefixes"]) == (["/a/", "/b/"], ["/c/"])
    assert [method for method, _ in auth_changes] == ["RoleRevokePermission"]


def test_preview_changes_nothing(auth_changes: list[AuthCall]) -> None:
    assert "Refused" not in send_request(replace(NARROWING, dry_run=True))
    assert auth_changes == []


def test_loss_that_was_not_confirmed_is_refused(auth_changes: list[AuthCall]) -> None:
    assert "have changed meanwhile" in send_request(replace(NARROWING, read_prefixes=[]))["Refused"]
    assert auth_changes == []


@pytest.mark.usefixtures("auth_changes")
@pytest.mark.parametrize("authentication", ["enabled", "disabled"])
def test_response_says_whether_open_watches_matter(
    authentication: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ProxyGateway, "asks_for_users", lambda _: authentication == "enabled")

    assert send_request(NARROWING)["Authentication"] == authentication
