"""Compare the outcome of a case with that of the run without an error."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class Outcome:
    """What an operation and the advice after it have left behind."""

    is_finished: bool
    served_data: frozenset[object] | None
    """The writes that clients can read, or None without a quorum."""
    kept_data: frozenset[object]
    """The writes that can still be recovered."""
    disruptions: frozenset[str]
    """The steps that have stopped, removed or terminated a member, or interrupted the quorum."""


def find_violations(outcome: Outcome, expected: Outcome) -> Iterator[str]:
    """Yield each way in which an outcome is worse than the expected one."""
    if expected.kept_data - outcome.kept_data:
        yield "writes are lost"
    if outcome.served_data != expected.served_data:
        yield "there is no quorum" if outcome.served_data is None else "other data is served"
    if outcome.is_finished != expected.is_finished:
        yield "a refusal is skipped" if outcome.is_finished else "the advice does not finish it"
    for step in sorted(outcome.disruptions - expected.disruptions):
        yield f"further step: {step}"
