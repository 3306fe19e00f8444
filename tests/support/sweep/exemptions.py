"""List the deliberate differences between a run with a failed call and the run without an error."""

from __future__ import annotations

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Exemption:
    """A violation that is accepted. The first three fields are regular expressions."""

    world: str
    fault: str
    violation: str
    reason: str


EXEMPTIONS: tuple[Exemption, ...] = ()


def find_exemption(world: str, fault: str, violation: str) -> Exemption | None:
    """Return the exemption that covers a violation, if there is one."""
    for exemption in EXEMPTIONS:
        patterns = (exemption.world, exemption.fault, exemption.violation)
        if all(map(re.search, patterns, (world, fault, violation))):
            return exemption
    return None
