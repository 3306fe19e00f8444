"""Follow a stack operation, and print its progress as it happens."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from datetime import UTC, datetime
from typing import TypeVar

from rich.console import Console

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.plan import PLAN_LOG_PREFIX, parse_first_step_from_log_line
from etcd_resize.model.records import UPDATE_CLEANUP_STATUS
from etcd_resize_cli.cloud import denials, events
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.function_logs import fetch_log_events
from etcd_resize_cli.cloud.stacks import Stack, find_stack

POLL_INTERVAL_SECONDS = 2.0
OPERATION_START_TIMEOUT_SECONDS = 60.0
DELETED_STATUS = "DELETE_COMPLETE"
PROGRESS_PURPOSE = "show all of the progress"

Result = TypeVar("Result")


class StackWatcher:
    """A printer of the stack events and provider function steps that occur after the watcher is created."""

    def __init__(self, account: Account, stack: Stack, console: Console) -> None:
        self._account, self._stack, self._console = account, stack, console
        self._start_time = time.time()
        newest = next(iter_stack_events(account.client("cloudformation"), stack.id), None)
        since = newest["Timestamp"] if newest else datetime.fromtimestamp(0, UTC)
        self._followed_stacks = {stack.id: since}
        """The time from which events are shown, by the ID of the stack and of each nested stack that changes."""
        self._seen_event_ids = {newest["EventId"]} if newest else set()
        self._has_operation_started = False
        """Whether CloudFormation has started the operation. Until then, the stack still shows its previous status."""
        self._wait_reason = ""

    def wait_for_completion(self, cleanup_timeout: float = math.inf) -> str:
        """Print progress until the stack operation has finished, and return the final status of the stack.

        If the cleanup after a successful update takes longer than ``cleanup_timeout`` seconds, return its status.
        """
        cleanup_deadline = math.inf
        with self._console.status(self._stack.name) as spinner:
            while True:
                stack = find_stack(self._account, self._stack.id)
                status = stack.status if stack else DELETED_STATUS
                self._stack = stack or self._stack  # A new stack initially has no parameters.
                self._print_new_progress(is_rolling_back="ROLLBACK" in status)
                seconds = time.time() - self._start_time
                if status == UPDATE_CLEANUP_STATUS:
                    cleanup_deadline = min(cleanup_deadline, seconds + cleanup_timeout)
                if not stack or (
                    (not stack.is_changing or seconds > cleanup_deadline)
                    and (self._has_operation_started or seconds > OPERATION_START_TIMEOUT_SECONDS)
                ):
                    self._console.print(f"{self._stack.name}: {status} after {seconds:.0f} s")
                    return status
                wait_text = f": {self._wait_reason}" if self._wait_reason else ""
                spinner.update(f"{self._stack.name}: {status}, {seconds:.0f} s{wait_text}")
                time.sleep(POLL_INTERVAL_SECONDS)

    def run_with_progress(self, call: Callable[[], Result]) -> Result:
        """Run ``call`` in a thread, and return its result.

        Meanwhile, print the new stack events and the steps that the stack's provider Lambda function logs.
        """
        future = Future[Result]()

        def run() -> None:
            try:
                future.set_result(call())
            except Exception as problem:  # noqa: BLE001 - future.result() raises it again
                future.set_exception(problem)

        # Use a daemon thread, so that Ctrl-C does not wait for the Lambda function, which keeps running.
        threading.Thread(target=run, daemon=True).start()
        with self._console.status(self._stack.name) as spinner:
            while wait([future], POLL_INTERVAL_SECONDS).not_done:
                self._print_new_progress(is_rolling_back=False)
                spinner.update(
                    f"{self._stack.name}, {time.time() - self._start_time:.0f} s: {self._wait_reason}"
                )
        self._print_new_progress(is_rolling_back=False)
        return future.result()

    def _print_new_progress(self, *, is_rolling_back: bool) -> None:
        """Print the new stack events and the new steps in the provider Lambda function's log, oldest first."""
        event_lines: list[tuple[datetime, str]] = []
        with denials.skip_on_error(PROGRESS_PURPOSE):
            event_lines += (
                (
                    event["Timestamp"],
                    events.format_event(event, self._stack.cluster_name, is_rolling_back=is_rolling_back),
                )
                for stack in list(self._followed_stacks)
                for event in self._iter_new_events_and_track_nested_stacks(stack)
            )
        for timestamp, text in sorted(
            [*reversed(event_lines), *self._read_new_steps_from_provider_log()], key=lambda entry: entry[0]
        ):
            if text:
                self._console.print(f"  {timestamp.astimezone():%H:%M:%S}  {text}")

    def _iter_new_events_and_track_nested_stacks(self, stack: str) -> Iterator[events.StackEvent]:
        """Yield the events of a stack that were not yielded before, newest first.

        Also add the nested stacks in these events to the followed stacks, and note when the operation has started.
        """
        for event in iter_stack_events(self._account.client("cloudformation"), stack):
            if event["Timestamp"] < self._followed_stacks[stack] or event["EventId"] in self._seen_event_ids:
                break
            self._seen_event_ids.add(event["EventId"])
            self._has_operation_started |= stack == self._stack.id and events.is_operation_start(event)
            child = event["PhysicalResourceId"]
            if event["ResourceType"] == events.STACK_RESOURCE_TYPE and child and child != event["StackId"]:
                self._followed_stacks.setdefault(child, event["Timestamp"])
            yield event

    def _read_new_steps_from_provider_log(self) -> list[tuple[datetime, str]]:
        """Return the time and text of each new step in the CloudWatch log of the provider Lambda function.

        A step that only waits is not returned, but stored for the spinner. Return an empty list if the log cannot
        be read.
        """
        lines = []
        with denials.skip_on_error(PROGRESS_PURPOSE):
            lines = [
                *fetch_log_events(
                    self._account,
                    self._stack,
                    "resize",
                    self._start_time,
                    filterPattern=f'"{PLAN_LOG_PREFIX}"',
                )
            ]
        new_steps = []
        for line in lines:
            line_key = f"{line['timestamp']} {line['message']}"
            if line_key in self._seen_event_ids:
                continue
            self._seen_event_ids.add(line_key)
            text, is_waiting = parse_first_step_from_log_line(line["message"])
            self._wait_reason = text if is_waiting else ""
            if not is_waiting:
                new_steps.append((datetime.fromtimestamp(line["timestamp"] / 1000, UTC), text))
        return new_steps


def poll_until(
    condition: Callable[[], bool], timeout_seconds: float, interval_seconds: float = POLL_INTERVAL_SECONDS
) -> bool:
    """Poll until ``condition`` returns true or the timeout expires, and return whether the condition was met."""
    deadline = time.monotonic() + timeout_seconds
    while not (is_met := condition()) and time.monotonic() < deadline:
        time.sleep(interval_seconds)
    return is_met
