"""Show that a slow step of a repair or restore is still running."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from rich.console import Console

PROGRESS_INTERVAL_SECONDS = 8.0
"""How often a line is printed if the output is not a terminal."""


@contextmanager
def show_progress(console: Console, description: str, *, has_own_spinner: bool = False) -> Iterator[None]:
    """Show a spinner while the block runs, or print a line at intervals if the output is not a terminal.

    Pass ``has_own_spinner`` for a block that shows a spinner itself. A block that ends quickly prints nothing.
    """
    if console.is_terminal:
        with nullcontext() if has_own_spinner else console.status(description):
            yield
        return
    started_at = time.monotonic()
    finished = threading.Event()

    def print_lines() -> None:
        while not finished.wait(PROGRESS_INTERVAL_SECONDS):
            console.print(f"  {description} ({time.monotonic() - started_at:.0f} s)")

    thread = threading.Thread(target=print_lines, daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()
