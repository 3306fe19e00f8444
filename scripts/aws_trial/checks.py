"""Provide what the checks of all subjects share.

Each check returns a ``CheckResult``, or None if the trial did not get far enough to observe anything.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from scripts.aws_trial.observations import TrialObservations

CheckResult = tuple[bool, str]
"""Whether an assumption held, and a description of what the trial observed."""


def measure_change_durations(
    facts: TrialObservations, resource_types: Collection[str], action: str = ""
) -> list[float]:
    """Return the duration in seconds of each change to resources of these types.

    ``action``, such as ``DELETE``, selects one kind of change. If it is empty, all changes count.
    """
    start_times, durations = dict[tuple[str, str], float](), list[float]()
    for event in facts.events:
        resource = event.stack, event.logical_id
        if event.resource_type not in resource_types or not event.status.startswith(action):
            continue
        if event.status.endswith("_IN_PROGRESS"):
            start_times.setdefault(resource, event.at)
        elif resource in start_times:
            durations.append(event.at - start_times.pop(resource))
    return durations


def check_response_contains(response: str | None, expected: str) -> CheckResult | None:
    """Check that a response has the expected text. Return None if there was no response."""
    return None if response is None else (expected in response, response)


def check_list_is_empty(
    exceptions: Sequence[str] | None, empty_text: str = "no exception"
) -> CheckResult | None:
    """Return a passing result if ``exceptions`` is empty, and a failing result that lists its entries otherwise.

    Return None if ``exceptions`` is None, because the trial observed nothing.
    """
    return None if exceptions is None else (not exceptions, ", ".join(exceptions) or empty_text)
