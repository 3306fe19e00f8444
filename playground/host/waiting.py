"""Wait for a condition instead of sleeping for a fixed time."""

from __future__ import annotations

import time
from collections.abc import Callable

POLL_INTERVAL_SECONDS = 0.05


def wait_until(condition: Callable[[], object], description: str, timeout: float = 60.0) -> None:
    """Poll ``condition`` until it returns a true value.

    After ``timeout`` seconds, raise TimeoutError with ``description`` in its message.
    """
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {timeout:.0f} s waiting for this condition: {description}")
        time.sleep(POLL_INTERVAL_SECONDS)
