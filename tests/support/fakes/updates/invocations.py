"""Deliver CloudFormation's events as Lambda does, and let several invocations of a function overlap.

An invocation that pauses needs a thread, but only one thread runs at any time, so the order is repeatable.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass

from etcd_resize.engine.services import Attributes
from etcd_resize.errors import EtcdResizeError, Overtaken, Unfinished
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.lambda_limit import RETRY_DELAYS_SECONDS, LambdaTimeout
from tests.support.fakes.stacks.crashes import Killed

MAX_EVENT_AGE_SECONDS = 3600
"""Lambda drops an event that is older."""
MAX_PAUSE_SECONDS = 60
"""How long a function that has begun may stand still, while another one runs."""
MIN_SLEEP_SECONDS = 4.0
"""The shortest sleep. A longer one means fewer polls of the cluster, which take most of the time. From five
seconds on, a removal would miss its deadline."""

_current = threading.local()


class SharedClock(FakeClock):
    """A clock that does not advance while an invocation sleeps in the background. That invocation pauses instead."""

    def sleep(self, seconds: float) -> None:
        wake_at = self.now + max(seconds, MIN_SLEEP_SECONDS)
        if invocation := get_current_invocation():
            invocation.pause_if_in_background(wake_at)
        if self.now < wake_at:
            super().sleep(wake_at - self.now)


@dataclass(eq=False)
class Event:
    """An event of a custom resource. CloudFormation accepts only the first response."""

    summary: str
    handle: Callable[[], Attributes]
    sent_at: float
    response: Attributes | EtcdResizeError | None = None


class Invocation:
    """One delivery of an event, with Lambda's retries. A checkpoint is a point at which it can pause or crash."""

    def __init__(self, event: Event, clock: FakeClock) -> None:
        self.event, self._clock = event, clock
        self.checkpoint_count = 0
        self.wake_at = math.inf
        """When it must continue. This is infinite while it is in Lambda's queue, while it runs, and after its end."""
        self.has_ended = False
        self.has_crashed_for_good = False
        """Whether its last attempt has crashed, so that no response can follow."""
        self._must_crash = self._is_in_background = False
        self._pause_at: float = 0
        self._thread: threading.Thread | None = None
        self._may_run, self._has_paused = threading.Semaphore(0), threading.Semaphore(0)
        self._defect: BaseException | None = None

    @property
    def is_paused(self) -> bool:
        return self.wake_at < math.inf

    def run(self, until: float = math.inf, *, in_background: bool = False) -> None:
        """Run the function until it has reached the checkpoint with the number ``until``, or has ended.

        In the background, it also pauses as soon as it sleeps.
        """
        if self.has_ended or until <= self.checkpoint_count:
            return
        self._pause_at, self._is_in_background, self.wake_at = until, in_background, math.inf
        if self._thread:
            self._may_run.release()
        elif until == math.inf and not in_background:
            self._run_attempts()
            return
        else:
            self._thread = threading.Thread(target=self._run_in_thread, daemon=True)
            self._thread.start()
        self._has_paused.acquire()
        if self._defect:
            raise self._defect

    def crash(self) -> None:
        """Kill the function where it has paused, or else as soon as it begins. Lambda then retries the event."""
        self._must_crash = True

    def abandon(self) -> None:
        """End the thread of a paused function, without another attempt."""
        if self._thread and self.is_paused:
            self.has_ended = self._must_crash = True
            self._pause_at, self._is_in_background, self.wake_at = math.inf, False, math.inf
            self._may_run.release()
            self._thread.join()

    def pass_checkpoint(self) -> None:
        """Count a checkpoint, and pause there if that is due."""
        self.checkpoint_count += 1
        if self.checkpoint_count >= self._pause_at:
            self._pause(self._clock.now + MAX_PAUSE_SECONDS)

    def pause_if_in_background(self, wake_at: float) -> None:
        if self._is_in_background:
            self._pause(wake_at)

    def _pause(self, wake_at: float) -> None:
        self.wake_at = wake_at
        self._has_paused.release()
        self._may_run.acquire()
        self._crash_if_due()

    def _crash_if_due(self) -> None:
        if self._must_crash:
            self._must_crash = False
            raise Killed

    def _run_in_thread(self) -> None:
        _current.invocation = self
        try:
            self._run_attempts()
        except BaseException as defect:  # noqa: BLE001 - ``run`` raises it in the test's thread.
            self._defect, self.has_ended = defect, True
        self._has_paused.release()

    def _run_attempts(self) -> None:
        for delay in (0, *RETRY_DELAYS_SECONDS):
            is_too_old = self._clock.now + delay - self.event.sent_at > MAX_EVENT_AGE_SECONDS
            if self.has_ended or is_too_old or self._run_attempt(delay):
                break
        self.has_ended = True

    def _run_attempt(self, delay: float) -> bool:
        """Run the function once, and return False if Lambda must retry it."""
        response: Attributes | EtcdResizeError | None
        try:
            if delay:
                self._clock.sleep(delay)
            self._crash_if_due()
            response = self.event.handle()
        except (Killed, LambdaTimeout, Unfinished) as error:
            self.has_crashed_for_good = isinstance(error, Killed) and delay == RETRY_DELAYS_SECONDS[-1]
            return False
        except Overtaken:
            response = None
        except EtcdResizeError as error:
            response = error
        if self.event.response is None:
            self.event.response = response
        return True


def get_current_invocation() -> Invocation | None:
    """Return the invocation whose function is calling this, if it is one that can pause."""
    return getattr(_current, "invocation", None)


def pass_checkpoint() -> None:
    """Let the function that calls this pause, if its ``Invocation`` wants that."""
    if invocation := get_current_invocation():
        invocation.pass_checkpoint()
