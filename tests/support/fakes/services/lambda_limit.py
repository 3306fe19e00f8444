"""End an invocation at Lambda's time limit, and repeat an unfinished event as Lambda does."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.engine.services import Attributes
from etcd_resize.errors import Refused, Unanswered, Unfinished
from etcd_resize.etcd.proxy_client import Invoke
from tests.support.fakes.clock import FakeClock

MAX_INVOCATION_SECONDS = 900.0
RETRY_DELAYS_SECONDS = (60, 120)
"""How long Lambda waits before the second and the third attempt of an event."""
SERVICE_TIMEOUT_SECONDS = 3600.0
"""How long CloudFormation waits for the response of the resource ``Cluster``."""
NO_RESPONSE_REASON = "CloudFormation did not receive a response from your Custom Resource"


class LambdaTimeout(BaseException):
    """Lambda has ended the invocation. No code of the function catches this, and no response is sent."""


@dataclass
class LambdaLimit:
    """The time limit of the running invocation. It applies only if ``is_enforced`` is set."""

    clock: FakeClock
    is_enforced: bool = False
    timeout_count: int = 0
    """How many invocations Lambda has ended."""
    _end_by_thread: dict[int, float] = field(default_factory=dict)
    """When the running invocation ends, by the ID of its thread. Invocations that overlap have a thread each."""
    _last_tick: float = 0.0

    @property
    def _ends_at(self) -> float:
        return self._end_by_thread.get(threading.get_ident(), math.inf)

    @_ends_at.setter
    def _ends_at(self, time: float) -> None:
        self._end_by_thread[threading.get_ident()] = time

    @contextmanager
    def limit_invocation(self) -> Iterator[None]:
        """Run the block as one invocation, and raise LambdaTimeout from the sleep that exceeds the limit."""
        try:
            with self._end_after(MAX_INVOCATION_SECONDS if self.is_enforced else math.inf):
                yield
        except LambdaTimeout:
            self.timeout_count += 1
            raise

    @contextmanager
    def _end_after(self, seconds: float) -> Iterator[None]:
        outer_end = self._ends_at
        self._ends_at = self.clock.now + seconds
        try:
            yield
        finally:
            self._ends_at = outer_end

    def limit_response_time(self, invoke: Invoke) -> Invoke:
        """Wrap the invoker of the proxy function, so that a response is lost if it takes longer than its timeout."""

        def invoke_with_timeout(event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
            if self.clock.now + seconds >= self._ends_at:
                return invoke(event, seconds)
            with suppress(LambdaTimeout), self._end_after(seconds):
                return invoke(event, seconds)
            raise Unanswered("the proxy function gave no answer (ReadTimeoutError)")

        return invoke_with_timeout

    def end_overdue_invocation(self) -> None:
        """Turn the clock back to the limit and raise LambdaTimeout, if a sleep has passed the limit."""
        if self.clock.now > self._ends_at:
            self.clock.now, self._ends_at = max(self._ends_at, self._last_tick), math.inf
            raise LambdaTimeout
        self._last_tick = self.clock.now

    def deliver_event(self, handle_event: Callable[[], Attributes]) -> Attributes:
        """Attempt an event up to three times. Raises Refused after CloudFormation's timeout if none has responded."""
        sent_at = self.clock.now
        for delay in (0, *RETRY_DELAYS_SECONDS):
            if delay:
                self.clock.sleep(delay)
            with suppress(Unfinished, LambdaTimeout), self.limit_invocation():
                return handle_event()
        self.clock.sleep(sent_at + SERVICE_TIMEOUT_SECONDS - self.clock.now)
        raise Refused(NO_RESPONSE_REASON, remedy="")
