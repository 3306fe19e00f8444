"""Provide a fake clock for unit tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field


@dataclass
class FakeClock:
    """A clock that advances only during ``sleep``, which also calls every callback in ``ticks``."""

    now: float = 1000.0
    ticks: list[Callable[[], None]] = field(default_factory=list)

    def monotonic(self) -> float:
        return self.now

    def time(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        for tick in [*self.ticks]:
            tick()

    @contextmanager
    def repeat(self, task: Callable[[], None], interval_seconds: float) -> Iterator[None]:
        """Repeat a task while time passes in the block, as another thread would."""
        due_at = self.now + interval_seconds

        def run_if_due() -> None:
            nonlocal due_at
            if self.now >= due_at:
                due_at = self.now + interval_seconds
                task()

        # One sleep can span many intervals, and whoever looks at its end must see the task's effect. Only the
        # stack's own callback comes earlier, because it may end the invocation.
        self.ticks.insert(1, run_if_due)
        try:
            yield
        finally:
            self.ticks[:] = [tick for tick in self.ticks if tick is not run_if_due]
