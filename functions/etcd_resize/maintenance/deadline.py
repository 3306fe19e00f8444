"""Keep a silent service from delaying the health report.

A call cannot be cancelled, so it runs in the background, and is abandoned at a deadline. Lambda resumes an abandoned
thread in a later invocation. Such a thread must therefore never change the cluster or its stored state.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import fields, replace
from functools import partial
from typing import Any, TypeAlias, TypeVar

from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import RETRY_LATER_REMEDY, Missing, Refused, Retryable, Unavailable
from etcd_resize.maintenance.report.results import Observations, Topic

_READ_METHOD_PREFIXES = ("describe", "find_", "get_", "list_")
_LIMITED_SERVICES = {"images": "AWS", "instances": "EC2", "snapshots": "S3", "stacks": "CloudFormation"}
"""The fields of ``Services`` without which a report is possible, and how a message names each service."""

TopicReader: TypeAlias = Callable[[ManagedStack, Observations], Observations]
"""A function that reads one topic, and returns a copy of the observations with the result."""
_T = TypeVar("_T")


class Deadline:
    """The time at which the health check stops waiting for its background tasks."""

    def __init__(self, services: Services, seconds: float) -> None:
        self._clock = services.clock
        self._expires_at = self._clock.monotonic() + seconds

    @property
    def remaining_seconds(self) -> float:
        """Return the time until the deadline, or 0 if it has passed."""
        return max(0.0, self._expires_at - self._clock.monotonic())

    def shorten_to(self, seconds: float) -> None:
        """Make the deadline pass in this many seconds, unless it passes earlier anyway."""
        self._expires_at = min(self._expires_at, self._clock.monotonic() + seconds)

    def wait_for(self, task: Future[_T], service: str = "the service") -> _T:
        """Return the result of a task, or raise Unavailable if it is still running at the deadline."""
        try:
            return task.result(self.remaining_seconds)
        except TimeoutError as error:
            raise Unavailable(f"{service} has not answered in time", RETRY_LATER_REMEDY) from error


def read_topic(stack: ManagedStack, observed: Observations, topic: Topic, read: TopicReader) -> Observations:
    """Return a copy of the observations with a topic, or with the reason why it is unknown."""
    try:
        return read(stack, observed)
    except Missing:  # The stored state is incomplete, which only a repair can change.
        raise
    except (Refused, Retryable) as error:
        return observed.with_unknown(topic, error.problem.text)


class BackgroundRead:
    """A read of one topic that runs while the health check continues."""

    def __init__(self, stack: ManagedStack, observed: Observations, topic: Topic, read: TopicReader) -> None:
        """Start the read."""
        self._initial = observed
        self._topic = topic
        self._task: Future[Observations] = stack.services.run_in_background(
            partial(read_topic, stack, observed, topic, read)
        )

    def merge_into(self, observed: Observations, deadline: Deadline) -> Observations:
        """Wait for the read, and return a copy of the observations with the fields that it has set.

        The topic is unknown if the read has not finished at the deadline.
        """
        try:
            result = deadline.wait_for(self._task)
        except Unavailable as error:
            return observed.with_unknown(self._topic, error.problem.text)
        changes = {
            field.name: getattr(result, field.name)
            for field in fields(result)
            if getattr(result, field.name) is not getattr(self._initial, field.name)
        }
        changes["unknown"] = {**observed.unknown, **result.unknown}
        return replace(observed, **changes)


def limit_reads(stack: ManagedStack, deadline: Deadline) -> ManagedStack:
    """Return a copy of the stack whose lookups in ``_LIMITED_SERVICES`` raise Unavailable at the deadline.

    This is for code that acts on what it reads, and that must therefore stay in the calling thread.
    """
    adapters: dict[str, Any] = {
        name: _LimitedAdapter(stack.services, name, deadline) for name in _LIMITED_SERVICES
    }
    limited = copy.copy(stack)
    limited.services = replace(stack.services, **adapters)
    return limited


class _LimitedAdapter:
    """A wrapper for the adapter of a service that abandons its reads at a deadline, but never a change."""

    def __init__(self, services: Services, name: str, deadline: Deadline) -> None:
        self._services = services
        self._name = name
        self._deadline = deadline

    def __getattr__(self, method_name: str) -> Any:
        method = getattr(getattr(self._services, self._name), method_name)
        return partial(self._read, method) if method_name.startswith(_READ_METHOD_PREFIXES) else method

    def _read(self, method: Callable[..., object], *arguments: object, **options: object) -> object:
        task = self._services.run_in_background(partial(method, *arguments, **options))
        return self._deadline.wait_for(task, _LIMITED_SERVICES[self._name])
