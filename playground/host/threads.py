"""Provide a background thread that can be asked to stop."""

from __future__ import annotations

import threading
from collections.abc import Callable


class StoppableThread:
    """A daemon thread that runs ``worker``, which must return as soon as ``is_stop_requested`` is true."""

    def __init__(self, worker: Callable[[], object], name: str) -> None:
        self._stop_event = threading.Event()
        self._thread = threading.Thread(target=worker, name=name, daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self, timeout: float | None = None) -> None:
        """Ask the thread to stop, and wait up to ``timeout`` seconds for it to finish.

        It is safe to call this method on a thread that was never started.
        """
        self._stop_event.set()
        if self._thread.is_alive():
            self._thread.join(timeout)

    @property
    def is_stop_requested(self) -> bool:
        """Return whether ``stop`` has been called."""
        return self._stop_event.is_set()

    def wait_for_stop(self, seconds: float) -> bool:
        """Sleep until ``stop`` is called or ``seconds`` have passed, and return whether ``stop`` was called.

        The worker function should use this method instead of ``time.sleep``.
        """
        return self._stop_event.wait(seconds)
