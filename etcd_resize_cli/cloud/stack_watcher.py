"""Follow a stack operation, and print its progress as it happens."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from concurrent.futures import wait
from datetime import UTC, datetime
from functools import partial
from itertools import takewhile
from typing import TypeVar

from rich.console import Console

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.stack_status import Phase, StackStatus
from etcd_resize_cli.cloud.cloudformation import events
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, describe_stack
from etcd_resize_cli.cloud.functions.function_logs import StepReader, format_progress_line
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import run_in_daemon_thread
from etcd_resize_cli.cloud.session.outages import OUTAGE_TIMEOUT_SECONDS, read_through_outage
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.console import create_console

POLL_INTERVAL_SECONDS = 2.0
OPERATION_START_TIMEOUT_SECONDS = 60.0
"""How long the stack may rest before the wait ends without a final event. No outdated answer is that old."""
FUNCTION_WAIT_TEXT = "waiting for the provider function"
"""What a spinner says while the function's log names no reason to wait."""
PROGRESS_PURPOSE = "show all of the progress"

Result = TypeVar("Result")


class StackWatcher:
    """A printer of the stack events and provider function steps that occur after the watcher is created.

    Create it just before you start an operation. Without a console, it only waits.
    """

    def __init__(self, account: Account, stack: Stack, console: Console | None = None) -> None:
        self._account = account
        self._stack = stack
        self._console = console or create_console(quiet=True)
        self._shows_steps = console is not None
        self._start_time = time.time()

        newest = next(iter_stack_events(account.client("cloudformation"), stack.id), None)
        since = newest["Timestamp"] if newest else datetime.fromtimestamp(0, UTC)
        self._followed_stacks = {stack.id: since}
        """The time from which events are shown, by the ID of the stack and of each nested stack that changes."""
        self._seen_event_ids = {newest["EventId"]} if newest else set()
        # A request to delete a stack joins a deletion that is in progress.
        self._statuses: list[StackStatus] = (
            [stack.status] if stack.status == StackStatus.DELETE_IN_PROGRESS else []
        )
        """The statuses of the stack in its new events, oldest first."""

        self._steps = StepReader(account, includes_waits=not self._console.is_interactive)

    def wait_for_completion(
        self, cleanup_timeout: float = math.inf, *, until: Callable[[], bool] | None = None
    ) -> StackStatus:
        """Print progress until the next stack operation has finished, and return the status in which it has ended.

        That status comes from the operation's events, because DescribeStacks can still show the previous operation, or
        already the next one. If the cleanup after a successful update takes longer than ``cleanup_timeout`` seconds,
        return its status. Raise CommandError if no operation starts.

        If ``until`` returns true while the operation runs, return its current status. Another call continues the wait.
        """
        cleanup_deadline = math.inf
        resting_since = 0.0
        describe = partial(describe_stack, self._account, self._stack.id)

        with self._console.status(f"{self._stack.name}: waiting for CloudFormation") as spinner:
            while True:
                previous_status = self._stack.status
                # A new stack initially has no parameters.
                self._stack = read_through_outage(describe) or self._stack
                seconds = time.time() - self._start_time
                if self._stack.is_changing or self._stack.status != previous_status:
                    resting_since = seconds
                is_overdue = seconds - resting_since > OPERATION_START_TIMEOUT_SECONDS

                # The next poll makes up for unreadable events, unless this poll is the last.
                self._print_new_progress(outage_timeout=OUTAGE_TIMEOUT_SECONDS if is_overdue else 0)
                status = events.find_operation_status(self._statuses)

                if status == StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS:
                    cleanup_deadline = min(cleanup_deadline, seconds + cleanup_timeout)
                if (status and not status.is_changing) or seconds > cleanup_deadline:
                    break
                if self._stack.status == StackStatus.DELETE_COMPLETE or is_overdue:
                    status = self._get_status_without_final_event()
                    break
                if status and until and until():
                    return status

                wait_text = f": {self._steps.wait_reason}" if self._steps.wait_reason else ""
                spinner.update(f"{self._stack.name}: {status or 'starting'}, {seconds:.0f} s{wait_text}")
                time.sleep(POLL_INTERVAL_SECONDS)

        self._console.print(f"{self._stack.name}: {status} after {seconds:.0f} s")
        return status

    def _get_status_without_final_event(self) -> StackStatus:
        """Return the status in which the stack rests. Raise CommandError if nothing shows that an operation has run."""
        stack = self._stack
        if not (
            events.find_operation_status(self._statuses)
            or stack.status == StackStatus.DELETE_COMPLETE
            or (stack.updated_at and stack.updated_at > self._followed_stacks[stack.id])
        ):
            raise CommandError(
                f"CloudFormation shows no sign that it has started to change {stack.name}, which is in {stack.status}:"
                " run etcd-resize why, and try again"
            )
        return stack.status

    def run_with_progress(self, call: Callable[[], Result]) -> Result:
        """Run ``call`` in a thread, and return its result.

        Meanwhile, print the new stack events and the steps that the stack's provider Lambda function logs.
        """
        # Use a daemon thread, so that Ctrl-C does not wait for the Lambda function, which keeps running.
        future = run_in_daemon_thread(call)
        with self._console.status(f"{self._stack.name}: {FUNCTION_WAIT_TEXT}") as spinner:
            while wait([future], POLL_INTERVAL_SECONDS).not_done:
                self._print_new_progress()
                reason = self._steps.wait_reason or FUNCTION_WAIT_TEXT
                spinner.update(f"{self._stack.name}, {time.time() - self._start_time:.0f} s: {reason}")
        self._print_new_progress()
        return future.result()

    def _print_new_progress(self, outage_timeout: float = 0) -> None:
        """Print the new stack events and the new steps in the provider Lambda function's log, oldest first."""
        lines: list[tuple[datetime, str]] = []
        with denials.skip_on_error(PROGRESS_PURPOSE):
            for stack in list(self._followed_stacks):
                for event in read_through_outage(partial(self._fetch_new_events, stack), outage_timeout):
                    self._track_status_and_nested_stacks(stack, event)
                    is_rolling_back = any(
                        status.is_in_rollback or status.phase == Phase.ROLLED_BACK
                        for status in self._statuses[-1:]
                    )
                    text = events.format_event(
                        event, self._stack.cluster_name, is_rolling_back=is_rolling_back
                    )
                    lines.append((event["Timestamp"], text))

        if self._shows_steps:
            with denials.skip_on_error(PROGRESS_PURPOSE):
                lines += self._steps.read_new_steps(self._stack, self._start_time)

        for timestamp, text in sorted(lines, key=lambda entry: entry[0]):
            if text:
                self._console.print(format_progress_line(timestamp, text))

    def _fetch_new_events(self, stack: str) -> list[events.StackEvent]:
        """Return the events of a stack that were not returned before, oldest first."""

        def is_new(event: events.StackEvent) -> bool:
            return (
                event["Timestamp"] >= self._followed_stacks[stack]
                and event["EventId"] not in self._seen_event_ids
            )

        # Read all pages first, so that an error on a later page loses no event.
        new_events = list(takewhile(is_new, iter_stack_events(self._account.client("cloudformation"), stack)))
        self._seen_event_ids.update(event["EventId"] for event in new_events)
        return new_events[::-1]

    def _track_status_and_nested_stacks(self, stack: str, event: events.StackEvent) -> None:
        """Record a new status of the watched stack, or follow the nested stack that an event names."""
        if events.is_stack_event(event):
            # An event with a detailed status is an intermediate result, like a failed validation before its rollback.
            if stack == self._stack.id and not event.get("DetailedStatus"):
                self._statuses.append(StackStatus(event["ResourceStatus"]))
        elif event["ResourceType"] == events.STACK_RESOURCE_TYPE and event["PhysicalResourceId"]:
            self._followed_stacks.setdefault(event["PhysicalResourceId"], event["Timestamp"])


def poll_until(
    condition: Callable[[], bool],
    timeout_seconds: float,
    interval_seconds: float = POLL_INTERVAL_SECONDS,
    *,
    outage_timeout: float = OUTAGE_TIMEOUT_SECONDS,
) -> bool:
    """Poll until ``condition`` returns true or the timeout expires, and return whether the condition was met.

    If ``condition`` fails because of an outage, it is retried for ``outage_timeout`` seconds, even past the timeout.
    """
    deadline = time.monotonic() + timeout_seconds
    while not (is_met := read_through_outage(condition, outage_timeout)) and time.monotonic() < deadline:
        time.sleep(interval_seconds)
    return is_met
