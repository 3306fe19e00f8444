"""Record a stack's history and presign its events, as CloudFormation does. The product's own code reads the pages."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from etcd_resize.errors import Refused
from etcd_resize.model.plan import Clock
from tests.support.fakes.builders import events
from tests.support.fakes.clock import FakeClock

Event = Mapping[str, Any]
_STACK = {
    "LogicalResourceId": "etcd",
    "PhysicalResourceId": events.STACK_ID,
    "ResourceType": "AWS::CloudFormation::Stack",
}


@dataclass
class FakeStackHistory:
    """The history of the stack ``etcd``. Each public field can make one assumption about AWS false."""

    date_error: float | None = 0.0
    """The seconds that are added to each event's date, or None if the response URLs have no date."""
    error: Refused | None = None
    """The error with which each call fails."""
    get_visible_time: Callable[[], float] = lambda: math.inf
    """Returns the time of the newest entry that an answer may have."""
    page_size: int = 100
    omitted_fields: tuple[str, ...] = ()
    _entries: list[dict[str, Any]] = field(default_factory=list)
    _awaited: dict[str, Event] = field(default_factory=dict)
    _signed_urls: dict[str, str] = field(default_factory=dict)
    _answered_resources: set[str] = field(default_factory=set)
    _stack_status: str = ""

    def record_stack_status(self, status: str, clock: Clock) -> None:
        """Add an entry if the status of the stack has changed. AWS lists it once, and not before each resource."""
        if status != self._stack_status:
            self._stack_status = status
            self._add_entry(_STACK, status, clock)

    def begin_turn(self, event: Event, stack_status: str, clock: Clock) -> dict[str, Any]:
        """Put the event's resource in progress, and return the event with a presigned response URL.

        An event that was sent before is a retry by Lambda, so it keeps its date, and gets no new turn.
        """
        url, resource = event["ResponseURL"], event["LogicalResourceId"]
        if url not in self._signed_urls:
            if previous := self._awaited.get(resource):
                self.end_turn(previous, clock, has_failed=True)
            elif resource in self._answered_resources:
                self._answered_resources.remove(resource)
                _pass_one_second(clock)
            self._awaited[resource] = event
            self.record_stack_status(stack_status, clock)
            self._add_entry(event, f"{event['RequestType'].upper()}_IN_PROGRESS", clock)
            signed_url = self._presign(url, clock)
            self._signed_urls |= {url: signed_url, signed_url: signed_url}
        return {**event, "ResponseURL": self._signed_urls[url]}

    def end_turn(self, event: Event, clock: Clock, *, has_failed: bool = False) -> None:
        """Stop waiting for the event. On a fake clock, that takes a second, so the next event has a later date."""
        _pass_one_second(clock)
        self._record_outcome(event, clock, has_failed=has_failed)

    def record_response(self, event: Event, clock: Clock, *, has_failed: bool) -> None:
        """End the event's turn at once, unless a later event has ended it. The next turn begins a second later."""
        resource = event["LogicalResourceId"]
        if self._awaited.get(resource) is event:
            self._answered_resources.add(resource)
            self._record_outcome(event, clock, has_failed=has_failed)

    def _record_outcome(self, event: Event, clock: Clock, *, has_failed: bool) -> None:
        del self._awaited[event["LogicalResourceId"]]
        action = event["RequestType"].upper()
        if action == "CREATE":  # AWS repeats this status, with the reason "Resource creation Initiated".
            self._add_entry(event, "CREATE_IN_PROGRESS", clock)
        self._add_entry(event, f"{action}_{'FAILED' if has_failed else 'COMPLETE'}", clock)

    def get_paginator(self, operation: str) -> FakeStackHistory:
        assert operation == "describe_stack_events"
        return self

    def paginate(self, **_: str) -> Iterator[dict[str, Any]]:
        if self.error:
            raise self.error
        until = self.get_visible_time()
        entries = (entry for entry in reversed(self._entries) if entry["Timestamp"].timestamp() <= until)
        while page := [*islice(entries, self.page_size)]:
            yield {"StackEvents": page}

    def _presign(self, url: str, clock: Clock) -> str:
        if self.date_error is None:
            return url
        date = datetime.fromtimestamp(clock.time() + self.date_error, UTC)
        return f"{url}{'&' if '?' in url else '?'}X-Amz-Date={date:%Y%m%dT%H%M%SZ}"

    def _add_entry(self, resource: Event, status: str, clock: Clock) -> None:
        entry = {name: resource.get(name, "") for name in _STACK}
        entry |= {"ResourceStatus": status, "Timestamp": datetime.fromtimestamp(clock.time(), UTC)}
        self._entries.append({name: entry[name] for name in entry.keys() - self.omitted_fields})


def _pass_one_second(clock: Clock) -> None:
    if isinstance(clock, FakeClock):
        clock.now += 1
