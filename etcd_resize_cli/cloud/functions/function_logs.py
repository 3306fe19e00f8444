"""Read the CloudWatch logs of a stack's Lambda functions."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

from etcd_resize.aws import paginate
from etcd_resize.model.membership import strip_member_ids
from etcd_resize.model.plan import PLAN_LOG_PREFIX, WAIT_LOG_PREFIX, parse_first_step_from_log_line
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.activity import report_activity

RUNTIME_LINE_PATTERN = re.compile(r"(?:START|END|INIT_START) ")
"""The lines that the Lambda runtime writes before and after each invocation."""
LOG_PREFIX_PATTERN = re.compile(r"^\[(\w+)\]\t\S+(?: \S+)?\t(?:[0-9a-f-]{36}\t)?")
WAIT_LINE_INTERVAL_MILLISECONDS = 10_000
"""The minimum time between two lines about waits, whose reasons can change with each measurement."""
SLICE_SECONDS = 12 * 3600
"""A longer period is read in slices of this length, because the pages of one search can only be fetched in turn."""
CONCURRENT_SLICES = 5


def fetch_log_events(
    account: Account, stack: Stack, function: str, since: float, **query: object
) -> Iterator[Any]:
    """Return the CloudWatch log events of one of the stack's Lambda functions, oldest first.

    Events before the time ``since``, in seconds since the epoch, are left out.
    """
    request = {"logGroupName": f"/aws/lambda/{stack.name}-etcd-{function}", "startTime": int(since * 1000)}
    return paginate(account.client("logs"), "filter_log_events", "events", **request, **query)


def stream_log_events(
    account: Account, stack: Stack, function: str, since: float, until: float, **query: object
) -> Iterator[Any]:
    """Yield a function's log events between two times, oldest first, and hold only a few slices in memory.

    Raise CommandError if the log does not exist.
    """

    def search(start: float, end_milliseconds: int) -> Iterator[Any]:
        return fetch_log_events(account, stack, function, start, endTime=end_milliseconds, **query)

    try:
        events = search(since, int(until * 1000))
        if until - since <= SLICE_SECONDS:
            yield from events
        elif first_event := next(events, None):  # The period can begin long before the log does.
            yield from _read_slices(search, max(since, first_event["timestamp"] // 1000), until)
    except account.client("logs").exceptions.ResourceNotFoundException as error:
        raise CommandError(f"there is no log /aws/lambda/{stack.name}-etcd-{function}") from error


def _read_slices(search: Callable[[float, int], Iterator[Any]], since: float, until: float) -> Iterator[Any]:
    """Yield the events of consecutive slices of a period, while the next slices are read in the background."""
    starts = range(int(since), int(until) + 1, SLICE_SECONDS)
    reads: deque[Callable[[], list[Any]]] = deque()

    def read_slice(start: int) -> list[Any]:
        end_milliseconds = (start + SLICE_SECONDS) * 1000 - 1  # CloudWatch includes both ends.
        return list(search(max(start, since), min(end_milliseconds, int(until * 1000))))

    for index in range(len(starts)):
        upcoming = starts[index + len(reads) : index + CONCURRENT_SLICES]
        reads.extend(start_read(read_slice, start) for start in upcoming)

        with report_activity(f"reading the log, {index / len(starts):.0%} done"):
            events = reads.popleft()()
        yield from events


def read_log_lines(
    account: Account, stack: Stack, function: str, since: float, until: float
) -> Iterator[str]:
    """Yield the lines that a function has logged between two times, with local timestamps, oldest first."""
    for event in stream_log_events(account, stack, function, since, until):
        if not RUNTIME_LINE_PATTERN.match(event["message"]):
            timestamp = datetime.fromtimestamp(event["timestamp"] / 1000).astimezone()
            yield f"{timestamp:%Y-%m-%d %H:%M:%S}  {LOG_PREFIX_PATTERN.sub('', event['message'].rstrip())}"


class StepReader:
    """A reader of the steps that the provider function logs. It returns each step once."""

    def __init__(self, account: Account, *, includes_waits: bool = False) -> None:
        """Create the reader. Pass ``includes_waits`` if no spinner shows ``wait_reason``."""
        self._account = account
        self._includes_waits = includes_waits
        self._returned_wait = ""
        self._next_wait_at = 0
        self._seen_lines: set[tuple[int, str]] = set()
        self.wait_reason = ""
        """What the function was waiting for in the last line that was read, if anything."""

    def read_new_steps(self, stack: Stack, since: float) -> list[tuple[datetime, str]]:
        """Return the time and the text of each new step after ``since``, and of the waits if they are included."""
        query = {} if self._includes_waits else {"filterPattern": f'"{PLAN_LOG_PREFIX}"'}
        # Read all pages first, so that an error on a later page loses no step.
        lines = [
            (event["timestamp"], event["message"])
            for event in fetch_log_events(self._account, stack, "resize", since, **query)
        ]

        steps = []
        for milliseconds, message in lines:
            if (milliseconds, message) in self._seen_lines:
                continue
            self._seen_lines.add((milliseconds, message))
            if text := self._describe_log_line(milliseconds, message):
                steps.append((datetime.fromtimestamp(milliseconds / 1000, UTC), text))
        return steps

    def _describe_log_line(self, milliseconds: int, message: str) -> str:
        """Update ``wait_reason``, and return the text to print for a line of the log, which may be empty."""
        if PLAN_LOG_PREFIX in message:
            text, is_waiting = parse_first_step_from_log_line(message)
            self.wait_reason = text if is_waiting else ""
            if not is_waiting:
                return text
        elif WAIT_LOG_PREFIX in message:
            self.wait_reason = strip_member_ids(message.partition(WAIT_LOG_PREFIX)[2].strip())
        else:
            return ""

        is_due = self.wait_reason != self._returned_wait and milliseconds >= self._next_wait_at
        if not (self._includes_waits and is_due):
            return ""

        self._returned_wait = self.wait_reason
        self._next_wait_at = milliseconds + WAIT_LINE_INTERVAL_MILLISECONDS
        return WAIT_LOG_PREFIX + self.wait_reason


def format_progress_line(timestamp: datetime, text: str) -> str:
    """Format a step or a stack event with its local time."""
    return f"  {timestamp.astimezone():%H:%M:%S}  {text}"
