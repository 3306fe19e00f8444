"""Which service role a stack gets, and what the user is told without one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import cast

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize_cli import files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.deployment.service_roles import Choice, ServiceRole, choose, without
from etcd_resize_cli.problem import Failed

BOUNDARY = "arn:aws:iam::123456789012:policy/etcd-resize-functions"
ROLE = ServiceRole(
    "arn:aws:iam::123456789012:role/etcd-resize",
    BOUNDARY,
    service_roles.revision(),
    "arn:aws:cloudformation:eu-west-1:123456789012:stack/etcd-resize-role/1",
)
OWN = "arn:aws:iam::123456789012:role/deployer"


def _stack(role: str = "", boundary: str = "") -> Stack:
    options = {"RoleARN": role} if role else {}
    return Stack("etcd", "arn", "UPDATE_COMPLETE", {"PermissionsBoundary": boundary}, {}, options)


def test_new_stack_gets_the_role_and_its_boundary() -> None:
    assert choose(ROLE, "", None, {}) == Choice(ROLE.arn, {"PermissionsBoundary": BOUNDARY})
    assert choose(ROLE, "etcd-resize", None, {}).role == ROLE.arn


@pytest.mark.parametrize("stack", [None, _stack(), _stack(ROLE.arn, BOUNDARY), _stack("arn:another")])
def test_role_that_the_user_names_counts(stack: Stack | None) -> None:
    assert choose(ROLE, OWN, stack, {}) == choose(None, OWN, stack, {}) == Choice(OWN)


def test_stack_keeps_its_role() -> None:
    assert choose(ROLE, "", _stack(OWN), {}) == choose(None, "", _stack(OWN), {}) == Choice()


def test_existing_stack_needs_the_boundary_before_the_role() -> None:
    """The role can change no role of a function without it, and could not take the boundary back in a rollback."""
    first = choose(ROLE, "", _stack(), {})
    assert (first.role, first.parameters) == ("", {"PermissionsBoundary": BOUNDARY})
    assert choose(ROLE, "", _stack(boundary=BOUNDARY), {}) == Choice(ROLE.arn)


def test_role_is_not_used_with_another_boundary() -> None:
    for role in (
        choose(ROLE, "", _stack(boundary="arn:other"), {}),
        choose(ROLE, "", None, {"PermissionsBoundary": "x"}),
    ):
        assert not role.role
        assert f"only for stacks with PermissionsBoundary={BOUNDARY}" in role.remark


def test_without_a_role_the_user_reads_how_long_the_credentials_last() -> None:
    remark = choose(None, "", None, {}).remark
    assert "run etcd-resize role" in remark
    assert "They end in 14 minutes. A change that takes longer fails, and so does its rollback." in without(
        899, remark
    )
    assert "They end" not in without(None, remark), "an access key does not end"


def test_revision_is_that_of_the_template() -> None:
    assert f"'{service_roles.revision()}'" in files.text("role.yaml")


class FakeAccount:
    """An account with this service role, or in which the user may not look for one."""

    def __init__(self, role: ServiceRole | None, *, denied: bool = False) -> None:
        self.role, self.denied = role, denied

    def look_up(self, _: object) -> ServiceRole | None:
        if self.denied:
            raise ClientError(
                {"Error": {"Code": "AccessDenied", "Message": "not authorized: iam:GetRole"}}, "GetRole"
            )
        return self.role

    def seconds_left(self) -> float:
        return 600.0


@dataclass(frozen=True)
class FakeChanger(Changer):
    """Records what it says and what it updates."""

    calls: list[object] = field(default_factory=list)

    def say(self, text: str) -> None:
        self.calls.append(text)

    def update(self, stack: Stack, changes: Mapping[str, str], words: Sequence[str] = ()) -> Stack:
        self.calls.append((self.role, dict(changes)))
        updated = replace(stack, parameters={**stack.parameters, **changes})
        now[0] = updated
        return updated


now: list[Stack | None] = [None]
"""The stack that CloudFormation shows."""


def _changer(
    monkeypatch: pytest.MonkeyPatch, account: FakeAccount, stack: Stack | None, role: str = ""
) -> FakeChanger:
    now[0] = stack
    monkeypatch.setattr(service_roles, "look_up", account.look_up)
    monkeypatch.setattr(service_roles, "find", lambda *_: now[0])
    monkeypatch.setattr(service_roles, "failed_creation", lambda *_: None)
    return FakeChanger(cast("Account", account), "etcd", Console(), role)


def test_deploy_gives_an_existing_stack_the_boundary_first(monkeypatch: pytest.MonkeyPatch) -> None:
    changer = _changer(monkeypatch, FakeAccount(ROLE), _stack())
    ready, parameters = service_roles.equip(changer, {"HealAfterMinutes": "10"})
    assert (ready.role, parameters) == (ROLE.arn, {"HealAfterMinutes": "10"})
    assert changer.calls[1:] == [("", {"PermissionsBoundary": BOUNDARY})]


def test_resize_leaves_a_stack_without_a_role_as_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    changer = _changer(monkeypatch, FakeAccount(ROLE), _stack())
    ready, _ = service_roles.equip(changer)
    assert ready.role == ""
    (message,) = changer.calls
    assert "The next etcd-resize deploy gives it the role" in str(message)
    assert "They end in 10 minutes" in str(message)


def test_older_role_is_updated_first(monkeypatch: pytest.MonkeyPatch) -> None:
    old = replace(ROLE, revision=0)
    for stack in (None, _stack(ROLE.arn, BOUNDARY)):
        with pytest.raises(Failed, match="run etcd-resize role"):
            service_roles.equip(_changer(monkeypatch, FakeAccount(old), stack), {})
    assert service_roles.equip(_changer(monkeypatch, FakeAccount(old), _stack(OWN)), {})[0].role == ""


def test_user_who_may_not_look_for_a_role_is_not_told_that_there_is_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    account = FakeAccount(ROLE, denied=True)
    changer = _changer(monkeypatch, account, None)
    assert service_roles.equip(changer, {})[0].role == ""
    assert "Not authorized: iam:GetRole" in str(changer.calls)
    assert service_roles.equip(_changer(monkeypatch, account, None, OWN), {})[0].role == OWN
    named = _changer(monkeypatch, account, _stack(OWN))
    assert service_roles.equip(named, {})[0].role == ""
    assert named.calls == [], "the stack has a role"
