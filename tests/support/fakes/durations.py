"""Describe how long the steps of a fake stack take with a database of a given size.

The figures are estimates from the disk speeds in ``docs/guides/production.md``, the snapshots in
``docs/contributing/benchmarks.md``, and ``planning/recovery/durations.py``. None was measured on AWS.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import product
from random import Random

import pytest

GIB = 1024**3
STEPS = ("boot", "start", "catch_up", "stop", "snapshot", "defragment", "upload", "unpack", "hash")


@dataclass(frozen=True)
class Durations:
    """The seconds that each step takes, and the sizes that explain them."""

    boot: float = 10.0
    """A new instance boots and installs etcd."""
    start: float = 0.0
    """etcd loads its database."""
    catch_up: float = 0.0
    """A new member receives the database, and loads it."""
    stop: float = 0.0
    """An agent stops etcd for a recovery."""
    snapshot: float = 0.0
    defragment: float = 0.0
    upload: float = 0.0
    """An agent uploads the database of its stopped etcd."""
    unpack: float = 0.0
    """An agent builds a data directory from a snapshot."""
    hash: float = 0.0
    """The function verifies an uploaded database."""
    database_bytes: int = 0
    """The size of each member's database, and of each snapshot."""
    quota_bytes: int = 2 * GIB

    def select_steps(self, *steps: str) -> Durations:
        """Return a copy in which only these steps are slow. The sizes stay."""
        assert {*steps} <= {*STEPS}, steps
        return replace(self, **{step: getattr(Durations(), step) for step in STEPS if step not in steps})

    def build_settings(self) -> dict[str, str]:
        """Return the settings that a stack needs for a database of this size."""
        if self.quota_bytes == Durations.quota_bytes:
            return {}
        return {"QuotaBackendBytes": str(self.quota_bytes), "VolumeSize": "28", "InstanceType": "t4g.xlarge"}


PROFILES = {
    "tiny": Durations(start=2, database_bytes=10**6),
    "1.2GiB": Durations(240, 60, 120, 30, 60, 60, 60, 60, 55, int(1.2 * GIB)),
    "2GiB": Durations(240, 50, 100, 30, 90, 50, 75, 65, 90, int(1.9 * GIB)),
    "2GiB-tight": Durations(240, 200, 300, 30, 200, 200, 100, 200, 90, int(1.9 * GIB)),
    "4GiB": Durations(240, 50, 100, 45, 178, 100, 150, 129, 178, int(3.8 * GIB), 4 * GIB),
    "8GiB": Durations(240, 100, 200, 90, 356, 200, 300, 258, 356, int(7.6 * GIB), 8 * GIB),
    "8GiB-tight": Durations(240, 720, 820, 90, 356, 290, 300, 720, 356, int(7.6 * GIB), 8 * GIB),
}
"""The sizes of the manual's sizing table, up to a nearly full database, with the durations in the order of ``STEPS``.
In a tight profile, the data has outgrown the memory. ``2GiB-tight`` is a full database on the default instance."""
SUPPORTED_PROFILES = tuple(name for name in PROFILES if name != "8GiB-tight")
"""The profiles with which each operation must succeed."""
SLOW_SEQUENCE_PROBABILITY = 0.1
"""How many generated sequences have slow steps. Such a sequence polls far more often, which costs real time."""


def list_slow_cases(*, in_ci: tuple[str, int]) -> list[object]:
    """Return the pairs of a supported profile and a cluster size as pytest parameters. Only one of them runs in CI."""
    return [
        pytest.param(*case, marks=pytest.mark.ci if case == in_ci else pytest.mark.long)
        for case in product(SUPPORTED_PROFILES, (1, 2, 3, 5, 7))
    ]


def draw_durations(random: Random) -> Durations | None:
    """Draw how long each step takes, up to its duration in a supported profile. Most sequences get None instead."""
    if random.random() >= SLOW_SEQUENCE_PROBABILITY:
        return None
    profile = PROFILES[random.choice(SUPPORTED_PROFILES)]
    seconds = {
        step: round(getattr(profile, step) * random.choice((0.1, random.random(), 1))) for step in STEPS
    }
    # With a fuller database, status would advise a larger quota, whatever the sequence does.
    return replace(
        profile, **seconds, database_bytes=min(profile.database_bytes, int(0.75 * profile.quota_bytes))
    )
