"""Test that the command reads the current state of a stack, and reports the outcome of its own operation."""

from __future__ import annotations

import io
import itertools
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize_cli.cloud import denials, function_logs, outages, stack_watcher, stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.errors import CommandError

CREATION = ("REVIEW_IN_PROGRESS", "CREATE_IN_PROGRESS", "CREATE_COMPLETE")
UPDATE = ("UPDATE_IN_PROGRESS", "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_COMPLETE")
ROLLBACK = (
    "UPDATE_ROLLBACK_IN_PROGRESS",
    "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
    "UPDATE_ROLLBACK_COMPLETE",
)
FAILED_UPDATE = ("UPDATE_IN_PROGRESS", *ROLLBACK)
STUCK_UPDATE = ("UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_ROLLBACK_FAILED")
FAILED_DELETION = ("DELETE_IN_PROGRESS", "DELETE_FAILED")
DELETION = ("DELETE_IN_PROGRESS", "DELETE_COMPLETE")


class LaggingCloudFormation:
    """A clock, and an account with one stack whose descriptions are ``lag`` seconds old."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *history: str, lag: float = 30) -> None:
        self.now, self.lag, self.are_events_throttled = 1_000_000.0, lag, False
        self._changes: list[tuple[float, str]] = []
        for module in (outages, stacks, stack_watcher):
            monkeypatch.setattr(
                module, "time", SimpleNamespace(time=self.time, monotonic=self.time, sleep=self.sleep)
            )
        denials.reset()
        self.schedule(*history)
        self.sleep(100)
        self.account = cast("Account", self)

    def time(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        assert self.now < 1_001_000, "the wait does not end"

    def schedule(self, *statuses: str, interval: float = 0.1) -> None:
        """Let the stack pass through these statuses, beginning now."""
        self._changes += [(self.now + number * interval, status) for number, status in enumerate(statuses)]

    def watch(self) -> StackWatcher:
        return StackWatcher(self.account, cast("stacks.Stack", stacks.find_stack(self.account, "etcd")))

    def client(self, _: str) -> LaggingCloudFormation:
        return self

    def describe_stacks(self, **_: object) -> dict[str, Any]:
        known = [(at, status) for at, status in self._changes if at <= self.now - self.lag]
        updates = [datetime.fromtimestamp(at, UTC) for at, status in known if status == "UPDATE_IN_PROGRESS"]
        description = {"StackName": "etcd", "StackId": "arn", "StackStatus": known[-1][1]}
        return {"Stacks": [description | ({"LastUpdatedTime": updates[-1]} if updates else {})]}

    def get_paginator(self, _: str) -> Any:
        return SimpleNamespace(paginate=self._iter_event_pages)

    def _iter_event_pages(self, **_: object) -> Iterator[dict[str, Any]]:
        for number, (at, status) in reversed(list(enumerate(self._changes))):
            if at <= self.now:
                event = {
                    "EventId": number,
                    "ResourceStatus": status,
                    "Timestamp": datetime.fromtimestamp(at, UTC),
                }
                yield {"StackEvents": [{"StackId": "arn", "PhysicalResourceId": "arn", **event}]}
                if self.are_events_throttled:  # Only the first page arrives.
                    raise ClientError({"Error": {"Code": "Throttling"}}, "DescribeStackEvents")


@pytest.mark.parametrize(
    ("history", "operation"),
    [
        (CREATION[:1], CREATION[1:]),
        ((*CREATION, *UPDATE), FAILED_UPDATE),
        ((*CREATION, *FAILED_UPDATE), UPDATE),
        ((*CREATION, *STUCK_UPDATE), ROLLBACK),
        ((*CREATION, *FAILED_DELETION), DELETION),
        ((*CREATION, "DELETE_IN_PROGRESS"), ("DELETE_FAILED",)),
    ],
    ids=["creation", "failed update", "update", "continued rollback", "deletion", "joined deletion"],
)
def test_the_outcome_is_neither_that_of_the_previous_operation_nor_that_of_the_next(
    monkeypatch: pytest.MonkeyPatch, history: tuple[str, ...], operation: tuple[str, ...]
) -> None:
    for lag, interval, following in itertools.product(
        (0, 30), (0.1, 5), ((), UPDATE[:1], UPDATE, FAILED_UPDATE)
    ):
        cloud = LaggingCloudFormation(monkeypatch, *history, lag=lag)
        watcher, started_at = cloud.watch(), cloud.now
        cloud.schedule(*operation, *following, interval=interval)
        assert watcher.wait_for_completion() == operation[-1]
        assert cloud.now - started_at <= len(operation) * interval + stack_watcher.POLL_INTERVAL_SECONDS


@pytest.mark.parametrize("history", [CREATION[:1], CREATION, (*CREATION, *UPDATE)])
def test_an_operation_that_never_starts_is_an_error(
    monkeypatch: pytest.MonkeyPatch, history: tuple[str, ...]
) -> None:
    with pytest.raises(
        CommandError, match=f"no sign that it has started to change etcd, which is in {history[-1]}"
    ):
        LaggingCloudFormation(monkeypatch, *history).watch().wait_for_completion()


@pytest.mark.parametrize("operation", [UPDATE, FAILED_UPDATE, DELETION])
def test_the_outcome_is_found_if_the_events_cannot_be_read(
    monkeypatch: pytest.MonkeyPatch, operation: tuple[str, ...]
) -> None:
    cloud = LaggingCloudFormation(monkeypatch, *CREATION, *UPDATE)
    watcher = cloud.watch()
    cloud.schedule(*operation, interval=40)
    cloud.are_events_throttled = True
    assert watcher.wait_for_completion() == operation[-1]


def test_the_wait_for_a_slow_cleanup_can_be_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    cloud = LaggingCloudFormation(monkeypatch, *CREATION)
    watcher = cloud.watch()
    cloud.schedule(*UPDATE[:2])
    assert watcher.wait_for_completion(cleanup_timeout=10) == UPDATE[1]


@pytest.mark.parametrize("operation", [UPDATE[:1], UPDATE, FAILED_UPDATE, DELETION])
def test_a_stack_is_described_again_until_its_events_agree(
    monkeypatch: pytest.MonkeyPatch, operation: tuple[str, ...]
) -> None:
    """After a successful update, the outdated description has the right status, but the old parameters."""
    cloud = LaggingCloudFormation(monkeypatch, *CREATION, *UPDATE)
    cloud.schedule(*operation)
    cloud.sleep(1)
    found = stacks.get_stack(cloud.account, "etcd")
    cloud.lag = 0
    assert found == stacks.describe_stack(cloud.account, "etcd")


def test_a_current_description_costs_no_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    cloud = LaggingCloudFormation(monkeypatch, *CREATION, *UPDATE, *FAILED_UPDATE)
    started_at = cloud.now
    assert (stacks.get_stack(cloud.account, "etcd").status, cloud.now) == (FAILED_UPDATE[-1], started_at)


def test_a_description_that_stays_outdated_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cloud = LaggingCloudFormation(monkeypatch, *CREATION, lag=90)
    cloud.schedule(*UPDATE)
    assert stacks.get_stack(cloud.account, "etcd").status == "CREATE_COMPLETE"
    denials.warn_about_skipped_steps()
    assert "cannot confirm the stack's status" in capsys.readouterr().err


@pytest.mark.parametrize("is_redirected", [True, False])
def test_redirected_output_says_once_what_the_function_waits_for(
    monkeypatch: pytest.MonkeyPatch, *, is_redirected: bool
) -> None:
    messages_by_second = {
        0: "plan: grow: wait: etcd-1 is still installing etcd",
        10: "waiting: etcd-1 is still installing etcd",
        11: "plan: grow: tell etcd-1 to start the cluster",
        20: "waiting: cannot configure etcd-1: no answer in time",
        21: "plan: grow: wait: etcd-1 has not started etcd yet",
        22: "plan: grow: done",
        40: "REPORT Duration: 40000 ms",
    }
    log = [{"timestamp": second * 1000, "message": text} for second, text in messages_by_second.items()]
    monkeypatch.setattr(function_logs, "fetch_log_events", lambda *_, **__: log)
    account, output = LaggingCloudFormation(monkeypatch, *CREATION).account, io.StringIO()
    console = Console(file=output, force_interactive=not is_redirected)
    StackWatcher(account, stacks.get_stack(account, "etcd"), console).run_with_progress(lambda: None)
    waits = ["etcd-1 is still installing etcd", "cannot configure etcd-1: no answer in time"]
    assert re.findall("waiting: (.*)", output.getvalue()) == (waits if is_redirected else [])
    assert "tell etcd-1 to start the cluster" in output.getvalue()
