"""Define a planned repair, and decide which repairs a confirmation covers. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from etcd_resize_cli.confirmation.terms import Consequence, Terms


@dataclass(frozen=True)
class Repair:
    """A planned repair, with its description and the action that performs it."""

    description: str
    """The text shown to the user, who confirms all repairs before the first one is performed."""
    perform: Callable[[], object]
    consequences: Collection[Consequence] = ()
    """What the repair affects, by ID. If this is empty, the description identifies the repair."""
    reason: str = ""
    """The fact that justifies a repair which stops or discards something. A harmless repair has none."""
    is_planned_once: bool = False
    """Whether the repair is harmless, and stays wanted even if a later plan omits it."""

    def list_consequences(self) -> Collection[Consequence]:
        """Return what the user agrees to by confirming this repair."""
        return self.consequences or [Consequence(self.description)]

    def overlaps(self, other: Repair) -> bool:
        """Return whether both repairs have a consequence in common."""
        return not set(self.list_consequences()).isdisjoint(other.list_consequences())


def get_repair_terms(repairs: Sequence[Repair]) -> Terms:
    """Return the terms of a question that lists these repairs."""
    consequences = [consequence for repair in repairs for consequence in repair.list_consequences()]
    reasons = [repair.reason for repair in repairs if repair.reason]
    if repairs:
        reasons.append("any of the listed repairs is needed")
    return Terms(consequences, reasons)


def select_remaining_repairs(shown: Sequence[Repair], current: Sequence[Repair]) -> list[Repair]:
    """Return the repairs to perform if the user has seen the plan ``shown``, and the plan is now ``current``.

    A new repair that is harmless is left for the next run, so that a flapping member outdates no confirmation. Any
    other new repair is returned, and so exceeds the terms that the user has confirmed.
    """
    remaining = [repair for repair in shown if repair.is_planned_once]
    for repair in current:
        was_shown = any(repair.overlaps(other) for other in shown)
        if not repair.is_planned_once and (was_shown or repair.reason):
            remaining.append(repair)
    return remaining
