"""Test which calls ``etcd-resize why`` makes, and how many of them must wait for each other."""

from __future__ import annotations

from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.services import ACCESS_DENIED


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
