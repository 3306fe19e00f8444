"""Let a request to one instance go unanswered, or its start fail, although nothing is wrong with its data."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import StrEnum

from tests.support.fakes.clock import FakeClock


class Mishap(StrEnum):
    """A failure that says nothing about the data of an instance."""

    SILENT_AGENT = "silent-agent"
    """The agent misses a request for its status, or a command."""
    SILENT_ETCD = "silent-etcd"
    """etcd misses a probe, or a request for a snapshot. Its member still votes."""
    NO_CAPACITY = "no-capacity"
    """EC2 refuses a start with ``InsufficientInstanceCapacity``."""
    FUTILE_START = "futile-start"
    """EC2 accepts a start, but the instance goes from ``pending`` back to ``stopped``."""


@dataclass
class ScheduledMishap:
    """A mishap that strikes a series of attempts on one instance."""

    mishap: Mishap
    instance: str
    skip: int
    times: float
    seconds: float
    strike_times: list[float] = field(default_factory=list)

    def record_attempt(self, now: float) -> bool:
        """Record an attempt, and return whether it fails."""
        if self.skip:
            self.skip -= 1
            return False

        first_strike_at = self.strike_times[0] if self.strike_times else now
        if len(self.strike_times) >= self.times or now - first_strike_at >= self.seconds:
            return False

        self.strike_times.append(now)
        return True


@dataclass
class MishapSchedule:
    """The mishaps that a test has planned."""

    clock: FakeClock
    planned: list[ScheduledMishap] = field(default_factory=list)

    def add(
        self,
        mishap: Mishap,
        instance: str,
        *,
        skip: int = 0,
        times: float = math.inf,
        seconds: float = math.inf,
    ) -> ScheduledMishap:
        """Let ``skip`` attempts succeed, and then fail at most ``times`` attempts within ``seconds``."""
        scheduled = ScheduledMishap(mishap, instance, skip, times, seconds)
        self.planned.append(scheduled)
        return scheduled

    def clear(self) -> None:
        """End all mishaps."""
        self.planned.clear()

    def strikes(self, mishap: Mishap, instance: str) -> bool:
        """Record an attempt that this mishap could fail, and return whether it does."""
        results = [
            scheduled.record_attempt(self.clock.now)
            for scheduled in self.planned
            if scheduled.mishap == mishap and scheduled.instance == instance
        ]
        return any(results)
