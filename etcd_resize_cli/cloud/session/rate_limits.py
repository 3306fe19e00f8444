"""Limit the rate of calls that many threads make to one operation of AWS."""

from __future__ import annotations

import time
from threading import Lock, Thread, current_thread
from weakref import WeakKeyDictionary


class RateLimiter:
    """A token bucket that admits ``burst`` calls at once, and further calls in their order at a fixed rate."""

    def __init__(self, calls_per_second: float, burst: int) -> None:
        self._interval_seconds = 1 / calls_per_second
        self._burst_seconds = burst / calls_per_second
        self._lock = Lock()
        self._full_at = float("-inf")
        self._delays: WeakKeyDictionary[Thread, float] = WeakKeyDictionary()

    def wait_for_turn(self, **_: object) -> None:
        """Block until a call may be sent. As a handler of botocore's event ``before-send``, this also paces retries."""
        with self._lock:
            now = time.monotonic()
            thread = current_thread()
            self._full_at = max(self._full_at, now) + self._interval_seconds
            delay = max(0.0, self._full_at - self._burst_seconds - now)
            self._delays[thread] = self._delays.get(thread, 0.0) + delay
        time.sleep(delay)

    def get_total_delay(self, thread: Thread) -> float:
        """Return the seconds by which a thread's calls have been delayed, including all of its current wait."""
        with self._lock:
            return self._delays.get(thread, 0.0)
