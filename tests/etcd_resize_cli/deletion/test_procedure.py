"""Test the checks before ``etcd-resize delete``, and what it prints."""

from __future__ import annotations

import io
import json
import shlex
from argparse import Namespace
from io import StringIO
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Missing
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.report_parser import parse_report
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deletion import last_snapshot, procedure
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import delete as delete_command


@pytest.fixture(autouse=True)
def _with_all_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource_inventory, "take_inventory", lambda *_: resource_inventory.Inventory())


def test_a_stack_whose_stored_state_is_missing_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete the functions and their key, even if the last snapshot fails."""
    failure = {"errorType": "Missing", "errorMessage": str(Missing("etcd/stacks/etcd/state.json"))}
    account = Mock()
    account.client().invoke.return_value = {
        "FunctionError": "Unhandled",
        "Payload": StringIO(json.dumps(failure)),
    }
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    with pytest.raises(
        CommandError, match=r"^nothing was deleted, .* etcd/stacks/etcd/state.json: run etcd-resize repair"
    ):
        delete_command.run(account, "etcd", Namespace(without_snapshot=False, yes=True))


def test_stack_is_not_deleted_if_unmanaged_members_would_lose_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete everything except the cluster, which could then no longer be changed."""
    own, other = (
        {
            "id": name,
            "name": f"{name}-1",
            "endpoint": f"http://{address}:2379",
            "healthy": True,
            "learner": False,
        }
        for name, address in (("etcd", "10.0.0.1"), ("more", "10.0.0.2"))
    )
    health = {
        "has_quorum": True,
        "members": [own, other],
        "managed": [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1"}],
    }
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report(health))
    with pytest.raises(CommandError, match=r"^nothing was deleted, because more-1 would lose the quorum"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))

    # After the stack's members have been removed, the others no longer depend on them.
    health["members"] = [other]
    monkeypatch.setattr("sys.stdin", StringIO("no\n"))
    with pytest.raises(CommandError, match=r"^nothing was deleted$"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=False))


def test_a_stack_whose_functions_have_no_access_to_etcd_is_not_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A failed deletion removes the functions, so correcting the password afterwards would not help."""
    health = {"state": "degraded", "members": [], "problems": ["etcd does not accept the user resizer"]}
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report(health))
    with pytest.raises(CommandError, match=r"^nothing was deleted, .* etcd does not accept the user resizer"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


@pytest.mark.parametrize("options", [[], ["--stack", "orders"]])
def test_delete_prints_restore_command_for_newest_snapshot(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After the stack is deleted, no command can find the snapshot."""
    snapshots = dict.fromkeys(("s3://b/old.db", "s3://b/my last.db"), "2026-12-22 10:00:00  1.0 MiB")
    parameters = {"ClusterSize": "5", "VolumeSize": "20", "Members": "green", "SnapshotRate": "rate(2 hours)"}
    stack_options = {"Tags": [{"Key": "-cost center", "Value": "a=b c"}], "NotificationARNs": ["arn:topic"]}
    stack = Stack("orders", "arn", "CREATE_COMPLETE", parameters, {}, stack_options)
    monkeypatch.setattr(procedure, "get_cluster_stack", lambda *_: stack)
    monkeypatch.setattr(
        last_snapshot, "fetch_health_report", lambda *_: parse_report({"state": "healthy", "members": []})
    )
    monkeypatch.setattr(procedure.snapshots, "list_snapshots", lambda *_: snapshots)
    monkeypatch.setattr(procedure.service_roles, "choose_role_argument_for_stack_deletion", lambda *_: {})
    watcher = SimpleNamespace(wait_for_completion=lambda: "DELETE_COMPLETE")
    monkeypatch.setattr(procedure, "StackWatcher", lambda *_: watcher)
    account = SimpleNamespace(client=lambda _: SimpleNamespace(delete_stack=lambda **_: None))
    arguments = build_parser().parse_args(["delete", "--yes", *options])
    assert delete_command.run(cast("Account", account), "orders", arguments) == 0
    command = shlex.split(capsys.readouterr().out.splitlines()[-1])
    assert command[:-4] == ["etcd-resize", *options, "restore", "s3://b/my last.db"]
    restore = build_parser().parse_args(command[1:])
    assert {*restore.words} == {"ClusterSize=5", "SnapshotRate=rate(2 hours)"}
    assert (restore.tag, restore.notification_arn) == ([("-cost center", "a=b c")], ["arn:topic"])


def test_delete_promises_no_snapshot_of_a_stack_that_was_never_created(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "ROLLBACK_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report({}))
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    with pytest.raises(CommandError, match="nothing was deleted"):
        delete_command.run(cast("Account", None), "etcd", build_parser().parse_args(["delete"]))
    assert "snapshot" not in capsys.readouterr().out
