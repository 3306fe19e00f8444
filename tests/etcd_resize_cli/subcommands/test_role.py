"""Test what ``etcd-resize role`` prints for people and for scripts."""

from __future__ import annotations

import sys
from unittest.mock import Mock

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.deployment.roles import role_stacks
from tests.support.account.fake_account import FakeAccount

ROLE = roles.ServiceRole("arn:role", "arn:boundary", 1, "arn:roles")


@pytest.mark.parametrize("is_terminal", [False, True])
def test_options_for_sam_are_explained_only_at_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, is_terminal: bool
) -> None:
    monkeypatch.setattr(roles, "find_service_role", lambda _, prefix="": None if prefix else ROLE)
    monkeypatch.setattr(role_stacks, "create_or_update_role", lambda *_: ROLE)
    monkeypatch.setattr(preflight, "collect_preflight_warnings", lambda *_: [])
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    assert FakeAccount().run_command("role") == 0
    printed = capsys.readouterr()
    assert (printed.out, "is ready" in printed.err) == ("--role-arn arn:role\n", is_terminal)


def test_deletion_is_confirmed_on_standard_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(role_stacks, "delete_role", Mock())
    assert FakeAccount().run_command("role", "--delete") == 0
    assert capsys.readouterr() == ("", "The service role etcd-resize-etcd is deleted.\n")
