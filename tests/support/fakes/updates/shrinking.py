"""Reduce a failed sequence to the steps, incidents and parameters that its failure needs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from tests.support.fakes.updates.resize_state_machine import ResizeStateMachine, Step

KIND_LENGTH = 50
"""How many characters of an error's message tell its kind."""


def describe_kind(error: Exception) -> str:
    """Return the beginning of an error's message without its numbers, which is the same for similar failures."""
    return re.sub(r"\d+", "N", f"{type(error).__name__}: {str(error)[:KIND_LENGTH]}")


def shrink_failure(steps: Sequence[Step], error: Exception) -> Exception:
    """Return the error of a sequence that fails like ``steps``, and that no longer does without any of its parts."""
    index = 0
    while index < len(candidates := [*_iter_smaller_sequences(steps)]):
        smaller_error = _replay(candidates[index])
        if smaller_error and describe_kind(smaller_error) == describe_kind(error):
            steps, error, index = candidates[index], smaller_error, 0
        else:
            index += 1
    return error


def _replay(steps: Sequence[Step]) -> Exception | None:
    machine, totals = ResizeStateMachine(), ResizeStateMachine.totals.copy()
    try:
        for step in steps:
            getattr(machine, step.name)(*step.arguments)
    except Exception as error:  # noqa: BLE001 - Any error is a finding.
        return error
    finally:
        ResizeStateMachine.totals = totals
    machine.deployer.close()
    return None


def _iter_smaller_sequences(steps: Sequence[Step]) -> Iterator[list[Step]]:
    """Yield the sequence without one of its steps, and then without one incident or parameter of a step."""
    for index in range(1, len(steps)):
        yield [*steps[:index], *steps[index + 1 :]]
    for index, step in enumerate(steps):
        for position, argument in enumerate(step.arguments):
            for smaller in _iter_smaller_values(argument):
                arguments = (*step.arguments[:position], smaller, *step.arguments[position + 1 :])
                yield [*steps[:index], Step(step.name, arguments), *steps[index + 1 :]]


def _iter_smaller_values(value: object) -> Iterator[object]:
    if isinstance(value, Mapping):
        yield from ({name: item for name, item in value.items() if name != omitted} for omitted in value)
    elif isinstance(value, list):
        yield from ([*value[:index], *value[index + 1 :]] for index in range(len(value)))
