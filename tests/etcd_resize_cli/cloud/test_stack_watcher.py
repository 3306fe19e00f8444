"""Test that the command reads the current state of a stack, and reports the outcome of its own operation."""

from __future__ import annotations

import io
import itertools
import re
from typing import cast

import pytest
from rich.console import Console

from etcd_resize_cli.cloud import stack_watcher
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.account.services.stacks import StackRecord
from tests.support.fakes.clock import FakeClock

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


class LaggingStack:
    """A stack whose statuses follow a schedule, and whose descriptions are ``lag`` seconds old."""

    def __init__(self, account: FakeAccount, *history: str, lag: float = 30) -> None:
        self.account, self.clock = account.connect(), account.clock
        self.lag, self.are_events_throttled = lag, False
        self._deadline = self.clock.now + 1000
        self._stack = account.cloudformation.add_stack("arn:stack/etcd/1")
        self._future = StackRecord(self._stack.id, FakeClock())
        """The same stack, with all scheduled events."""
        account.cloudformation.events_per_page, account.before_call = 1, self._catch_up
        denials.reset()
        self.schedule(*history)
        self.clock.sleep(100)

    def schedule(self, *statuses: str, interval: float = 0.1) -> None:
        """Let the stack pass through these statuses, beginning now."""
        for number, status in enumerate(statuses):
            self._future.clock.now = self.clock.now + number * interval
            self._future.set_status(status)

    def watch(self) -> StackWatcher:
        return StackWatcher(self.account, cast("stacks.Stack", stacks.find_stack(self.account, "etcd")))

    def _list_events_until(self, time: float) -> list[Document]:
        return [event for event in self._future.events if round(event["Timestamp"].timestamp(), 3) <= time]

    def _catch_up(self, _operation: str, request: Document) -> None:
        assert self.clock.now < self._deadline, "the wait does not end"
        if self.are_events_throttled and "NextToken" in request:  # Only the first page arrives.
            raise build_error("Throttling")
        self._stack.events = self._list_events_until(self.clock.now)
        for event in self._list_events_until(self.clock.now - self.lag):
            self._stack.details["StackStatus"] = event["ResourceStatus"]
            if event["ResourceStatus"] == "UPDATE_IN_PROGRESS":
                self._stack.details["LastUpdatedTime"] = event["Timestamp"]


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
    account: FakeAccount, history: tuple[str, ...], operation: tuple[str, ...]
) -> None:
    for lag, interval, following in itertools.product(
        (0, 30), (0.1, 5), ((), UPDATE[:1], UPDATE, FAILED_UPDATE)
    ):
        cloud = LaggingStack(account, *history, lag=lag)
        watcher, started_at = cloud.watch(), cloud.clock.now
        cloud.schedule(*operation, *following, interval=interval)
        assert watcher.wait_for_completion() == operation[-1]
        assert cloud.clock.now - started_at <= len(operation) * interval + stack_watcher.POLL_INTERVAL_SECONDS


@pytest.mark.parametrize("history", [CREATION[:1], CREATION, (*CREATION, *UPDATE)])
def test_an_operation_that_never_starts_is_an_error(account: FakeAccount, history: tuple[str, ...]) -> None:
    with pytest.raises(
        CommandError, match=f"no sign that it has started to change etcd, which is in {history[-1]}"
    ):
        LaggingStack(account, *history).watch().wait_for_completion()


@pytest.mark.parametrize("operation", [UPDATE, FAILED_UPDATE, DELETION])
def test_the_outcome_is_found_if_the_events_cannot_be_read(
    account: FakeAccount, operation: tuple[str, ...]
) -> None:
    cloud = LaggingStack(account, *CREATION, *UPDATE)
    watcher = cloud.watch()
    cloud.schedule(*operation, interval=40)
    cloud.are_events_throttled = True
    assert watcher.wait_for_completion() == operation[-1]


def test_the_wait_for_a_slow_cleanup_can_be_limited(account: FakeAccount) -> None:
    cloud = LaggingStack(account, *CREATION)
    watcher = cloud.watch()
    cloud.schedule(*UPDATE[:2])
    assert watcher.wait_for_completion(cleanup_timeout=10) == UPDATE[1]


@pytest.mark.parametrize("operation", [UPDATE[:1], UPDATE, FAILED_UPDATE, DELETION])
def test_a_stack_is_described_again_until_its_events_agree(
    account: FakeAccount, operation: tuple[str, ...]
) -> None:
    """After a successful update, the outdated description has the right status, but the old parameters."""
    cloud = LaggingStack(account, *CREATION, *UPDATE)
    cloud.schedule(*operation)
    cloud.clock.sleep(1)
    found = stacks.get_stack(cloud.account, "etcd")
    cloud.lag = 0
    assert found == stacks.describe_stack(cloud.account, "etcd")


def test_a_current_description_costs_no_wait(account: FakeAccount) -> None:
    cloud = LaggingStack(account, *CREATION, *UPDATE, *FAILED_UPDATE)
    started_at = cloud.clock.now
    assert (stacks.get_stack(cloud.account, "etcd").status, cloud.clock.now) == (
        FAILED_UPDATE[-1],
        started_at,
    )


def test_a_description_that_stays_outdated_gets_a_warning(
    account: FakeAccount, capsys: pytest.CaptureFixture[str]
) -> None:
    cloud = LaggingStack(account, *CREATION, lag=90)
    cloud.schedule(*UPDATE)
    assert stacks.get_stack(cloud.account, "etcd").status == "CREATE_COMPLETE"
    denials.warn_about_skipped_steps()
    assert "cannot confirm the stack's status" in capsys.readouterr().err


@pytest.mark.parametrize("is_redirected", [True, False])
def test_redirected_output_says_once_what_the_function_waits_for(
    account: FakeAccount, *, is_redirected: bool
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
    account.responses["filter_log_events"] = {"events": log}
    connected, output = LaggingStack(account, *CREATION).account, io.StringIO()
    console = Console(file=output, force_interactive=not is_redirected)
    StackWatcher(connected, stacks.get_stack(connected, "etcd"), console).run_with_progress(lambda: None)
    waits = ["etcd-1 is still installing etcd", "cannot configure etcd-1: no answer in time"]
    assert re.findall("waiting: (.*)", output.getvalue()) == (waits if is_redirected else [])
    assert "tell etcd-1 to start the cluster" in output.getvalue()
