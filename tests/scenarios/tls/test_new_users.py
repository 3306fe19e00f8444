"""Test which permissions the maintenance function gives to a new user of etcd."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.maintenance.maintenance_operations import AddUser, AddUserWithPrefixes
from etcd_resize.planning.access.users import AuthCall
from tests.support.fakes.stacks.stack import FakeStack


@pytest.fixture
def auth_changes(monkeypatch: pytest.MonkeyPatch) -> list[AuthCall]:
    """Replace etcd's Auth service with one that has no users, and return the list of the changes that it receives."""
    received: list[AuthCall] = []

    def call_auth_service(_: ProxyGateway, *calls: AuthCall, changes: bool = True) -> list[Mapping[str, Any]]:
        if changes:
            received.extend(calls)
        return [{} for _ in calls]

    monkeypatch.setattr(ProxyGateway, "auth", call_auth_service)
    return received


def send_request(operation: AddUser | AddUserWithPrefixes) -> Mapping[str, Any]:
    world = FakeStack()
    world.create_cluster(1)
    return run_maintenance_action(world.stack(), operation.build_event(), world.budget)


@pytest.mark.parametrize(
    ("operation", "role", "permissions"),
    [
        (AddUser("orders", "secret", root="yes"), "root", []),
        (AddUser("orders", "secret", "/orders/"), "orders", ["READWRITE"]),
        (AddUserWithPrefixes("orders", "secret", read_prefixes=["/orders/"]), "orders", ["READ"]),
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
        AddUser("orders", "", root="yes"),
        AddUserWithPrefixes("orders", "", ["/orders/"]),
        AddUser("orders", "secret"),
        AddUserWithPrefixes("orders", "secret"),
    ],
)
def test_user_without_a_password_or_a_prefix_is_not_added(
    operation: AddUser | AddUserWithPrefixes, auth_changes: list[AuthCall]
) -> None:
    assert "Refused" in send_request(operation)
    assert auth_changes == []
