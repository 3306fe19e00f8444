"""Test which calls ``etcd-resize why`` makes, and how many of them must wait for each other."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_resize_cli.subcommands.why import MAX_SEARCHED_OPERATIONS
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.stacks import ResourceRecord, StackRecord

SUCCESSFUL_UPDATE = ("UPDATE_IN_PROGRESS", "UPDATE_COMPLETE")
FAILURE_REASON = "etcd-4 could not install etcd"


def test_failures_are_read_beside_the_template_and_nothing_is_read_twice(account: FakeAccount) -> None:
    add_cluster(account).set_status("CREATE_IN_PROGRESS", "CREATE_COMPLETE")

    description, failures, *diagnosis = list_round_trips(account, lambda: account.run("etcd-resize why"))

    assert sorted(description) == ["describe_stack_events", "describe_stacks"]
    assert sorted(failures) == [
        "describe_events",
        "describe_stack_events",
        "get_template",
        "get_template_summary",
    ]
    assert "invoke" in diagnosis[0]
    assert not any("describe_stack_events" in calls or "get_template_summary" in calls for calls in diagnosis)


def test_stack_whose_template_is_unknown_is_not_diagnosed(account: FakeAccount) -> None:
    add_cluster(account)
    account.responses["get_template_summary"] = ACCESS_DENIED

    terminal = account.run("etcd-resize why")

    assert terminal.stdout == "Nothing has failed.\n"
    assert account.list_requests("invoke") == []


def add_failed_update(stack: StackRecord) -> None:
    stack.set_status("UPDATE_IN_PROGRESS")
    stack.add_event(
        "Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", "UPDATE_FAILED", FAILURE_REASON)
    )
    stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_ROLLBACK_COMPLETE")


@pytest.mark.parametrize("failed_events", [{"OperationEvents": []}, ACCESS_DENIED])
def test_long_history_without_failures_is_not_read_to_its_end(
    account: FakeAccount, failed_events: Any
) -> None:
    add_cluster(account).set_status(*SUCCESSFUL_UPDATE * 500)
    account.responses["describe_events"] = failed_events

    terminal = account.run("etcd-resize why")

    assert terminal.stdout.startswith("Nothing has failed in the last 10 changes.\n")
    assert not any("NextToken" in request for request in account.list_requests("describe_stack_events"))


def test_recent_failure_is_found_although_cloudformation_reports_no_failed_event(
    account: FakeAccount,
) -> None:
    stack = add_cluster(account)
    add_failed_update(stack)
    stack.set_status(*SUCCESSFUL_UPDATE * (MAX_SEARCHED_OPERATIONS - 1))

    assert FAILURE_REASON in account.run("etcd-resize why").stdout


def test_old_failure_is_found_if_cloudformation_reports_a_failed_event(account: FakeAccount) -> None:
    stack = add_cluster(account)
    add_failed_update(stack)
    stack.set_status(*SUCCESSFUL_UPDATE * 500)
    account.responses["describe_events"] = {"OperationEvents": [{"ResourceStatus": "UPDATE_FAILED"}]}

    terminal = account.run("etcd-resize why")

    assert terminal.stdout.startswith("A later change has succeeded")
    assert FAILURE_REASON in terminal.stdout


def test_whole_history_is_searched_if_the_status_shows_a_failure(account: FakeAccount) -> None:
    stack = add_cluster(account)
    add_failed_update(stack)
    stack.set_status(*SUCCESSFUL_UPDATE * 500, "UPDATE_IN_PROGRESS", "UPDATE_FAILED")

    assert FAILURE_REASON in account.run("etcd-resize why").stdout
