"""Compare the outcome of a case with that of the run without an error."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class Outcome:
    """What an operation and the advice after it have left behind. Writes during the operation are left out."""

    is_finished: bool
    served_data: frozenset[object] | None
    """The writes that clients can read, or None without a quorum."""
    kept_data: frozenset[object]
    """The writes that can still be recovered."""
    disruptions: frozenset[str]
    """The steps that have stopped, removed or terminated a member, or interrupted the quorum."""


def compare_results(outcome: Outcome, expected: Outcome) -> Iterator[str]:
    """Yield each way in which the data or the result of an operation is worse than expected."""
    if expected.kept_data - outcome.kept_data:
        yield "fewer writes are kept"
    if outcome.served_data != expected.served_data:
        yield "there is no quorum" if outcome.served_data is None else "other data is served"
    if outcome.is_finished != expected.is_finished:
        yield "a refusal is skipped" if outcome.is_finished else "the advice does not finish it"


def compare_disruptions(outcome: Outcome, expected: Outcome) -> Iterator[str]:
    """Yield each disruption that the run without an error does not have."""
    for step in sorted(outcome.disruptions - expected.disruptions):
        yield f"further step: {step}"
