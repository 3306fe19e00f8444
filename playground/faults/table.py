"""The table of all faults. To add one, add a `Fault` to a module of `rows`."""

from __future__ import annotations

from playground.faults.fault import Fault
from playground.faults.rows import (
    answers,
    aws,
    certificates,
    combined,
    deaths,
    healing,
    invocations,
    machines,
    no_space,
    refreshing,
    restores,
    sizes,
    steps,
    strangers,
    upkeep,
    v2_api,
)

FAULTS: tuple[Fault, ...] = (
    *sizes.FAULTS,  # the longest ones first, so that the run does not end with a wait for them
    *deaths.FAULTS,
    *steps.FAULTS,
    *answers.FAULTS,
    *invocations.FAULTS,
    *machines.FAULTS,
    *strangers.FAULTS,
    *aws.FAULTS,
    *certificates.FAULTS,
    *upkeep.FAULTS,
    *no_space.FAULTS,
    *healing.FAULTS,
    *refreshing.FAULTS,
    *combined.FAULTS,
    *restores.FAULTS,
    *v2_api.FAULTS,
)


def named(names: list[str]) -> tuple[Fault, ...]:
    """The faults with these names, beginnings of names, or groups. All faults if none is given."""
    return tuple(
        fault
        for fault in FAULTS
        if not names or any(fault.name.startswith(name) or fault.group == name for name in names)
    )
