"""List all faults. To add one, add a `Fault` to a module in the package `rows`."""

from __future__ import annotations

from collections.abc import Iterable

from playground.faults.fault import Fault
from playground.faults.rows import (
    aws,
    certificates,
    combined,
    defragmentation,
    denials,
    diagnosis,
    dns,
    event_delivery,
    external_changes,
    healing,
    image_refresh,
    interruptions,
    invocations,
    machines,
    member_failures,
    no_space,
    restores,
    sizes,
    v2_api,
)

FAULTS: tuple[Fault, ...] = (
    # The slowest faults come first, so that the run does not end by waiting for them.
    *sizes.FAULTS,
    *member_failures.FAULTS,
    *interruptions.FAULTS,
    *event_delivery.FAULTS,
    *invocations.FAULTS,
    *machines.FAULTS,
    *external_changes.FAULTS,
    *aws.FAULTS,
    *dns.FAULTS,
    *certificates.FAULTS,
    *defragmentation.FAULTS,
    *no_space.FAULTS,
    *diagnosis.FAULTS,
    *healing.FAULTS,
    *image_refresh.FAULTS,
    *combined.FAULTS,
    *restores.FAULTS,
    *v2_api.FAULTS,
    *denials.FAULTS,
)


def select_faults(names: list[str]) -> tuple[Fault, ...]:
    """Return the faults that match the given names, name prefixes or groups, or all faults if none is given.

    A generated fault is returned only for its full name.
    """
    return _filter_faults((*FAULTS, *denials.build_faults(names)), names)


def select_generated_faults(generated_names: Iterable[str], names: list[str]) -> tuple[Fault, ...]:
    """Return the generated faults that match ``names``, except for those that ``select_faults`` has returned."""
    return _filter_faults(denials.build_faults(name for name in generated_names if name not in names), names)


def _filter_faults(faults: Iterable[Fault], names: list[str]) -> tuple[Fault, ...]:
    return tuple(
        fault
        for fault in faults
        if not names or any(fault.name.startswith(name) or fault.group == name for name in names)
    )
