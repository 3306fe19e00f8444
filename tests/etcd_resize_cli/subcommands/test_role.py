"""Test what ``etcd-resize role`` prints for people and for scripts."""

from __future__ import annotations

import sys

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


def test_deletion_prints_the_command_that_creates_the_same_role(account: FakeAccount) -> None:
    role_stack = account.cloudformation.add_stack(
        "etcd-resize-role-etcd",
        template={"Resources": {}},
        parameters={"Prefix": "etcd", "Buckets": "files", "Secrets": ""},
        details={"Tags": [{"Key": "team", "Value": "orders"}]},
    )
    account.iam.add_service_role(
        "etcd-resize-etcd", prefix="etcd", revision="1", boundary="arn:boundary", stack=role_stack.id
    )

    terminal = account.run("etcd-resize role --delete")

    assert (terminal.exit_status, terminal.stdout) == (0, "")
    assert "The service role etcd-resize-etcd is deleted.\n" in terminal.stderr
    assert "etcd-resize purge --stack NAME\n" in terminal.stderr
    assert terminal.stderr.endswith("\n  etcd-resize role --prefix etcd Buckets=files --tag=team=orders\n")
