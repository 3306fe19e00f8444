"""Divide the faults among shards, which run separately and together cover each fault once."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from dataclasses import dataclass

from playground.faults.fault import Fault
from playground.faults.rows import denials


@dataclass(frozen=True)
class Shard:
    """One of ``count`` parts of a run. The first has the ``number`` 1."""

    number: int = 1
    count: int = 1

    def select_faults(self, faults: Sequence[Fault]) -> tuple[Fault, ...]:
        """Return this shard's faults.

        The sweep of denials generates its faults as it runs, so it cannot be divided, and has the last shard to itself.
        The other faults are dealt out in turn, because neighbours take a similar time.
        """
        sweep = tuple(fault for fault in faults if fault.group == denials.GROUP)
        if self.count == 1 or not sweep:
            return tuple(faults[self.number - 1 :: self.count])
        if self.number == self.count:
            return sweep
        return tuple(fault for fault in faults if fault not in sweep)[self.number - 1 :: self.count - 1]


def parse_shard(text: str) -> Shard:
    """Parse a command-line argument such as ``2/8``."""
    match = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"{text!r} is not a shard: write 2/8 for the second of eight")
    return Shard(int(match[1]), int(match[2]))
